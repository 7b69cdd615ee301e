//! The error types, one for each operation.
//!
//! Each message is one line that names the operation, the cause and a remedy.
//!
//! A send can fail at two points. A [`SendError`] means that the message was not queued. A
//! [`ReceiptError`] comes later, from the [`Receipt`](crate::Receipt) of a message that was. A
//! [`StoreError`] is either.
//!
//! Many errors have a `WouldBlock` variant for a [blocking call on a thread that runs a
//! shard](crate::threading#blocking-and-async-calls), and a `Forked` variant for a handle that is used in a
//! [forked child](crate::threading#forks).

mod data;
mod engine;
mod lookup;
mod reply;
mod request;
mod returns;
mod stage;
mod store;
mod subscription;
mod topic;
mod workers;
mod write;

pub(crate) use data::QUEUE_FULL;
pub use data::{
    AckError, ForwardError, GrantError, ReceiptError, RecvError, SelectError, SendError,
    TrySendError,
};
pub use engine::{BalanceError, StatsError};
pub use lookup::LookupError;
pub use reply::ReplyError;
pub(crate) use request::{FORKED, Failure};
pub use returns::ReturnError;
pub use stage::StageError;
pub use store::StoreError;
pub use subscription::{PauseError, PositionError, RateError, SubscribeError};
pub use topic::{
    DeleteError, PolicyError, ProducerError, ReserveError, TerminateError, TopicError,
};
pub use workers::WorkersError;
pub use write::{WriteError, WriterError};

#[doc(inline)]
pub use pelton_codec::DecodeError;
#[doc(inline)]
pub use pelton_shard::broker::storage::ParsePositionError;
#[doc(inline)]
pub use pelton_shard::port::MoveError;
#[doc(inline)]
pub use pelton_shard::{BackupError, OpenError};

//! One error type per operation. Each message is one line that names the operation, the cause and a
//! remedy.

mod data;
mod engine;
mod lookup;
mod reply;
mod request;
mod returns;
mod stage;
mod subscription;
mod topic;
mod write;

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
pub use subscription::{PauseError, PositionError, RateError, SubscribeError};
pub use topic::{DeleteError, PolicyError, ProducerError, TerminateError, TopicError};
pub use write::{WriteError, WriterError};

//! One error enum per operation. Each `Display` is one line: what was tried, on what, why it failed,
//! what to do.
//!
//! `NotOwner`, `Fenced` and `OwnerChanging` are there from the first release: an embedded engine
//! owns all its topics and never gives them, a distributed one will.

mod data;
mod engine;
mod request;
mod subscription;
mod topic;

pub use data::{
    AckError, ForwardError, GrantError, ReceiptError, RecvError, SendError, TrySendError,
};
pub use engine::{BalanceError, StatsError};
pub(crate) use request::Failure;
pub use subscription::{PauseError, PositionError, RateError, SubscribeError};
pub use topic::{DeleteError, PolicyError, ProducerError, TerminateError, TopicError};

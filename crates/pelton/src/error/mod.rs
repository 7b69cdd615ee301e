//! The errors.
//!
//! Requests to the engine fail with [`Error`], which has a [kind](ErrorKind). Sends, receives and a few
//! other calls have enums of their own for programs to match on. Each converts to `Error` with `?`, so
//! a function can return [`Result`] whatever it calls.
//!
//! A send can fail at two points. A [`SendError`] means that the message was not queued. A
//! [`ReceiptError`] comes later, from the [`Receipt`](crate::Receipt) of a message that was. A
//! [`StoreError`] is either.
//!
//! [`Error`]: crate::Error
//! [`Result`]: crate::Result

mod action;
pub(crate) mod any;
mod convert;
mod data;
mod kind;
mod reply;
mod request;
mod stage;
mod store;
mod workers;
mod write;

pub(crate) use action::{Action, producer_fenced};
pub(crate) use any::Error;
pub(crate) use data::QUEUE_FULL;
pub use data::{ReceiptError, RecvError, SendError, TrySendError};
pub use kind::ErrorKind;
pub use reply::ReplyError;
pub(crate) use request::{FORKED, Failure};
pub use stage::StageError;
pub use store::StoreError;
pub use workers::WorkersError;
pub use write::WriteError;

#[doc(inline)]
pub use pelton_codec::DecodeError;
#[doc(inline)]
pub use pelton_shard::OpenError;
#[doc(inline)]
pub use pelton_shard::broker::storage::ParsePositionError;

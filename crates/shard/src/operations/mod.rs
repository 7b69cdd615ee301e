//! Operations that take several requests, possibly to several shards.
//!
//! They run in the caller's task, not on a shard. The library and the server share them.

pub(crate) mod deletion;

use crate::port::ShardCall;

/// Sends requests to the shards.
pub trait Caller {
    /// The failure of a request.
    type Error;

    /// Sends a request to the owner of `topic`.
    fn call<T: Send + 'static>(
        &self,
        topic: &str,
        call: ShardCall<T>,
    ) -> impl Future<Output = Result<T, Self::Error>>;

    /// Returns the cause of a failure.
    fn describe(error: Self::Error) -> String;

    /// Returns whether a request has failed because its topic or subscription does not exist.
    fn is_not_found(error: &Self::Error) -> bool;
}

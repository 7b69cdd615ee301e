//! Operations that take several requests, possibly to several shards.
//!
//! They run in the caller's task, not on a shard. The library and the server share them.

pub(crate) mod deletion;

use pelton_broker::Letter;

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

    /// Gives dead letters back to a subscription, and returns how many it has taken. In a cluster, its topic
    /// can be in another engine.
    fn take_back(
        &self,
        topic: &str,
        subscription: &str,
        letters: Vec<Letter>,
    ) -> impl Future<Output = Result<usize, Self::Error>> {
        take_back_here(self, topic, subscription, letters)
    }
}

/// Does [`Caller::take_back`] for a topic of the caller's engine.
///
/// # Errors
/// Fails if the topic takes none of the letters.
pub async fn take_back_here<C: Caller + ?Sized>(
    caller: &C,
    topic: &str,
    subscription: &str,
    letters: Vec<Letter>,
) -> Result<usize, C::Error> {
    let found = caller.call(topic, ShardCall::find_topic(topic.to_owned()));
    let take_back = ShardCall::take_back(found.await?.id, subscription, letters);
    caller.call(topic, take_back).await
}

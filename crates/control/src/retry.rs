//! Makes the jobs in backoff due, for the library, the control socket and the server.

use pelton_shard::Caller;
use pelton_shard::ShardCall;
use pelton_shard::broker::{Retries, TopicId};

use crate::backlog::Jobs;

/// Ends the redelivery delays of some `jobs` of one partition, and returns the number of their entries. It goes
/// through the backlog once, so it ends even if the jobs fail again at once.
///
/// # Errors
/// Fails if the topic or the subscription does not exist, or the new times cannot be stored.
pub async fn retry_now<C: Caller>(
    caller: &C,
    (topic, id): (&str, TopicId),
    subscription: &str,
    jobs: Jobs<'_>,
) -> Result<u64, C::Error> {
    let mut retries = Retries {
        from: jobs.position(),
        is_single: jobs.position().is_some(),
        key_hash: jobs.key_hash(),
    };
    let mut total = 0;
    loop {
        let call = ShardCall::retry_now(id, subscription, retries);
        let (entries, next) = caller.call(topic, call).await?;
        (total, retries.from) = (total + entries, next);
        if next.is_none() {
            return Ok(total);
        }
    }
}

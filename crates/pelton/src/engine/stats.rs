//! Collects statistics and explanations from all shards.

use std::task::Waker;

use pelton_shard::Router;

use crate::error::StatsError;
use crate::pending::{Call, Pending};
use crate::port::{Control, Ports, Reply, Request, RequestResult, ShardHandle, ShardStats, reply};
use crate::wait::WaitPolicy;
use crate::{Explanation, ShardMetrics, SubscriptionStats, TopicStats};

/// The statistics of all shards, returned by [`Engine::stats`](crate::Engine::stats).
///
/// Shards are sampled independently, so a migrating topic may be missing or listed twice.
#[derive(Debug)]
pub struct EngineStats {
    /// The statistics of each shard, by index.
    ///
    /// Topic and subscription figures are current values. `metrics` covers only the time since any
    /// caller last requested statistics; accumulate totals with [`ShardMetrics::merge`].
    pub shards: Vec<ShardStats>,
}

impl EngineStats {
    /// Returns the statistics of a topic.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&TopicStats> {
        self.shards
            .iter()
            .flat_map(|shard| &shard.broker.topics)
            .find(|topic| topic.name == name)
    }

    /// Returns the statistics of a subscription.
    #[must_use]
    pub fn subscription(&self, topic: &str, name: &str) -> Option<&SubscriptionStats> {
        self.topic(topic)?
            .subscriptions
            .iter()
            .find(|subscription| subscription.name == name)
    }

    /// Returns the combined metrics of all shards since the previous request.
    #[must_use]
    pub fn merged(&self) -> ShardMetrics {
        let mut all = ShardMetrics::new();
        for shard in &self.shards {
            all.merge(&shard.metrics);
        }
        all
    }
}

/// Requests statistics from every shard.
pub(super) fn begin(
    wait: WaitPolicy,
    handles: &[ShardHandle],
) -> Pending<Result<EngineStats, StatsError>> {
    let call = |handle: &ShardHandle| {
        let (to, from) = reply();
        let spare = Box::new(ShardMetrics::new());
        Call::new(handle.clone(), Control::Stats { spare, reply: to }, from)
    };
    let calls = handles.iter().map(call).collect();
    Pending::new(wait, join_all(calls, |shards| EngineStats { shards }))
}

/// Requests explanations from every shard, retrying if a migration hid or duplicated a topic.
pub(super) fn begin_explain(
    wait: WaitPolicy,
    handles: &[ShardHandle],
    router: Router,
) -> Pending<Result<Vec<Explanation>, StatsError>> {
    let call =
        |handle: &ShardHandle| Call::request(handle, Request::Explain { topic: None }, Ports::None);
    let handles = handles.to_vec();
    let start_round = move || {
        join_all(
            handles.iter().map(call).collect(),
            |shards: Vec<RequestResult>| {
                let explained = shards.into_iter().filter_map(|result| match result {
                    Ok(Reply::Explain(all)) => Some(all),
                    _ => None, // this request cannot fail
                });
                explained.flatten().collect::<Vec<_>>()
            },
        )
    };
    let (mut moves, mut round, mut retries) =
        (router.moves(), start_round(), Router::EXPLAIN_RETRIES);
    Pending::new(wait, move |waker| {
        loop {
            match round(waker)? {
                Ok(all) if retries > 0 && !router.explains_all(moves, &all) => {
                    (moves, round, retries) = (router.moves(), start_round(), retries - 1);
                }
                result => return Some(result),
            }
        }
    })
}

/// Polls all calls, and passes their replies to `combine` in shard order.
pub(super) fn join_all<A: Send + 'static, T: 'static>(
    mut calls: Vec<Call<A>>,
    combine: fn(Vec<A>) -> T,
) -> impl FnMut(Option<&Waker>) -> Option<Result<T, StatsError>> {
    let mut replies: Vec<Option<A>> = calls.iter().map(|_| None).collect();
    move |waker| {
        for (shard, (call, result)) in calls.iter_mut().zip(&mut replies).enumerate() {
            if result.is_some() {
                continue;
            }
            match call.poll(waker) {
                Some(Ok(value)) => *result = Some(value),
                Some(Err(_)) => return Some(Err(StatsError::EngineClosed { shard })),
                None => {}
            }
        }
        if replies.iter().any(Option::is_none) {
            return None;
        }
        Some(Ok(combine(
            replies.iter_mut().filter_map(Option::take).collect(),
        )))
    }
}

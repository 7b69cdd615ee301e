//! Collects statistics and explanations from all shards.

use std::future::poll_fn;
use std::task::Poll;

use pelton_shard::Router;

use crate::error::{Action, Error, ErrorKind, Failure};
use crate::pending::Pending;
use crate::port::{NoReply, ShardHandle};
use crate::wait::WaitPolicy;
use crate::{Explanation, StorageStats};

/// Requests the storage figures of every shard.
pub(super) fn begin_storage(
    wait: WaitPolicy,
    handles: &[ShardHandle],
) -> Pending<Result<Vec<StorageStats>, Error>> {
    let shards = Vec::from_iter(handles.iter().map(ShardHandle::storage_stats));
    ask_shards(wait, join_all(shards))
}

/// Requests explanations from every shard, retrying if a migration hid or duplicated a topic.
pub(super) fn begin_explain(
    wait: WaitPolicy,
    handles: &[ShardHandle],
    router: Router,
) -> Pending<Result<Vec<Explanation>, Error>> {
    let handles = handles.to_vec();
    ask_shards(wait, async move {
        let walk = router.walk_explanations(|| {
            let shards = join_all(handles.iter().map(ShardHandle::explain_all).collect());
            async move { Ok(shards.await?.into_iter().flatten().collect()) }
        });
        walk.await
    })
}

/// Runs a future for each shard concurrently, and returns their results in shard order.
pub(super) async fn join_all<T>(
    futures: Vec<impl Future<Output = Result<T, NoReply>>>,
) -> Result<Vec<T>, Error> {
    let mut shards = Vec::from_iter(futures.into_iter().map(|it| (Box::pin(it), None)));
    poll_fn(move |task| {
        for (shard, (future, result)) in shards.iter_mut().enumerate() {
            if result.is_none()
                && let Poll::Ready(reply) = future.as_mut().poll(task)
            {
                *result = Some(reply.map_err(|_| closed(shard))?);
            }
        }
        match shards.iter().all(|(_, result)| result.is_some()) {
            true => Poll::Ready(Ok(shards.drain(..).filter_map(|it| it.1).collect())),
            false => Poll::Pending,
        }
    })
    .await
}

/// Like [`Pending::of_future`], and names a fork as the cause of a failure.
pub(super) fn ask_shards<T: 'static>(
    wait: WaitPolicy,
    future: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Pending<Result<T, Error>> {
    Pending::of_future(wait, async move {
        future
            .await
            .map_err(|error| wait.forked_or(Action::ReadStats.failed(Failure::Forked), error))
    })
}

/// Returns the error for the first shard that has not replied.
pub(super) fn closed(shard: usize) -> Error {
    let why = Failure::EngineClosed.describe();
    let text = format!("reading statistics of shard {shard} failed: {why}");
    Error::new(ErrorKind::Closed, text)
}

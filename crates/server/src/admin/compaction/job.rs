//! Compacts one topic.
//!
//! A job reads the entries that are new to it, and then removes what they supersede. Every step leaves
//! a valid view, so a job can stop anywhere.
//!
//! A job keeps the tombstones that a `readCompacted` subscription needs. For a durable one, these
//! are all from its oldest unacked message on, even while it has no consumer; after a restart, that
//! holds for every durable subscription until a consumer attaches. For a connected reader, they are
//! those that it has not been sent yet.

use std::io;

use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{AckSet, FoundTopic, Request, TopicId, TopicOp};
use pelton_shard::{ShardCall, ShardHandle};
use tokio::task;

use super::record::{Record, remainders};
use super::scan::{Progress, Scan};
use super::sort::Sorted;
use crate::admin::call::call;
use crate::admin::response::{HttpError, Result};
use crate::state::Shared;

/// The messages that one request removes, to keep the shard's turn short.
const REMOVALS_MAX: usize = 2_048;

/// A topic, on whichever shard it is at the time of each request.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) shared: &'a Shared,
    pub(super) name: &'a str,
}

impl Target<'_> {
    pub(super) async fn find(self) -> Result<FoundTopic> {
        self.find_on(self.shared.owner(self.name)).await
    }

    async fn find_on(self, shard: &ShardHandle) -> Result<FoundTopic> {
        Ok(*call(shard, ShardCall::find_topic(self.name.to_owned())).await?)
    }

    pub(super) async fn call<T, C: Into<ShardCall<T>>>(
        self,
        request: impl FnOnce(TopicId) -> C,
    ) -> Result<T> {
        // An id is valid on the shard that was asked for it, which forwards requests after a move.
        let shard = self.shared.owner(self.name);
        call(shard, request(self.find_on(shard).await?.id)).await
    }

    /// Returns whether the view has the message `index` of an entry.
    pub(super) async fn has(self, position: Position, index: u32) -> Result<bool> {
        let read = |topic| ShardCall::read_compacted(topic, Some(position));
        Ok(self.call(read).await?.runs.first().is_some_and(|run| {
            let meta = run.block.meta(run.first_slot);
            meta.position == position
                && (run.still.as_ref())
                    .is_none_or(|it| AckSet::of(meta.messages, it).contains(index))
        }))
    }

    async fn remove(self, records: &[Record], are_tombstones: bool) -> Result<()> {
        let compact = TopicOp::Compact {
            entries: remainders(records),
            are_tombstones,
        };
        self.call(|topic| Request::Topic(topic, compact))
            .await
            .map(drop)
    }
}

/// Compacts the entries up to and including `horizon`.
pub(super) async fn compact(
    target: Target<'_>,
    progress: Progress,
    horizon: Position,
) -> Result<Progress> {
    let mut from = progress.last_read().map(|it| it.nth(1));
    let mut scan = Scan::new(progress, horizon, target.shared.scratch_dir.as_ref());
    while from <= Some(horizon) {
        let entries = target
            .call(|topic| ShardCall::read_compacted(topic, from))
            .await?;
        from = entries.next.or(Some(horizon.nth(1)));
        scan.add(entries.runs);
        loop {
            let superseded;
            (superseded, scan) = unblock(move || Ok((scan.advance()?, scan))).await?;
            match superseded {
                Some(superseded) => remove_superseded(target, superseded).await?,
                None => break,
            }
        }
    }
    let (progress, superseded, tombstones) = unblock(|| scan.finish()).await?;
    // A tombstone goes only once the values that it deletes are durably gone.
    remove_superseded(target, superseded).await?;
    let end = |topic| Request::Topic(topic, TopicOp::EndCompaction(horizon));
    target.call(end).await?;
    remove_tombstones(target, tombstones, progress).await
}

async fn remove_superseded(target: Target<'_>, mut rest: Sorted) -> Result<()> {
    while rest.peek().is_some() {
        let records;
        (records, rest) = next_removals(rest).await?;
        target.remove(&records, false).await?;
    }
    Ok(())
}

/// Removes tombstones up to the first that a reader needs, and postpones the others.
async fn remove_tombstones(
    target: Target<'_>,
    mut rest: Sorted,
    mut progress: Progress,
) -> Result<Progress> {
    let mut are_needed = false;
    while rest.peek().is_some() {
        let mut records;
        (records, rest) = next_removals(rest).await?;
        let count = records.partition_point(|it| !are_needed && !progress.must_stay(it));
        if let Some(last) = records[..count].last() {
            target.remove(&records[..count], true).await?;
            are_needed = target.has(last.position, last.index).await?;
        }
        if !are_needed {
            records.drain(..count);
        }
        let postpone = move || {
            progress.postpone(&records);
            Ok(progress)
        };
        progress = unblock(postpone).await?;
    }
    Ok(progress)
}

async fn next_removals(mut rest: Sorted) -> Result<(Vec<Record>, Sorted)> {
    unblock(move || Ok((rest.next_messages(REMOVALS_MAX)?, rest))).await
}

/// Runs `work` on another thread, so that this one goes on answering requests.
async fn unblock<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = task::spawn_blocking(work).await;
    let result = result.map_err(|error| HttpError::internal(error.to_string()))?;
    result.map_err(|error| {
        HttpError::internal(format!("cannot use a temporary file for the keys: {error}"))
    })
}

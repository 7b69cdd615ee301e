//! Compacts one topic.
//!
//! A pass walks the compacted view twice: first to find the last message of each key, and then to
//! remove the others. Every step leaves a valid view, so a job can stop anywhere.

use std::mem::take;

use pelton_codec::Stored;
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{AckSet, FoundTopic, Request, Run, TopicId, TopicOp};
use pelton_shard::{ShardCall, ShardHandle};
use tokio::task;

use super::table::KeyTable;
use super::updates::{Parsed, Parser};
use crate::admin::call::call;
use crate::admin::response::Result;
use crate::state::Shared;

/// The keys of one pass. Each takes 40 bytes, in a tree whose nodes are at least half full.
const KEYS_MAX: usize = 1 << 19;

/// The entries that one request removes, to keep the shard's turn short.
const REMOVALS_MAX: usize = 2_048;

/// Entries, each with its messages that stay.
type Removals = Vec<(Position, Box<[u64]>)>;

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
}

/// Compacts the entries up to and including `horizon`.
pub(super) async fn compact(target: Target<'_>, horizon: Position) -> Result<()> {
    let mut next = Some(KeyTable::new(KEYS_MAX));
    while let Some(mut table) = next {
        let mut walk = Walk::new(target, horizon);
        while let Some((position, _, parsed)) = walk.next().await? {
            for update in parsed.updates {
                table.record(update.key, (position, update.index));
            }
        }
        sweep(Walk::new(target, horizon), &table).await?;
        next = table.next_pass();
    }
    Ok(())
}

/// Removes the superseded messages and the tombstones of the keys in `table`.
async fn sweep(mut walk: Walk<'_>, table: &KeyTable) -> Result<()> {
    let (mut superseded, mut tombstones) = (Removals::new(), Removals::new());
    while let Some((position, kept, parsed)) = walk.next().await? {
        // A tombstone may delete a key that could not be read. And readers wait for the topic's last
        // entry, which therefore must not become the chunk of an incomplete message.
        let keeps_tombstones = walk.parser.has_unknown_keys()
            || walk.parser.has_open_chunks() && position == walk.horizon;
        let (mut current, mut values) = (kept.clone(), kept.clone());
        for update in parsed.updates {
            let (id, latest) = ((position, update.index), table.latest(update.key));
            if latest > Some(id) {
                current.ack(update.index);
            } else if latest == Some(id) && update.is_tombstone && !keeps_tombstones {
                values.ack(update.index);
            }
        }
        for (removals, rest) in [(&mut superseded, current), (&mut tombstones, values)] {
            if rest.left() < kept.left() {
                removals.push((position, rest.words().into()));
                removals.extend(parsed.chunks.iter().map(|&it| (it, Box::default())));
            }
        }
        if superseded.len() + tombstones.len() >= REMOVALS_MAX {
            remove(walk.target, take(&mut superseded), take(&mut tombstones)).await?;
        }
    }
    remove(walk.target, superseded, tombstones).await
}

/// A tombstone goes only once the values that it deletes are durably gone.
async fn remove(target: Target<'_>, superseded: Removals, tombstones: Removals) -> Result<()> {
    for (entries, are_tombstones) in [(superseded, false), (tombstones, true)] {
        if !entries.is_empty() {
            let compact = TopicOp::Compact {
                entries,
                are_tombstones,
            };
            let request = |topic| Request::Topic(topic, compact);
            target.call(request).await?;
        }
    }
    Ok(())
}

/// Reads the compacted view from its start through `horizon`.
struct Walk<'a> {
    target: Target<'a>,
    horizon: Position,
    parser: Parser,
    /// The unprocessed runs of the last read, in reverse order.
    runs: Vec<Run>,
    /// The start of the next read, if there is one.
    next_read: Option<Option<Position>>,
}

impl<'a> Walk<'a> {
    fn new(target: Target<'a>, horizon: Position) -> Walk<'a> {
        Walk {
            target,
            horizon,
            parser: Parser::default(),
            runs: Vec::new(),
            next_read: Some(None),
        }
    }

    /// Returns the next entry, its messages that are in the view, and their meaning.
    async fn next(&mut self) -> Result<Option<(Position, AckSet, Parsed)>> {
        while self.runs.is_empty()
            && let Some(from) = self.next_read
        {
            let read = |topic| ShardCall::read_compacted(topic, from);
            let entries = self.target.call(read).await?;
            self.next_read = entries.next.map(Some);
            self.runs = entries.runs;
            self.runs.reverse();
        }
        let Some(run) = self.runs.last_mut() else {
            return Ok(None);
        };
        let stored = Stored::at(&run.block, run.first_slot);
        let (position, messages) = (stored.meta.position, stored.meta.messages);
        if position > self.horizon {
            return Ok(None);
        }
        let kept = match &run.still {
            Some(words) => AckSet::of(messages, words),
            None => AckSet::full(messages),
        };
        let parsed = self.parser.parse(stored, &kept);
        (run.first_slot, run.count) = (run.first_slot + 1, run.count - 1);
        self.runs.pop_if(|run| run.count == 0);
        if messages > 1 {
            // Decompression takes time, and this thread also answers health probes.
            task::yield_now().await;
        }
        Ok(Some((position, kept, parsed)))
    }
}

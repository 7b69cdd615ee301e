//! Decodes and verifies the entries of a completed read, and caches the intact ones.

use super::plan::ReadPlan;
use super::{Fetcher, Request};
use crate::cache::eviction::BufKey;
use crate::entry::EntryMeta;
use crate::event::{Events, LogEvent};
use crate::format::entry::StoredEntry;
use crate::format::run::Decoder;
use crate::page::PageBuf;
use crate::segment::Io;
use crate::topic::TopicState;
use crate::topic::index::Indexed;
use crate::topic::table::Topics;

impl Fetcher {
    /// Decodes the live entries of a read into `metas`, with a default value for each bad one.
    /// Returns whether all are intact.
    pub(super) fn verify(&mut self, topic: &TopicState, plan: &ReadPlan, bytes: &[u8]) -> bool {
        self.metas.clear();
        self.ordinals.clear();
        let (mut intact, mut decoder) = (true, Decoder::new(bytes));
        for (ordinal, indexed) in live_entries(topic, plan) {
            self.ordinals.push(ordinal);
            let meta =
                indexed.and_then(|it| verify_entry(topic, plan, (ordinal, it), &mut decoder));
            intact &= meta.is_some();
            self.metas.push(meta.unwrap_or_default());
        }
        intact
    }

    /// Counts the verified entries, and reports the damaged ones.
    pub(super) fn account(
        &mut self,
        request: &Request,
        topic: &mut TopicState,
        io: &mut Io,
        events: &mut Events,
    ) {
        for (&ordinal, meta) in self.ordinals.iter().zip(&self.metas) {
            if !is_bad(meta) {
                io.stats.entries_read += 1;
                io.stats.messages_read += u64::from(meta.messages);
            } else if topic.reads_mut().on_damage(ordinal) {
                io.stats.entries_failed += 1;
                let (slot, id) = (request.topic.slot(), io.segments.id(request.plan.segment));
                if let Some(location) = topic.index().get(ordinal) {
                    self.damage.push_back((slot, id, location.offset));
                }
                // Merging a pack copies a damaged entry as it is.
                if !id.is_pack() && io.segments.quarantine(request.plan.segment) {
                    events.push_back(LogEvent::Quarantined(id));
                }
            }
        }
    }

    /// Caches the intact entries. The first run keeps the buffer, and any others are copied.
    /// Returns the buffer if no entry is intact.
    ///
    /// A read can span entries that nobody wants, between two that are wanted. If a run of those
    /// kept the buffer, it would stay unused, and be evicted late. The first run has the entry that was asked for.
    ///
    /// The memory for copies is limited. Runs that find no room are dropped, and read again on demand.
    pub(super) fn install(
        &self,
        request: &Request,
        buffer: PageBuf,
        topics: &mut Topics,
        now_ns: u64,
    ) -> Option<PageBuf> {
        let (slot, mut end) = (request.topic.slot(), 0);
        let mut runs = std::iter::from_fn(move || {
            let start = (end..self.metas.len()).find(|&at| !is_bad(&self.metas[at]))?;
            let first = self.ordinals[start];
            let rest = self.metas[start..].iter().zip(&self.ordinals[start..]);
            let run = (first..).zip(rest);
            let run = run.take_while(|(expected, (meta, at))| expected == *at && !is_bad(meta));
            end = start + run.count();
            Some((BufKey { slot, first }, &self.metas[start..end]))
        });
        let Some((kept, metas)) = runs.next() else {
            return Some(buffer);
        };
        // Finding the victims looks at every copy, so it is done at most once for a read.
        let mut victims = None;
        'runs: for (key, run) in runs {
            while !topics.cache().has_room_for_copy() {
                let find = || Vec::from_iter(topics.cache().copy_victims(now_ns)).into_iter();
                match victims.get_or_insert_with(find).next() {
                    Some(victim) => topics.evict(victim),
                    None => break 'runs,
                };
            }
            let buf = topics
                .cache_mut()
                .copy_read(key, buffer.as_slice(), run, now_ns);
            topics.get_or_default(slot).insert_read(buf);
        }
        let buf = topics
            .cache_mut()
            .adopt_read(kept, buffer, metas, request.is_awaited, now_ns);
        topics.get_or_default(slot).insert_read(buf);
        None
    }
}

/// Returns the entries of a read that have not been trimmed or removed.
fn live_entries<'a>(
    topic: &'a TopicState,
    plan: &ReadPlan,
) -> impl Iterator<Item = (u64, Option<Indexed<'a>>)> + use<'a> {
    let ordinals = plan.first.max(topic.first())..plan.ordinals().end;
    topic.index().live_in(ordinals)
}

/// Returns whether the index still has the live entries of a read where it looked for them. They
/// may have been packed, or their page evicted.
pub(super) fn is_current(topic: &TopicState, plan: &ReadPlan) -> bool {
    let mut entries = live_entries(topic, plan);
    entries.all(|(_, indexed)| indexed.is_some_and(|it| it.location.segment == plan.segment))
}

/// Returns whether `meta` is the placeholder for an entry that failed verification.
fn is_bad(meta: &EntryMeta) -> bool {
    meta.position.ledger == 0
}

/// Decodes an entry and checks that it is the one that the index describes.
#[inline(always)]
fn verify_entry(
    topic: &TopicState,
    plan: &ReadPlan,
    (ordinal, indexed): (u64, Indexed<'_>),
    decoder: &mut Decoder<'_>,
) -> Option<EntryMeta> {
    let location = indexed.location;
    let span = topic.ledgers().span_of(ordinal)?;
    let at = usize::try_from(u64::from(location.offset).checked_sub(plan.offset)?).ok()?;
    let StoredEntry { meta, epoch } = decoder.decode(at, location.shape)?;
    let matches = location.segment == plan.segment
        && (meta.position, epoch) == (span.position(ordinal), span.epoch)
        && meta.payload_bytes() == location.bytes
        && Some(meta.hints()) == indexed.hints();
    matches.then_some(meta)
}

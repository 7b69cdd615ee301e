//! The public interface of a shard's log.

mod atomic;
mod cursors;
mod holes;
mod ids;
pub(crate) mod invariants;
mod lookup;
mod mapped_tail;
mod memory;
pub(crate) mod migration;
mod reads;
pub(crate) mod recent;
mod reserves;
pub(crate) mod salvaged;
mod sequences;
mod shared_tail;
pub(crate) mod spools;
pub(crate) mod stored_tails;
pub(crate) mod tail_replay;
mod upkeep;
pub(crate) mod watermarks;

use crate::entry::{Durability, NewEntry, Ticket, TopicKey, TopicSlot};
use crate::event::{Appended, Events, LogEvent, Refused};
use crate::format::description::Description;
use crate::format::entry::PAYLOAD_BYTES_MAX;
use crate::line::Source;
use crate::op::{DiskDone, DiskError, DiskOp, Execute, SegmentId};
use crate::options::Options;
use crate::recovery::rebuild::rebuild;
use crate::recovery::scan::ReadAt;
use crate::recovery::{RecoverError, RecoverReport, Repair, SegmentInfo, Truncated, Unwritten};
use crate::stats::LogStats;
use crate::store::Store;
use crate::topic::cursor::CursorState;
use crate::topic::recovered::RecoveredTopics;
use crate::topic::table::Topics;

/// The segment log of one shard.
///
/// Appends and acks are batched until [`Log::flush_turn`]. The caller executes the operations from
/// [`Log::poll_op`], reports their results to [`Log::on_done`], and learns of changes from
/// [`Log::poll_event`].
#[derive(Debug)]
pub struct Log {
    options: Options,
    topics: Topics,
    events: Events,
    /// `None` in a log without a disk.
    store: Option<Box<Store>>,
    last_erasure: Ticket,
    /// The commit of the last entry that can have its receipt from the tail file or a spool.
    last_outside: Ticket,
    /// It was opened without its last blocks; see [`Options::accept_loss`].
    is_cut: bool,
    /// Whether the previous run has ended without a clean shutdown.
    has_crashed: bool,
}

/// The result of [`Log::recover`].
#[derive(Debug)]
pub struct Recovered {
    /// The log, ready for `open_topic`.
    pub log: Log,
    /// Changes that the caller must apply first, in order. If that is interrupted, recovering again
    /// gives the same result.
    pub repairs: Vec<Repair>,
    /// Ack state of each subscription that has one.
    pub cursors: Vec<CursorState>,
    /// Topics with stored entries or cursors.
    pub topics: Vec<TopicKey>,
    /// A summary for diagnostics.
    pub report: RecoverReport,
    /// Segments that have been cut short. In a cluster that is normal, because its files grow with
    /// their writes.
    pub truncated: Vec<Truncated>,
    /// The rest of the open segment, and then the spares.
    pub unwritten: Vec<Unwritten>,
}

impl Recovered {
    /// Makes the log forget a spare whose file the caller has removed.
    pub fn forget_spare(&mut self, segment: SegmentId) {
        let store = self.log.store.as_mut().expect("it was recovered");
        store.segments_mut().forget_spare(segment);
    }
}

impl Log {
    /// Creates a log for memory topics only. Appends to others fail with [`Refused::NoDisk`].
    #[must_use]
    pub fn in_memory(options: Options) -> Log {
        let topics = Topics::new(&options, RecoveredTopics::new(), options.first_ledger(1), 0);
        Log::new(options, topics, None)
    }

    /// Opens a log from its segment files, or creates one if there are none.
    ///
    /// Recovery only reads, and returns the necessary changes as [`Repair`]s. `read` should use
    /// O_DIRECT where possible, because after a failed sync the page cache may differ from the
    /// disk. A torn tail of unsynced blocks is discarded.
    ///
    /// # Errors
    /// Fails if the options are invalid, a file cannot be used, or synced data is damaged or
    /// missing.
    pub fn recover(
        options: Options,
        segments: &[SegmentInfo],
        read: &mut ReadAt<'_>,
    ) -> Result<Recovered, RecoverError> {
        options.check().map_err(RecoverError::Options)?;
        let parts = rebuild(&options, segments, read)?;
        let found = parts.topics.unopened();
        Ok(Recovered {
            cursors: found
                .iter()
                .flat_map(|(&key, it)| it.snapshots(key))
                .collect(),
            topics: with_state(found).collect(),
            log: Log {
                is_cut: parts.report.reached.is_some(),
                has_crashed: !parts.report.clean,
                ..Log::new(options, parts.topics, Some(Box::new(parts.store)))
            },
            repairs: parts.repairs,
            report: parts.report,
            truncated: parts.truncated,
            unwritten: parts.unwritten,
        })
    }

    fn new(mut options: Options, topics: Topics, store: Option<Box<Store>>) -> Log {
        options.entry_bytes_max = options.entry_bytes_max.min(PAYLOAD_BYTES_MAX as u32);
        Log {
            options,
            topics,
            events: Events::new(),
            store,
            last_erasure: Ticket(0),
            last_outside: Ticket(0),
            is_cut: false,
            has_crashed: false,
        }
    }

    /// Creates and zeroes all the segments that a steady load needs, at their full size. The log must be
    /// newly recovered, and its repairs applied.
    ///
    /// # Errors
    /// Returns the first error of the disk. The log still works, and creates what it lacks when needed.
    pub fn prepare_files(&mut self, execute: &mut Execute<'_>) -> Result<(), DiskError> {
        (self.store.as_mut()).map_or(Ok(()), |it| it.prepare_files(execute))
    }

    /// If appends to durable topics wait for the disk, returns since when, and the bytes of the entries that
    /// are not synced.
    #[must_use]
    pub fn disk_wait(&self) -> Option<(u64, u64)> {
        self.store.as_ref()?.disk_wait()
    }

    /// Returns the id that the next ledger will get.
    #[must_use]
    pub fn next_ledger(&self) -> u64 {
        self.topics.next_ledger()
    }

    /// Opens a topic with its recovered entries and cursors. Its first append starts a new ledger.
    /// The key must not be open already.
    pub fn open_topic(&mut self, key: TopicKey, durability: Durability) -> TopicSlot {
        if let Some(store) = &mut self.store {
            store.on_topic_opened(durability);
        }
        self.topics.open(key, durability)
    }

    /// Returns whether any open topic is not durable.
    #[must_use]
    pub fn has_memory_topics(&self) -> bool {
        self.topics.has_any_in_memory()
    }

    /// Returns the key of the topic that has a slot, or that had it last.
    #[must_use]
    pub fn topic_key(&self, slot: TopicSlot) -> TopicKey {
        self.topics.key(slot)
    }

    /// Returns whether the log is still creating its first segment, so that it cannot tell yet whether
    /// the disk has room for an entry. It would accept one, whose receipt then waits for that room.
    #[must_use]
    pub fn awaits_first_segment(&self) -> bool {
        (self.store.as_ref()).is_some_and(|it| it.awaits_first_segment())
    }

    /// Removes a topic with its entries and cursors, and frees its slot. Buffers held by deliveries
    /// stay valid.
    pub fn drop_topic(&mut self, slot: TopicSlot) {
        debug_assert!(self.tail_view(slot).is_none() || !self.topics.durability(slot).is_stored());
        if self.topics.description(slot).is_some() {
            self.describe(slot, &[]);
        }
        let segments = self.store.as_deref_mut().map(Store::segments_mut);
        self.topics.remove(slot, segments, &mut self.events);
    }

    /// Records a durable topic's metadata, unless it is unchanged. The log only keeps it for repair.
    /// It precedes every later entry, and is committed like an ack.
    pub fn describe(&mut self, slot: TopicSlot, text: &[u8]) {
        let is_known = (self.topics.description(slot)).is_some_and(|it| it.text() == text);
        if let Some(store) = self
            .store
            .as_mut()
            .filter(|it| !is_known && it.is_writable())
        {
            let (key, description) = (self.topics.key(slot), Description::new(text));
            store.writer_mut().record_description(key, &description, 0);
            self.topics.set_description(slot, description);
        }
    }

    /// Returns the text of the last [`Self::describe`], which can be from an earlier run.
    #[must_use]
    pub fn description(&self, slot: TopicSlot) -> Option<&[u8]> {
        self.topics.description(slot).map(|it| it.text())
    }

    /// Appends to the text of [`Self::describe`], and records only the new bytes.
    pub fn extend_description(&mut self, slot: TopicSlot, more: &[u8]) {
        let key = self.topics.key(slot);
        if let Some(store) = self.store.as_mut().filter(|it| it.is_writable())
            && let Some(description) = self.topics.description_mut(slot)
        {
            let from = description.extend(more);
            store
                .writer_mut()
                .record_description(key, description, from);
        }
    }

    /// Returns the recovered topics that have not been opened.
    pub fn unopened(&self) -> impl Iterator<Item = TopicKey> {
        with_state(self.topics.unopened())
    }

    /// Discards the recovered topics and cursors that have not been opened. Call it after opening
    /// all that the metadata lists: the rest were deleted.
    pub fn forget_unopened(&mut self) {
        let has_replayed = self.has_unwritten_appends();
        if let Some(store) = &mut self.store {
            self.topics.discard_unopened(store.segments_mut());
            // A deleted topic can have entries to replay. The replay of the other topics has
            // waited for those to be appended, and ends here instead.
            let has_deleted = std::mem::take(store.missing_mut()).first_topic().is_some();
            if has_deleted && has_replayed {
                store.writer_mut().set_replayed();
            }
        }
    }

    /// Appends a copy of `entry` to a topic.
    ///
    /// # Errors
    /// Returns why the entry was refused. The topic is then unchanged.
    #[inline(always)]
    pub fn append(
        &mut self,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        self.options.check_size(entry)?;
        if self.topics.durability(slot).is_stored() {
            // Copying the argument and the result lets the memory path keep both in registers.
            let stored = self.append_stored(Source::Send, slot, &{ *entry }, now_ns)?;
            return Ok(Appended { ..stored });
        }
        let place = (self.topics).append_memory(slot, entry, now_ns, &mut self.events)?;
        Ok(Appended::unstored(place))
    }

    fn append_stored(
        &mut self,
        source: Source,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Result<Appended, Refused> {
        debug_assert!(self.tail_view(slot).is_none(), "the shared tail is open");
        let store = self.store.as_mut().ok_or(Refused::NoDisk)?;
        store.append(
            slot,
            (source, entry),
            now_ns,
            &mut self.topics,
            &mut self.events,
        )
    }

    /// Removes the entries below `before`, releasing their memory and segments. Entries that are
    /// still being committed are removed afterwards.
    #[inline(always)]
    pub fn trim(&mut self, slot: TopicSlot, before: u64) {
        let segments = self.store.as_deref_mut().map(Store::segments_mut);
        self.topics.trim(slot, before, segments, &mut self.events);
    }

    /// Lets commits and the parts of a checkpoint wait a moment for entries that can share their write.
    /// The caller's time must reach [`Log::next_deadline`] by itself.
    pub fn enable_lingering(&mut self) {
        if let Some(store) = &mut self.store {
            store.writer_mut().enable_lingering();
        }
    }

    /// Lets the next [`Log::flush_turn`] keep a small block open, if appends are filling it quickly.
    /// [`Log::next_deadline`] then asks for another turn at once.
    pub fn expect_more_appends(&mut self) {
        if let Some(store) = &mut self.store {
            store.writer_mut().expect_more_appends();
        }
    }

    /// Ends a turn: reclaims buffers that deliveries have dropped, and issues the writes that are
    /// due.
    #[inline]
    pub fn flush_turn(&mut self, now_ns: u64) {
        let cache = self.topics.cache_mut();
        cache.refund_recycled(&mut self.events);
        cache.pool_mut().poll_lent();
        if let Some(store) = &mut self.store {
            store.flush(now_ns, &mut self.topics, &mut self.events);
            if self.topics.cache().has_tail_loan() {
                self.topics.evict_tail_cache();
            }
        }
    }

    /// Returns the next disk operation. Its result must be passed to [`Log::on_done`].
    #[inline]
    pub fn poll_op(&mut self) -> Option<DiskOp> {
        self.store.as_mut()?.poll_op()
    }

    /// Handles the completion of a disk operation.
    pub fn on_done(&mut self, done: DiskDone) {
        if let Some(store) = &mut self.store {
            store.on_done(done, &mut self.topics, &mut self.events);
        }
    }

    /// Returns the next event.
    #[inline]
    pub fn poll_event(&mut self) -> Option<LogEvent> {
        let event = self.events.pop_front()?;
        if let LogEvent::Ready(slot) = event {
            self.topics.on_ready_polled(slot);
        }
        Some(event)
    }

    /// Returns when [`Log::flush_turn`] must be called next, in monotonic nanoseconds. The time may
    /// be in the past.
    #[inline(always)]
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.store.as_ref()?.next_deadline()
    }

    /// Makes the next [`Log::flush_turn`] commit pending acks without waiting for the ack delay.
    pub fn commit_soon(&mut self) {
        if let Some(store) = &mut self.store {
            store.writer_mut().commit_soon();
        }
    }

    /// Returns the highest ticket that has reached `durability`, or ticket 0.
    #[inline(always)]
    #[must_use]
    pub fn done_through(&self, durability: Durability) -> Ticket {
        let store = self.store.as_ref();
        store.map_or(Ticket(0), |it| it.writer().done_through(durability))
    }

    /// Returns the sequence number of the last synced block, or 0. No crash can make the log end
    /// before it; see [`Options::reached`].
    #[must_use]
    pub fn synced_sequence(&self) -> u64 {
        self.store.as_ref().map_or(0, |it| it.writer().synced_seq())
    }

    /// Starts a clean shutdown: commits everything, then writes a barrier. It is complete when
    /// [`Log::idle`] returns true. Nothing may be appended afterwards.
    pub fn begin_close(&mut self) {
        if let Some(store) = &mut self.store {
            store.writer_mut().begin_close();
        }
    }

    /// Returns whether no write, sync or read is pending. Preparing spares does not count.
    #[must_use]
    pub fn idle(&self) -> bool {
        self.store.as_deref().is_none_or(Store::is_idle)
    }

    /// Returns the error that poisoned the log.
    #[must_use]
    pub fn poisoned(&self) -> Option<&DiskError> {
        self.store.as_ref()?.error()
    }

    /// Returns whether deliveries hold more than [`Options::lent_bytes_max`] of released buffers, or
    /// [memory is short](Log::is_short_for_deliveries) for them. Consumers with unread deliveries
    /// should then get no more, and copy what they may keep for long. Appends are not affected.
    #[must_use]
    #[inline(always)]
    pub fn exceeds_lent_limit(&self) -> bool {
        let cache = self.topics.cache();
        cache.may_be_short_for_deliveries() && cache.exceeds_lent_limit()
    }

    /// Returns the current counters and gauges.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        let mut stats = self.store.as_deref().map(Store::stats).unwrap_or_default();
        self.topics.cache().fill_stats(&mut stats);
        stats
    }
}

fn with_state(topics: &RecoveredTopics) -> impl Iterator<Item = TopicKey> {
    let topics = topics.iter().filter(|(_, topic)| topic.has_state());
    topics.map(|(&key, _)| key)
}

#[cfg(test)]
impl Log {
    pub(crate) fn topic_state(&self, slot: TopicSlot) -> &crate::topic::TopicState {
        self.topics.get(slot).unwrap()
    }

    pub(crate) fn segments(&self) -> &crate::segment::table::Segments {
        self.store.as_ref().unwrap().segments()
    }

    pub(crate) fn start_checkpoint(&mut self) {
        self.store.as_mut().unwrap().writer_mut().start_checkpoint();
    }
}

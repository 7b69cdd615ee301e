//! Group commit.
//!
//! ```text
//! append, ack -> Batches -> Chain -+-> DirectWriter ---+-> SyncTracker -> entries are ready
//!             Checkpoint ----^     +-> BufferedWriter -+
//! ```
//!
//! Blocks normally bypass the page cache, which costs less CPU and latency than a buffered write
//! and a sync. The receipts of `Written` topics refer to the page cache, so once such a topic is
//! opened all blocks are buffered. A block with nothing but the entries and acks of such topics does
//! not start a sync: its acks share one with those of the following blocks, within the ack delay.

mod batch;
mod batches;
mod buffered;
pub(crate) mod chain;
pub(crate) mod checkpoint;
mod direct;
mod footer_plan;
mod last_block;
mod linger;
mod oversized;
mod roll;
mod snapshot;
mod sync;

use std::ops::Range;

use crate::entry::{AtomicAck, AtomicEntry, Durability, NewEntry, Ticket, TopicKey, TopicSlot};
use crate::event::{Appended, Events};
use crate::format::builder::CursorKey;
use crate::format::description::{self, Description};
use crate::format::pack::PackRef;
use crate::format::{SECTION_HEADER_BYTES, pages};
use crate::op::{DiskDone, DiskError};
use crate::options::Options;
use crate::page::PAGE_BYTES;
use crate::segment::Io;
use crate::segment::allocator::Allocator;
use crate::segment::prezero::WritePosition;
use crate::segment::size::block_bytes_max;
use crate::segment::table::{SegmentState, Segments};
use crate::topic::TopicState;
use crate::topic::cursor::AckDelta;
use crate::topic::ids::list::IdList;
use crate::topic::table::Topics;
use crate::write::batch::Batch;
pub(crate) use crate::write::batch::GROUP_OVERHEAD_BYTES;
use crate::write::batches::Batches;
use crate::write::buffered::BufferedWriter;
use crate::write::chain::{BlockSize, Chain, Content, reserve_pages};
use crate::write::checkpoint::Checkpoint;
use crate::write::direct::DirectWriter;
use crate::write::linger::Linger;
use crate::write::snapshot::Part;
use crate::write::sync::SyncTracker;

/// Bytes to encode per turn: more than a turn receives, but few enough to keep it short.
const ENCODE_BYTES_PER_TURN: usize = 512 << 10;
/// With more bytes than this in closed batches, the buffered writer is falling behind.
const BEHIND_BYTES: usize = 256 << 10;
/// The least space worth starting a checkpoint part in.
const PART_BYTES_MIN: usize = 1024;
/// The most that a checkpoint part adds to a block with entries, which wait for it.
const PART_BYTES_BESIDE_ENTRIES: usize = 16 << 10;
/// Likewise for other blocks, behind which an entry can arrive.
const PART_BYTES_MAX: usize = 48 << 10;
/// A checkpoint that has time gets blocks of its own only once entries have paused for this long.
const CHECKPOINT_PAUSE_NS: u64 = 10_000_000;
/// A block is not extended after a longer pause. The kernel may have written it back since, and a
/// power cut should cost only recent entries.
const EXTENSION_PAUSE_NS: u64 = 100_000_000;
/// Enough for the footer of 64 MiB of small entries.
const PREPARED_FOOTER_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifecycle {
    Open,
    /// Committing what is left before the final barrier.
    Draining,
    /// The final barrier is due or written. Whatever follows it needs another one.
    Closed,
}

/// The state that decides when the next block is written.
#[derive(Debug)]
struct Schedule {
    lifecycle: Lifecycle,
    /// A barrier is due: a block that is written even if it is empty. The one at open persists the
    /// epoch, and the one at close records that everything before it is synced.
    barrier: bool,
    /// The next block waits for an operation in flight.
    stalled: bool,
    /// Since when the next block waits for a spare segment.
    segment_wait_ns: Option<u64>,
    last_block_ns: u64,
    /// Until when a checkpoint that has time waits for the next block with entries.
    entries_expected_ns: u64,
    ack_delay_ns: u64,
    /// Unsynced bytes above which a sync starts although no block requires one.
    sync_bytes: u64,
}

impl Schedule {
    fn acks_due_ns(&self) -> u64 {
        self.last_block_ns.saturating_add(self.ack_delay_ns)
    }

    fn ack_delay_elapsed(&self, now_ns: u64) -> bool {
        now_ns >= self.acks_due_ns()
    }
}

/// Turns appends and acks into durable blocks.
///
/// Blocks are submitted in chain order: `direct` and `buffered` never hold blocks at the same time.
#[derive(Debug)]
pub(crate) struct Writer {
    batches: Batches,
    chain: Chain,
    checkpoint: Checkpoint,
    /// The checkpoint part of the block being encoded.
    part: Part,
    direct: DirectWriter,
    buffered: BufferedWriter,
    syncs: SyncTracker,
    schedule: Schedule,
    linger: Linger,
    /// Whether the caller's clock advances by itself. Otherwise nothing waits for entries to arrive.
    may_linger: bool,
    /// The memory for the index of the segments, and the length of the log that it has to cover.
    index_budget: (u64, u64),
    /// The least length of a piece of a footer.
    piece_pages: usize,
    /// Whether a file was freed while there was no room to [record the trims](Writer::record_trims).
    owes_trims: bool,
}

impl Writer {
    pub(crate) fn new(options: &Options, chain: Chain, checkpoint: Checkpoint) -> Writer {
        // A batch of many small groups needs a footer of up to four fifths of its own size.
        let room = block_bytes_max(*options.segment_sizes().start());
        let batch_bytes = (options.block_bytes as usize).min(room / 2);
        let mut writer = Writer {
            piece_pages: pages(options.slice_bytes as usize / 4),
            index_budget: (options.log_index_bytes, options.indexed_log_bytes()),
            batches: Batches::new(batch_bytes),
            chain,
            checkpoint,
            part: Part::default(),
            direct: DirectWriter::new(options),
            buffered: BufferedWriter::new(options, batch_bytes),
            syncs: SyncTracker::new(options),
            linger: Linger::default(),
            may_linger: false,
            owes_trims: false,
            schedule: Schedule {
                lifecycle: Lifecycle::Open,
                barrier: false,
                stalled: false,
                segment_wait_ns: None,
                last_block_ns: 0,
                entries_expected_ns: 0,
                ack_delay_ns: options.ack_delay_ns,
                sync_bytes: 0,
            },
        };
        if options.extends_blocks {
            writer.chain.last_block().enable();
        }
        if options.prepare {
            writer.direct.prepare();
            writer.buffered.prepare();
            writer.chain.prepare_footer(PREPARED_FOOTER_BYTES);
        }
        writer
    }

    /// Writes all further blocks through the page cache.
    pub(crate) fn use_page_cache(&mut self, io: &mut Io) {
        io.uses_page_cache = true;
        self.batches.limit_bytes(self.buffered.limit_to_slices());
    }

    /// Sets the unsynced bytes above which a sync starts although no block requires one.
    pub(crate) fn set_sync_bytes(&mut self, bytes: u64) {
        if self.is_open() {
            self.schedule.sync_bytes = bytes;
        }
    }

    /// Sets whether the bound on unsynced entries has to include the blocks of tails with a watermark. Returns
    /// `false` if there is room for those only after a sync.
    pub(crate) fn allow_for_tails(&mut self, has_tails: bool, options: &Options) -> bool {
        let tail_bytes = options.gather_bytes_max.min(options.segment_bytes) / 2;
        (self.syncs).limit_cached(options.cached_bytes_max() - u64::from(has_tails) * tail_bytes)
    }

    /// Returns the memory that the buffers of commits keep resident.
    pub(crate) fn buffer_bytes(&self) -> u64 {
        self.direct.huge_bytes() + self.buffered.oversized_bytes()
    }

    /// Returns the size of their other buffers, of which small commits touch only a part.
    pub(crate) fn small_buffer_bytes(&self) -> u64 {
        self.direct.small_bytes() + self.buffered.spare_bytes()
    }

    pub(crate) fn request_barrier(&mut self) {
        self.schedule.barrier = true;
    }

    pub(crate) fn start_checkpoint(&mut self) {
        self.checkpoint.start();
    }

    pub(crate) fn commit_soon(&mut self) {
        self.batches.expedite();
    }

    /// See [`Batches::await_entries`].
    pub(crate) fn await_entries(&mut self, ticket: Ticket) {
        self.batches.await_entries(ticket);
    }

    /// Has the entries committed that nobody waits for.
    pub(crate) fn fold(&mut self) {
        self.await_entries(self.next_ticket());
    }

    /// See [`crate::Spooling::sync_acks`].
    pub(crate) fn sync_acks(&mut self) {
        self.batches.sync_records();
        self.syncs.expedite();
    }

    pub(crate) fn record_logged(&mut self, topic: TopicKey, last: crate::Position) -> Ticket {
        self.batches.push_logged(topic, last)
    }

    pub(crate) fn sync_soon(&mut self, topic: TopicKey) -> Ticket {
        self.batches.sync_soon(topic)
    }

    /// Lets the tickets of later records complete before the waiting entries, which must all come from a
    /// replay.
    pub(crate) fn set_replayed(&mut self) {
        self.batches.set_replayed();
    }

    /// Returns the ticket through which all entries are written.
    pub(crate) fn entries_written(&self) -> Ticket {
        self.syncs.entries_written()
    }

    pub(crate) fn enable_lingering(&mut self) {
        self.may_linger = true;
    }

    pub(crate) fn suspend_extensions(&mut self, is_suspended: bool) {
        self.chain.last_block().suspend(is_suspended);
    }

    pub(crate) fn expect_more_appends(&mut self) {
        self.linger.expect_more();
    }

    pub(crate) fn begin_close(&mut self) {
        if self.is_open() {
            self.schedule.lifecycle = Lifecycle::Draining;
            self.schedule.sync_bytes = 0;
            // Recovery recognizes the final barrier only if no more than a footer is unsynced before it.
            self.chain.set_plan(None);
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.schedule.lifecycle == Lifecycle::Open
    }

    pub(crate) fn is_idle(&self) -> bool {
        !self.has_work() && self.schedule.lifecycle != Lifecycle::Draining && self.syncs.is_idle()
    }

    pub(crate) fn position(&self) -> WritePosition {
        WritePosition {
            page: self.chain.page(),
            footer_page: self.chain.footer_page(),
            is_syncing: self.syncs.is_in_flight(),
        }
    }

    pub(crate) fn synced_seq(&self) -> u64 {
        self.chain.synced_seq()
    }

    /// Returns the bytes of all entries that are not synced.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.waiting_bytes() + self.syncs.cached_bytes()
    }

    /// Returns the bytes of the entries that count against [`Options::gather_bytes_max`].
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.batches.waiting_bytes()
    }

    /// Like [`Writer::waiting_bytes`], without `Written` entries that are in spools. Neither their senders nor the log
    /// are about to use the disk.
    pub(crate) fn competing_bytes(&self) -> u64 {
        let spooled = match self.batches.is_awaited() {
            true => 0,
            false => self.batches.open().written_bytes(),
        };
        self.waiting_bytes() - spooled as u64
    }

    /// Returns the ticket of the open batch.
    pub(crate) fn next_ticket(&self) -> Ticket {
        self.batches.open().ticket()
    }

    pub(crate) fn done_through(&self, durability: Durability) -> Ticket {
        match durability {
            Durability::NonPersistent | Durability::Memory => self.next_ticket(),
            Durability::Written => self.syncs.written(),
            Durability::Synced => self.syncs.synced(),
        }
    }

    /// Returns whether the waiting batches and another block of `bytes` fit the existing segments
    /// without using the reserve.
    pub(crate) fn has_room_for(
        &self,
        bytes: usize,
        allocator: &Allocator,
        segments: &Segments,
    ) -> bool {
        allocator.has_spare_for_entries(segments) || self.fits_active(bytes, segments)
    }

    /// Like [`Writer::has_room_for`], without any spare.
    pub(crate) fn fits_active(&self, bytes: usize, segments: &Segments) -> bool {
        let waiting = self.batches.iter().map(|it| pages(it.encoded_bytes()));
        let needed = waiting.sum::<usize>() + pages(bytes) + 1;
        let size = BlockSize {
            // Allow for the largest possible footer.
            pages: needed + needed * 4 / 5,
            ..BlockSize::default()
        };
        self.chain.fits(size, reserve_pages(segments), segments)
    }

    pub(crate) fn has_room_for_batch(&self, allocator: &Allocator, segments: &Segments) -> bool {
        self.has_room_for(self.batches.bytes_max(), allocator, segments)
    }

    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        topics: &mut Topics,
        slot: TopicSlot,
        entry: &NewEntry<'_>,
        now_ns: u64,
    ) -> Appended {
        self.batches.append(topics, slot, entry, now_ns)
    }

    pub(crate) fn append_reconciled(
        &mut self,
        topics: &mut Topics,
        slot: TopicSlot,
        ordinals: Range<u64>,
        has_ids: bool,
    ) {
        self.batches
            .append_reconciled(topics, slot, ordinals, has_ids);
    }

    pub(crate) fn skip(&mut self, topics: &Topics, slot: TopicSlot, end: u64) {
        self.batches.skip(topics, slot, end);
    }

    #[inline]
    pub(crate) fn ack(
        &mut self,
        key: CursorKey,
        topic: (&mut TopicState, Durability),
        delta: AckDelta<'_>,
    ) -> Option<Ticket> {
        self.batches.ack(key, topic, delta)
    }

    pub(crate) fn record_sequences(&mut self, topic: TopicKey, all: &[(u64, u64)]) -> Ticket {
        self.batches.push_sequences(topic, all)
    }

    pub(crate) fn record_trimmed(&mut self, topic: TopicKey, last: crate::Position) {
        self.batches.push_trimmed(topic, last);
    }

    pub(crate) fn record_ids(&mut self, topic: TopicKey, all: &IdList, may_pack: bool) {
        self.batches.push_ids(topic, all, may_pack);
    }

    pub(crate) fn append_all<'a>(
        &mut self,
        topics: &mut Topics,
        write: (impl Iterator<Item = AtomicEntry<'a>>, &[AtomicAck]),
        bytes: usize,
        now_ns: u64,
        on_appended: impl FnMut(Appended),
    ) -> Ticket {
        self.batches
            .append_all(topics, write, bytes, now_ns, on_appended)
    }

    /// Closes the open batch if it has entries.
    pub(crate) fn close_entries(&mut self) {
        if !self.batches.open().groups().is_empty() {
            self.batches.close();
        }
    }

    /// Records that a pack exists. Recovery sees this before any file that it replaces is freed.
    pub(crate) fn record_pack(&mut self, pack: PackRef) {
        let batch = self.batches.reserve(PackRef::SECTION_BYTES);
        pack.push_section(batch.begin_record());
    }

    pub(crate) fn record_description(
        &mut self,
        topic: TopicKey,
        description: &Description,
        from: usize,
    ) {
        let mut next = Some(from);
        while let Some(from) = next {
            let batch = self.batches.reserve(description::SECTION_BYTES_MAX);
            next = description.push_section(batch.begin_record(), topic, from);
        }
    }

    /// Lets the allocator have the files whose `freed` records are synced.
    pub(crate) fn reclaim(&self, allocator: &mut Allocator, io: &mut Io) {
        allocator.reclaim(self.synced_seq(), self.checkpoint.spacing_bytes(), io);
    }

    /// Records consumed segments and packs as freed. The allocator reclaims them once the record is synced.
    pub(crate) fn free_consumed(
        &mut self,
        allocator: &mut Allocator,
        topics: &mut Topics,
        io: &mut Io,
    ) {
        let is_closed = self.schedule.lifecycle == Lifecycle::Closed;
        if self.owes_trims && !is_closed {
            self.record_trims(topics, &io.segments);
        }
        if !io.segments.needs_scan() || is_closed {
            return;
        }
        self.reclaim(allocator, io);
        while let Some(slot) = io.segments.free_next(self.checkpoint.floor_seq()) {
            self.record_trims(topics, &io.segments);
            self.batches
                .reserve(SECTION_HEADER_BYTES + 8)
                .push_freed(slot);
        }
        if allocator.is_low(&io.segments) {
            if !self.batches.open().freed().is_empty() {
                self.batches.expedite();
            }
            // Spares are also low for a moment after each roll, and the ids must not be written that often.
            if let Some(seq) = io.segments.last_consumed_seq()
                && (allocator.lacks_space() || self.checkpoint.are_ids_due())
            {
                self.checkpoint.start_after(seq);
            }
        }
    }

    /// Records the trims of which a file that is being freed may be the last trace. After a restart, a start at one of
    /// its entries would otherwise succeed.
    ///
    /// Without a spare, they could take the room of the `freed` record, so they wait until that has made one.
    fn record_trims(&mut self, topics: &mut Topics, segments: &Segments) {
        self.owes_trims = segments.count(SegmentState::Ready) == 0;
        if !self.owes_trims {
            for (topic, last) in topics.take_trims() {
                self.record_trimmed(topic, last);
            }
        }
    }

    /// Runs the group commit at the end of a turn: encodes the batches that are due, then submits
    /// at most one slice and one sync or commit. Returns true if a block found the disk full.
    ///
    /// Appends and acks of all topics collect in the open batch. A closed batch becomes one block,
    /// which reaches the disk in one of two ways. The direct writer stages several blocks and makes
    /// them durable with a single write, a *commit*. The buffered writer takes one block at a time,
    /// writes it to the page cache in *slices*, and leaves it to a later sync. Only one sync or
    /// commit is in flight, and whatever arrives meanwhile shares the next. So the groups grow with
    /// the load, and a lone entry waits for no timer. [`Linger`] can keep the batch open until the
    /// next turn.
    ///
    /// Nothing here blocks. When a block cannot be written yet, the reason is kept in `schedule`,
    /// so that [`Writer::next_deadline`] does not ask for turns that could do nothing.
    pub(crate) fn flush(
        &mut self,
        allocator: &mut Allocator,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) -> bool {
        self.close_if_due(io);
        self.linger.end_turn();
        // The loop below sets this again if the block is still stalled.
        self.schedule.stalled = false;
        let mut disk_full = false;
        if self.chain.footer_page().is_some() {
            self.write_footer_piece(io);
        }
        // A large commit that is ready does not wait for more blocks to be encoded.
        if self.may_linger && self.direct.is_large() && self.submit_commit(io) {
            return false;
        }
        // Encoding takes the shard's time, so a long queue of batches is spread over several turns.
        let limit = self.direct.staged_bytes() + ENCODE_BYTES_PER_TURN;
        // Blocks go out in chain order, so none is encoded while the buffered writer has one. A
        // checkpoint part or a barrier needs a block even if no batch is closed. `make_space` then
        // closes the open one, which may be empty.
        let mut more =
            self.buffered.is_idle() && (self.batches.has_closed() || self.needs_empty_block(io));
        while more {
            more = match self.make_space(allocator, topics, io) {
                Ok(size) => {
                    self.encode_block(size, allocator, topics, io);
                    if self.chain.lacks_plan_for(self.piece_pages) {
                        self.plan_footer(allocator, io);
                    }
                    self.buffered.is_idle()
                        && self.direct.staged_bytes() < limit
                        && (self.batches.has_closed() || self.close_to_share_commit())
                }
                // The segment was full, and its footer is now with the buffered writer. The batch
                // follows in the next segment once that is written.
                Err(Wait::Seal) => false,
                // An operation in flight is in the way. Its completion ends the stall.
                Err(Wait::Completion) => {
                    self.schedule.stalled = true;
                    false
                }
                // The disk is full, and only acks can free a segment. They may be queued behind
                // entries that do not fit, so move them ahead and try again: records may use the
                // segment's reserve. They still wait for the ack delay, because every block takes
                // at least a page of that reserve. Urgent records skip the delay: a request waits
                // for them, or they free a segment.
                Err(Wait::Segment) if allocator.is_full() => {
                    self.schedule.segment_wait_ns.get_or_insert(io.now_ns);
                    disk_full = true;
                    (self.schedule.ack_delay_elapsed(io.now_ns) || self.batches.is_urgent())
                        && self.batches.hoist_records()
                }
                // The disk has room, but the next segment is not ready yet.
                Err(Wait::Segment) => {
                    self.schedule.segment_wait_ns.get_or_insert(io.now_ns);
                    allocator.allocate_now(io, events);
                    false
                }
            };
        }
        self.buffered.submit(io);
        // A sync covers only the blocks that are fully written. If the last slice of one is in
        // flight, its completion starts the sync instead, which then covers that block too.
        if !self.buffered.is_finishing() {
            self.syncs.submit(self.schedule.sync_bytes, io);
        }
        self.submit_commit(io);
        disk_full
    }

    /// Submits the staged blocks if it can, and returns whether it did.
    #[inline(always)]
    fn submit_commit(&mut self, io: &mut Io) -> bool {
        // A commit makes only its own blocks durable, but the synced blocks must be a prefix of the
        // chain. So it waits until all earlier blocks, such as a buffered footer, are synced.
        if self.direct.staged_bytes() == 0
            || !(self.syncs.is_all_synced() && self.buffered.is_idle())
        {
            return false;
        }
        let Some(through) = self.direct.submit(io) else {
            return false;
        };
        self.syncs.on_commit_submitted(through);
        true
    }

    /// Returns when `flush` has work to do even if nothing else happens.
    pub(crate) fn next_deadline(&self, allocator: &Allocator, io: &Io) -> Option<u64> {
        let block_ns = self.next_block_ns(allocator, io);
        // The completion of a write starts the sync that is due.
        match self
            .syncs
            .due_ns()
            .filter(|_| !self.buffered.is_in_flight())
        {
            Some(sync_ns) => Some(block_ns.map_or(sync_ns, |it| it.min(sync_ns))),
            None => block_ns,
        }
    }

    fn next_block_ns(&self, allocator: &Allocator, io: &Io) -> Option<u64> {
        let schedule = &self.schedule;
        if schedule.segment_wait_ns.is_some()
            && (allocator.is_full() || io.segments.next_spare().is_none())
        {
            let can_hoist = allocator.is_full() && self.batches.iter().any(Batch::has_records);
            return can_hoist.then(|| io.now_ns.saturating_add(schedule.ack_delay_ns));
        }
        if self.buffered.is_in_flight() || schedule.stalled {
            return None;
        }
        let awaits_sync =
            self.direct.staged_bytes() > 0 || schedule.lifecycle == Lifecycle::Draining;
        if !self.buffered.is_idle()
            || self.batches.has_closed()
            || self.needs_empty_block(io)
            || self.is_batch_due()
            || awaits_sync && !self.syncs.is_in_flight()
        {
            return Some(io.now_ns);
        }

        let open = self.batches.open();
        let acks_ns =
            (open.has_records() && !self.batches.is_awaited()).then(|| schedule.acks_due_ns());
        let part_ns = self.lone_part_ns().filter(|&ns| ns > io.now_ns);
        acks_ns.into_iter().chain(part_ns).min()
    }

    /// Returns from when a checkpoint part is written without waiting for a batch.
    fn lone_part_ns(&self) -> Option<u64> {
        self.checkpoint
            .is_active()
            .then(|| match self.checkpoint.has_time() && self.is_open() {
                true => self.schedule.entries_expected_ns,
                false => 0,
            })
    }

    /// Returns whether the next block should follow at once, without another turn. A checkpoint part
    /// cannot, because it needs the acks of a whole turn.
    pub(crate) fn is_behind(&self) -> bool {
        self.batches.do_closed_exceed(BEHIND_BYTES)
            && self.buffered.is_idle()
            && !self.checkpoint.is_active()
    }

    /// Returns since when the next block waits for a spare segment.
    pub(crate) fn awaits_segment_since(&self) -> Option<u64> {
        let Schedule {
            segment_wait_ns,
            last_block_ns,
            ..
        } = self.schedule;
        // The first segment of a new log is no sign of a slow disk.
        segment_wait_ns.filter(|_| last_block_ns > 0)
    }

    /// Lets a stalled block try again, after any operation has completed.
    pub(crate) fn unstall(&mut self) {
        self.schedule.stalled = false;
    }

    /// Handles the completion of a buffered write.
    pub(crate) fn on_written(
        &mut self,
        done: DiskDone,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) -> Result<(), DiskError> {
        if let Some(block) = self.buffered.on_done(done, io)? {
            if matches!(block.content, Content::Footer)
                && self.schedule.lifecycle != Lifecycle::Closed
            {
                self.checkpoint.set_ids(topics.stored_ids());
                self.checkpoint.on_roll();
            }
            self.syncs
                .on_written(block, &mut self.batches, topics, io, events);
            self.syncs.submit(self.schedule.sync_bytes, io);
        }
        Ok(())
    }

    /// Handles the completion of a sync or commit.
    pub(crate) fn on_synced(
        &mut self,
        done: DiskDone,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) -> Result<(), DiskError> {
        // A failed sync may have dropped the dirty pages, so a retry could falsely succeed.
        done.result?;
        if let Some(buffer) = done.buffer {
            self.direct.recycle(buffer);
            if self.may_linger {
                self.linger.on_commit();
            }
        }
        while let Some(block) = self.direct.pop_completed() {
            io.stats.bytes_written += block.bytes as u64;
            self.syncs
                .on_written(block, &mut self.batches, topics, io, events);
        }
        let through = self.syncs.on_synced(&mut self.batches, topics, io, events);
        io.stats.syncs += 1;
        self.chain.on_synced(through);
        if self.checkpoint.on_synced(through) {
            io.stats.checkpoints += 1;
            io.segments.request_scan();
        }
        Ok(())
    }

    fn has_work(&self) -> bool {
        !self.batches.open().is_empty()
            || self.batches.has_closed()
            || !self.buffered.is_idle()
            || !self.direct.is_idle()
            || self.checkpoint.is_active()
            || self.schedule.barrier
    }

    /// Returns whether a checkpoint part or barrier should be written without waiting for a batch.
    fn needs_empty_block(&self, io: &Io) -> bool {
        (self.lone_part_ns().is_some_and(|ns| ns <= io.now_ns) || self.schedule.barrier)
            && (io.uses_page_cache || !self.syncs.is_in_flight())
    }

    /// Returns whether the open batch should be closed before the ack delay elapses. Entries
    /// accumulate while a sync is in flight. Records, and entries that are in spools, wait for other entries.
    fn is_batch_due(&self) -> bool {
        let open = self.batches.open();
        if self.batches.is_awaited() {
            return !self.syncs.is_in_flight() || open.has_written();
        }
        !open.is_empty() && (self.batches.is_urgent() || !self.is_open())
    }

    /// Returns whether the open batch waits for more entries although it is due.
    fn lingers(&mut self) -> bool {
        let open = self.batches.open();
        self.is_open()
            && !self.batches.is_urgent()
            && self.linger.holds(open.ticket(), open.entry_bytes())
    }

    /// Closes the open batch if its entries can still join the commit that starts in this turn. A batch that was
    /// closed for its size, or to make way for a large entry, would otherwise delay them by a whole commit.
    fn close_to_share_commit(&mut self) -> bool {
        let joins = self.batches.open().has_entries() && !self.syncs.is_in_flight();
        if joins {
            self.batches.close();
        }
        joins
    }

    fn close_if_due(&mut self, io: &Io) {
        // An ack or a request for a sync can still arrive while other shards finish their work.
        // Unless the log ends with a barrier, the next open would take this shutdown for a crash.
        if self.schedule.lifecycle == Lifecycle::Closed
            && self.batches.iter().any(|it| !it.is_empty())
        {
            self.schedule.lifecycle = Lifecycle::Draining;
        }
        if self.batches.has_closed() || !self.buffered.is_idle() {
            return;
        }
        if self.is_batch_due() && !self.lingers()
            || self.batches.open().has_records() && self.schedule.ack_delay_elapsed(io.now_ns)
        {
            self.batches.close();
        }
        if self.schedule.lifecycle == Lifecycle::Draining
            && !self.has_work()
            && self.syncs.is_all_synced()
        {
            self.schedule.lifecycle = Lifecycle::Closed;
            self.schedule.barrier = io.segments.active().is_some();
        }
    }

    /// Finds space for the next batch, rolling to a new segment if necessary.
    fn make_space(
        &mut self,
        allocator: &mut Allocator,
        topics: &Topics,
        io: &mut Io,
    ) -> Result<BlockSize, Wait> {
        if !self.batches.has_closed() {
            self.batches.close();
        }
        let batch = self.batches.front().expect("a batch is closed");
        let size = BlockSize::of(batch);
        if !self.can_stage(size.pages * PAGE_BYTES, io) {
            return Err(Wait::Completion);
        }
        // The end of a segment is a reserve that entries may not use, so that a full disk can still
        // record what frees it. Acks may use only half of it, and freed packs a little more.
        // Arriving one by one, they would otherwise leave no room for the records and checkpoints
        // that free a segment.
        let reserve = reserve_pages(&io.segments);
        // The acks of atomic writes without entries are acks in this respect too.
        let has_messages = !batch.groups().is_empty();
        let reserve = match batch.freed() {
            _ if has_messages => reserve,
            freed if self.checkpoint.is_active() || freed.iter().any(|it| !it.is_pack()) => 0,
            [] => reserve / 2,
            _ => reserve * 3 / 8,
        };
        if io.segments.active().is_none() {
            let spare = allocator.spare_for(has_messages, &io.segments);
            io.segments.activate(spare.ok_or(Wait::Segment)?);
            self.checkpoint.on_roll();
        }
        let (index_bytes, log_bytes) = self.index_budget;
        let reaches_footer = size.pages > self.chain.pages_before_footer();
        let rolls_early = (reaches_footer
            || io.segments.exceeds_index_share(index_bytes, log_bytes) && has_messages)
            && allocator.has_spare_for_entries(&io.segments);
        let fits = !rolls_early && self.chain.fits(size, reserve, &io.segments);
        let writable = allocator.writable_pages(self.position(), io);
        // Zeros are being written ahead in this segment. Neither the block nor a footer may overlap
        // them.
        if writable.is_some_and(|pages| !fits || size.pages > pages) {
            return Err(Wait::Completion);
        }
        if fits {
            if reaches_footer {
                // Spares are short, and appends were admitted for all the room of this segment.
                self.chain.set_plan(None);
            }
            return Ok(size);
        }
        // The footer is buffered, so the commits before it must complete first.
        if !self.direct.is_idle() {
            return Err(Wait::Completion);
        }
        let spare = allocator.spare_for(has_messages, &io.segments);
        self.seal(spare.ok_or(Wait::Segment)?, topics.next_ledger(), io);
        Err(Wait::Seal)
    }

    fn can_stage(&self, bytes: usize, io: &Io) -> bool {
        if io.uses_page_cache {
            self.direct.is_idle()
        } else if self.checkpoint.is_active() {
            // A checkpoint part fills the rest of the block.
            self.direct.has_room(bytes.max(self.batches.bytes_max()))
        } else {
            self.direct.has_room(bytes)
        }
    }

    fn encode_block(
        &mut self,
        size: BlockSize,
        allocator: &Allocator,
        topics: &mut Topics,
        io: &mut Io,
    ) {
        let batch = self.batches.pop().expect("a batch is closed");
        for group in batch.groups() {
            topics.freeze_through(group.topic, group.end() - 1);
        }
        batch.apply_bound_acks(topics);
        let bytes = batch.encoded_bytes();
        self.part.reset(0);
        if self.checkpoint.is_active() {
            self.fill_part(size, bytes, allocator, topics, io);
        }
        // The batch's acks have to be synced within the ack delay. Their arrival times are not
        // kept, so it counts from the previous block: they arrived after that, or else are late
        // already.
        let acks_due_ns = self.schedule.acks_due_ns();
        let has_paused = io.now_ns.saturating_sub(self.schedule.last_block_ns) > EXTENSION_PAUSE_NS;
        (self.schedule.segment_wait_ns, self.schedule.last_block_ns) = (None, io.now_ns);
        if size.entries > 0 && self.may_linger && !io.uses_page_cache {
            self.schedule.entries_expected_ns = io.now_ns.saturating_add(CHECKPOINT_PAUSE_NS);
        }
        let force_sync =
            std::mem::take(&mut self.schedule.barrier) || !self.syncs.is_epoch_synced();
        if force_sync || has_paused || self.syncs.covers_last_block() {
            self.chain.last_block().close();
        }
        let len = pages(bytes + self.part.len()) * PAGE_BYTES;
        let least = pages(bytes - batch.shared_bytes_max()) * PAGE_BYTES;
        let uses_page_cache = io.uses_page_cache;
        let encode = |buffer: &mut [u8]| {
            let mut block = (self.chain).append(buffer, batch, &self.part, acks_due_ns, topics, io);
            self.checkpoint
                .on_block(block.seq, block.added_bytes(), &self.part);
            if force_sync {
                block.sync_by_ns = 0;
            }
            block
        };
        if uses_page_cache {
            let mut buffer = self.buffered.take_block_buffer(len);
            let block = encode(buffer.as_mut_slice());
            self.buffered.start(block, buffer, size.entries > 1);
        } else {
            self.direct.stage(len, least, encode);
        }
    }

    /// Fills the space that a batch of `bytes` leaves in its block with a checkpoint part.
    fn fill_part(
        &mut self,
        mut size: BlockSize,
        bytes: usize,
        allocator: &Allocator,
        topics: &Topics,
        io: &Io,
    ) {
        let segments = &io.segments;
        let writable = allocator.writable_pages(self.position(), io);
        let part_bytes = match size.entries {
            0 => PART_BYTES_MAX,
            // A small block is mostly padding, which a part can fill for free. A checkpoint takes at
            // most a third of a segment, so a third of each block completes it before the next roll.
            _ if self.checkpoint.has_time() => {
                let least = (bytes / 2).max(PART_BYTES_MIN);
                (least + PAGE_BYTES - 1).min(PART_BYTES_BESIDE_ENTRIES)
            }
            _ => PART_BYTES_BESIDE_ENTRIES,
        };
        // Millions of ids would otherwise take gigabytes of large blocks, all of which recovery has to read.
        let part_bytes = part_bytes.max(bytes / 4);
        size.pages = ((bytes + part_bytes) / PAGE_BYTES)
            .min(pages(self.batches.bytes_max()))
            .min(writable.unwrap_or(usize::MAX))
            .min(self.chain.pages_before_footer());
        while size.pages > pages(bytes) && !self.chain.fits(size, 0, segments) {
            size.pages -= 1;
        }
        let budget = (size.pages * PAGE_BYTES).saturating_sub(bytes);
        if budget >= PART_BYTES_MIN && self.chain.fits(size, 0, segments) {
            let resets: Vec<_> = self
                .batches
                .iter()
                .flat_map(Batch::resets)
                .copied()
                .collect();
            self.part.reset(budget);
            self.checkpoint
                .fill(&mut self.part, topics, segments, &resets);
        }
    }
}

/// The event that the next block has to wait for.
enum Wait {
    Completion,
    Seal,
    Segment,
}

//! The state of every segment file.

use slab::Slab;

use crate::op::SegmentId;
use crate::segment::packs::Packs;
use crate::segment::slot::Live;
pub(crate) use crate::segment::slot::SegmentSlot;
use crate::stats::LogStats;

/// The memory of an entry's index record. A delivery time or deadline takes as much again.
pub const INDEX_RECORD_BYTES: u64 = 24;

/// The life cycle of a segment, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentState {
    /// Being created or recycled.
    Preparing,
    /// A spare whose header and directory entry are synced.
    Ready,
    /// Receives new blocks.
    Active,
    /// Full, with a footer.
    Sealed,
    /// Consumed, but its `freed` record is not in a block yet.
    Freeing,
    /// Reusable once the block with this sequence number, which has its `freed` record, is synced.
    Freed(u64),
    /// Being renamed or unlinked.
    Removing,
}

#[derive(Debug)]
struct Segment {
    id: SegmentId,
    bytes: u64,
    state: SegmentState,
    /// The offset below which nothing is left to zero. Recovery does not know it, and assumes 0.
    zeroed: u64,
    live: Live,
    /// The entries with a delivery time or deadline, whether live or trimmed.
    timed: u64,
    /// The total size of all segments that were sealed up to and including this one.
    sealed_at: u64,
    /// The index has moved some of its entries to extents, which should be packed soon.
    has_extents: bool,
    /// The collector could not read it, and leaves it out for a while.
    is_skipped: bool,
    /// Has stored entries, whether live or trimmed.
    has_entries: bool,
    reads_in_flight: u32,
    /// Has damaged entries, so it is never reused.
    quarantined: bool,
    /// A pack may be the same file, so it is never reused, nor made a pack again.
    is_shared: bool,
    /// Safe to read with O_DIRECT once sealed.
    synced: bool,
    /// Sequence number of its last block, or 0.
    last_seq: u64,
}

impl Segment {
    fn index_bytes(&self) -> u64 {
        (self.live.entries + self.timed.min(self.live.entries)) * INDEX_RECORD_BYTES
    }

    /// Returns the space that it takes, unless a pack has taken that over.
    fn own_bytes(&self) -> u64 {
        match self.state {
            SegmentState::Removing => 0,
            _ if self.is_shared && self.live.entries == 0 && !self.quarantined => 0,
            _ => self.bytes,
        }
    }

    fn is_consumed(&self) -> bool {
        self.state == SegmentState::Sealed
            && self.live.entries == 0
            && self.reads_in_flight == 0
            && self.synced
            && !self.quarantined
    }
}

/// A sealed segment with live entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LiveSegment {
    pub(crate) slot: SegmentSlot,
    /// The size of the segments that were sealed after it.
    pub(crate) age: u64,
    pub(crate) live_bytes: u64,
    pub(crate) has_extents: bool,
}

/// The memory of the extents in all indexes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExtentMemory {
    pub(crate) summaries: u64,
    /// Pages that can be read again from a pack.
    pub(crate) pages: u64,
    /// Records that have stayed of evicted pages.
    pub(crate) pinned: u64,
}

/// The bytes of a log's segments and packs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) files: u64,
    /// The part that is not a spare, and will not become one without further acks.
    pub(crate) held: u64,
    /// The part of that in packs.
    pub(crate) packs: u64,
}

/// All segments of a log, and its packs.
///
/// At most one is active, and ids are never reused. A segment is freed only when it is sealed and
/// synced, and no entry, read or checkpoint needs it.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    /// The number of segments in [`SegmentState::Freed`], which spares most commits a search for them.
    freed: usize,
    /// The number in [`SegmentState::Ready`], which each turn asks for.
    ready: usize,
    slab: Slab<Segment>,
    active: Option<SegmentSlot>,
    last_id: u64,
    /// A segment may have become free since the last scan.
    needs_scan: bool,
    /// Entries of segments were released since the last [`Segments::take_released`].
    has_released: bool,
    sealed_bytes: u64,
    live_bytes: u64,
    packs: Packs,
    extent_memory: ExtentMemory,
}

impl Segments {
    pub(crate) fn insert(&mut self, id: SegmentId, bytes: u64, state: SegmentState) -> SegmentSlot {
        self.reserve_id(id);
        self.freed += usize::from(matches!(state, SegmentState::Freed(_)));
        self.ready += usize::from(state == SegmentState::Ready);
        if state == SegmentState::Sealed {
            self.sealed_bytes += bytes;
        }
        let segment = Segment {
            id,
            bytes,
            state,
            zeroed: 0,
            live: Live::default(),
            timed: 0,
            sealed_at: self.sealed_bytes,
            has_extents: false,
            is_skipped: false,
            has_entries: false,
            reads_in_flight: 0,
            quarantined: false,
            is_shared: false,
            synced: false,
            last_seq: 0,
        };
        let slot = SegmentSlot::segment(self.slab.insert(segment));
        if state == SegmentState::Active {
            self.active = Some(slot);
        }
        slot
    }

    /// Adds a segment with a new id, whose file does not exist yet.
    pub(super) fn prepare(&mut self, bytes: u64) -> SegmentSlot {
        self.insert(SegmentId(self.last_id + 1), bytes, SegmentState::Preparing)
    }

    /// Ensures that new segments get ids above `id`.
    pub(crate) fn reserve_id(&mut self, id: SegmentId) {
        match id.is_pack() {
            true => self.packs.reserve_id(id),
            false => self.last_id = self.last_id.max(id.0),
        }
    }

    pub(crate) fn packs(&self) -> &Packs {
        &self.packs
    }

    pub(crate) fn packs_mut(&mut self) -> &mut Packs {
        &mut self.packs
    }

    pub(crate) fn extent_memory(&self) -> ExtentMemory {
        self.extent_memory
    }

    pub(crate) fn extent_memory_mut(&mut self) -> &mut ExtentMemory {
        &mut self.extent_memory
    }

    /// Keeps a file from being collected: a segment until [`Segments::retry_skipped`], a pack until
    /// the log is reopened.
    pub(crate) fn skip(&mut self, slot: SegmentSlot) {
        match slot.is_pack() {
            true => _ = self.packs.quarantine(slot),
            false => self.get_mut(slot).is_skipped = true,
        }
    }

    pub(crate) fn retry_skipped(&mut self) {
        self.slab
            .iter_mut()
            .for_each(|(_, it)| it.is_skipped = false);
    }

    /// Returns the segments that only their live entries keep from being freed.
    pub(crate) fn live_segments(&self) -> impl Iterator<Item = LiveSegment> {
        let sealed = self.in_state(SegmentState::Sealed);
        let live = sealed.filter(|(_, it)| it.synced && it.live.entries > 0 && !it.is_skipped);
        live.map(|(slot, it)| LiveSegment {
            slot,
            age: self.age(slot),
            live_bytes: it.live.bytes,
            has_extents: it.has_extents,
        })
    }

    /// Returns the size of the segments that were sealed after a sealed one.
    fn age(&self, slot: SegmentSlot) -> u64 {
        self.sealed_bytes - self.get(slot).sealed_at
    }

    /// Returns whether `slot` was sealed no later than the sealed segment `last`.
    pub(crate) fn is_sealed_by(&self, slot: SegmentSlot, last: SegmentSlot) -> bool {
        slot != SegmentSlot::PENDING
            && self.get(slot).state == SegmentState::Sealed
            && self.age(slot) >= self.age(last)
    }

    pub(super) fn remove(&mut self, slot: SegmentSlot) {
        self.set_state(slot, SegmentState::Removing);
        self.slab.remove(slot.index());
    }

    pub(crate) fn id(&self, slot: SegmentSlot) -> SegmentId {
        match slot.is_pack() {
            true => self.packs.file(slot).reference.id,
            false => self.get(slot).id,
        }
    }

    pub(crate) fn bytes(&self, slot: SegmentSlot) -> u64 {
        self.get(slot).bytes
    }

    pub(super) fn zeroed(&self, slot: SegmentSlot) -> u64 {
        self.get(slot).zeroed
    }

    pub(super) fn set_zeroed(&mut self, slot: SegmentSlot, offset: u64) {
        self.get_mut(slot).zeroed = offset;
    }

    pub(crate) fn active(&self) -> Option<SegmentSlot> {
        self.active
    }

    #[inline]
    pub(crate) fn count(&self, state: SegmentState) -> usize {
        let count = || self.in_state(state).count();
        if state != SegmentState::Ready {
            return count();
        }
        debug_assert_eq!(self.ready, count());
        self.ready
    }

    /// Counts the spares that are ready or being prepared.
    pub(crate) fn count_spares(&self) -> usize {
        let is_spare = |state| matches!(state, SegmentState::Ready | SegmentState::Preparing);
        self.iter().filter(|(_, it)| is_spare(it.state)).count()
    }

    /// Returns the spares that are ready.
    pub(super) fn spares(&self) -> impl Iterator<Item = SegmentSlot> {
        self.in_state(SegmentState::Ready).map(|(slot, _)| slot)
    }

    pub(crate) fn forget_spare(&mut self, id: SegmentId) {
        if let Some(slot) = self.find(|it| it.state == SegmentState::Ready && it.id == id) {
            self.remove(slot);
        }
    }

    /// Starts removing a spare of less than `bytes`. Nothing in the log refers to a spare.
    pub(super) fn discard_spare_below(&mut self, bytes: u64) -> Option<SegmentSlot> {
        let slot = self.find(|it| it.state == SegmentState::Ready && it.bytes < bytes)?;
        self.set_state(slot, SegmentState::Removing);
        Some(slot)
    }

    /// Returns the size of the live entries in segments and packs.
    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) fn live_bytes_in(&self, segment: SegmentSlot) -> u64 {
        self.get(segment).live.bytes
    }

    /// Returns the size of the sealed segments that are not freed.
    pub(super) fn sealed_bytes_kept(&self) -> u64 {
        let sealed = self.in_state(SegmentState::Sealed);
        sealed.map(|(_, it)| it.bytes).sum()
    }

    /// Returns the ready spare with the lowest id.
    pub(crate) fn next_spare(&self) -> Option<SegmentSlot> {
        let spares = self.in_state(SegmentState::Ready);
        Some(spares.min_by_key(|(_, segment)| segment.id)?.0)
    }

    /// Returns the newest sealed segment, and all others within the last `bytes` that were sealed.
    pub(crate) fn newest_sealed(&self, bytes: u64) -> impl Iterator<Item = SegmentId> {
        let sealed = || self.in_state(SegmentState::Sealed).map(|(_, it)| it);
        let newest = sealed().map(|it| it.last_seq).max();
        let is_recent = move |it: &&Segment| {
            Some(it.last_seq) == newest || self.sealed_bytes - it.sealed_at + it.bytes <= bytes
        };
        sealed().filter(is_recent).map(|it| it.id)
    }

    /// Returns the ids of the segments that recovery must find.
    pub(crate) fn live_ids(&self) -> impl Iterator<Item = u64> {
        self.iter()
            .filter(|(_, segment)| match segment.state {
                SegmentState::Sealed | SegmentState::Freeing => true,
                SegmentState::Active => segment.last_seq != 0,
                _ => false,
            })
            .map(|(_, segment)| segment.id.0)
    }

    pub(super) fn on_prepared(&mut self, slot: SegmentSlot) {
        self.set_state(slot, SegmentState::Ready);
    }

    /// Activates a spare and seals the previously active segment.
    pub(crate) fn activate(&mut self, slot: SegmentSlot) {
        if let Some(previous) = self.active.replace(slot) {
            self.sealed_bytes += self.bytes(previous);
            let (sealed_at, previous) = (self.sealed_bytes, self.get_mut(previous));
            (previous.state, previous.sealed_at) = (SegmentState::Sealed, sealed_at);
        }
        self.set_state(slot, SegmentState::Active);
    }

    /// Records that the segment now ends with block `seq`, and whether that has entries.
    pub(crate) fn extend(&mut self, slot: SegmentSlot, seq: u64, has_entries: bool) {
        let segment = self.get_mut(slot);
        segment.last_seq = seq;
        segment.has_entries |= has_entries;
    }

    /// Records live entries in a file.
    pub(crate) fn acquire(&mut self, slot: SegmentSlot, live: Live) {
        self.live_bytes += live.bytes;
        match slot.is_pack() {
            true => self.packs.acquire(slot, live),
            false => self.get_mut(slot).live += live,
        }
    }

    /// Records that entries of a segment have a delivery time or deadline.
    pub(crate) fn note_timed(&mut self, segment: SegmentSlot, entries: u64) {
        self.get_mut(segment).timed += entries;
    }

    /// Returns whether the index of the active segment takes more than its share of `index_bytes` in
    /// a log of `log_bytes`. A log whose whole index is small may exceed that share.
    pub(crate) fn exceeds_index_share(&self, index_bytes: u64, log_bytes: u64) -> bool {
        // The directories of the packs take up to half of it.
        let index_bytes = index_bytes - self.extent_memory.summaries.min(index_bytes / 2);
        let times = |a: u64, b: u64| u128::from(a) * u128::from(b);
        let active = self.active.map(|slot| self.get(slot));
        active.is_some_and(|it| times(it.index_bytes(), log_bytes) > times(index_bytes, it.bytes))
            && self.iter().map(|(_, it)| it.index_bytes()).sum::<u64>() > index_bytes / 5
    }

    /// Records that a pack may be the same file as this segment.
    pub(crate) fn share(&mut self, segment: SegmentSlot) {
        self.get_mut(segment).is_shared = true;
    }

    pub(crate) fn is_shared(&self, segment: SegmentSlot) -> bool {
        self.get(segment).is_shared
    }

    pub(crate) fn note_extent(&mut self, segment: SegmentSlot) {
        self.get_mut(segment).has_extents = true;
    }

    pub(crate) fn on_synced(&mut self, slot: SegmentSlot) {
        self.get_mut(slot).synced = true;
        self.needs_scan = true;
    }

    /// Records that entries of a file are no longer live.
    #[inline]
    pub(crate) fn release(&mut self, slot: SegmentSlot, live: Live) {
        if slot == SegmentSlot::PENDING {
            return;
        }
        self.live_bytes -= live.bytes;
        if slot.is_pack() {
            return self.packs.release(slot, live);
        }
        self.has_released = true;
        let segment = self.get_mut(slot);
        segment.live -= live;
        if segment.live.entries == 0 {
            self.needs_scan = true;
        }
    }

    pub(crate) fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// Keeps a file for a read. Returns whether it is complete and synced.
    pub(crate) fn begin_read(&mut self, slot: SegmentSlot) -> bool {
        if slot.is_pack() {
            self.packs.add_ref(slot);
            return true;
        }
        let segment = self.get_mut(slot);
        segment.reads_in_flight += 1;
        segment.state != SegmentState::Active && segment.synced
    }

    pub(crate) fn end_read(&mut self, slot: SegmentSlot) {
        if slot.is_pack() {
            return self.packs.remove_ref(slot);
        }
        self.get_mut(slot).reads_in_flight -= 1;
        self.needs_scan = true;
    }

    /// Excludes a segment from reuse, or a pack from merges. Returns true the first time.
    pub(crate) fn quarantine(&mut self, slot: SegmentSlot) -> bool {
        match slot.is_pack() {
            true => self.packs.quarantine(slot),
            false => !std::mem::replace(&mut self.get_mut(slot).quarantined, true),
        }
    }

    pub(crate) fn request_scan(&mut self) {
        self.needs_scan = true;
    }

    pub(crate) fn needs_scan(&self) -> bool {
        self.needs_scan || self.packs.has_consumed()
    }

    /// Starts freeing a consumed pack, or a consumed segment that ends before the checkpoint at
    /// `floor_seq`.
    pub(crate) fn free_next(&mut self, floor_seq: u64) -> Option<SegmentSlot> {
        if let Some(pack) = self.packs.pop_consumed() {
            return Some(pack);
        }
        let found = self.find(|segment| segment.is_consumed() && segment.last_seq < floor_seq);
        match found {
            Some(slot) => self.get_mut(slot).state = SegmentState::Freeing,
            None => self.needs_scan = false,
        }
        found
    }

    /// Returns whether sealing the active segment would free the space of its entries.
    pub(crate) fn is_active_consumed(&self) -> bool {
        let active = self.active.map(|slot| self.get(slot));
        active.is_some_and(|it| it.has_entries && it.live.entries == 0 && !it.quarantined)
    }

    /// Returns whether acks, or reclamation that is under way, can still free space.
    pub(crate) fn can_free_space(&self) -> bool {
        self.iter().any(|(_, segment)| match segment.state {
            SegmentState::Preparing | SegmentState::Ready => false,
            SegmentState::Active => {
                segment.live.entries > 0 || self.is_active_consumed() && self.next_spare().is_some()
            }
            _ => !segment.quarantined,
        })
    }

    /// Returns the last block of any consumed segment that has not been freed.
    pub(crate) fn last_consumed_seq(&self) -> Option<u64> {
        let consumed = self.iter().filter(|(_, segment)| segment.is_consumed());
        consumed.map(|(_, segment)| segment.last_seq).max()
    }

    /// Records that block `seq` has the segment's `freed` record.
    pub(crate) fn on_freed(&mut self, slot: SegmentSlot, seq: u64) {
        match slot.is_pack() {
            true => self.packs.on_freed(slot, seq),
            false => {
                self.get_mut(slot).state = SegmentState::Freed(seq);
                self.freed += 1;
            }
        }
    }

    /// Starts removing a segment whose `freed` record is synced.
    pub(super) fn reclaim_next(&mut self, synced_seq: u64) -> Option<SegmentSlot> {
        if self.freed == 0 {
            return None;
        }
        let slot =
            self.find(|it| matches!(it.state, SegmentState::Freed(seq) if seq <= synced_seq))?;
        self.freed -= 1;
        self.get_mut(slot).state = SegmentState::Removing;
        Some(slot)
    }

    pub(crate) fn usage(&self) -> Usage {
        let packs = self.packs.usage().1;
        let (mut files, mut held) = (packs, packs);
        for (_, it) in self.iter() {
            let is_unused = it.state == SegmentState::Active && !it.has_entries;
            files += it.own_bytes();
            held += it.own_bytes() * u64::from(it.live.entries > 0 || it.quarantined || is_unused);
        }
        Usage { files, held, packs }
    }

    pub(crate) fn fill_stats(&self, stats: &mut LogStats) {
        (stats.packs, stats.pack_bytes) = self.packs.usage();
        (stats.disk_bytes, stats.live_bytes) = (stats.pack_bytes, self.live_bytes);
        let extents = self.extent_memory;
        stats.index_bytes = extents.summaries + extents.pages + extents.pinned;
        for (_, segment) in self.iter() {
            stats.index_bytes += segment.index_bytes();
            stats.disk_bytes += segment.own_bytes();
            match segment.state {
                SegmentState::Preparing | SegmentState::Removing => {}
                SegmentState::Ready => stats.spares_ready += 1,
                _ => stats.segments_in_use += 1,
            }
            stats.segments_quarantined += u64::from(segment.quarantined);
        }
    }

    fn get(&self, slot: SegmentSlot) -> &Segment {
        &self.slab[slot.index()]
    }

    fn get_mut(&mut self, slot: SegmentSlot) -> &mut Segment {
        &mut self.slab[slot.index()]
    }

    fn iter(&self) -> impl Iterator<Item = (SegmentSlot, &Segment)> {
        self.slab
            .iter()
            .map(|(key, segment)| (SegmentSlot::segment(key), segment))
    }

    /// Changes the state of a segment that may be a spare before or afterwards.
    fn set_state(&mut self, slot: SegmentSlot, state: SegmentState) {
        let old = std::mem::replace(&mut self.get_mut(slot).state, state);
        self.ready += usize::from(state == SegmentState::Ready);
        self.ready -= usize::from(old == SegmentState::Ready);
    }

    fn in_state(&self, state: SegmentState) -> impl Iterator<Item = (SegmentSlot, &Segment)> {
        self.iter().filter(move |(_, it)| it.state == state)
    }

    fn find(&self, matches: impl Fn(&Segment) -> bool) -> Option<SegmentSlot> {
        Some(self.iter().find(|(_, segment)| matches(segment))?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_that_has_become_a_pack_takes_space_only_if_it_is_kept_for_its_damage() {
        let mut segments = Segments::default();
        let slot = segments.insert(SegmentId(7), 1 << 16, SegmentState::Sealed);
        segments.share(slot);
        assert_eq!(segments.usage().files, 0);
        segments.quarantine(slot);
        assert_eq!(segments.usage().held, 1 << 16);
    }

    #[test]
    fn a_segment_is_reclaimed_only_when_nothing_needs_it() {
        let mut segments = Segments::default();
        let slot = segments.insert(SegmentId(7), 1 << 16, SegmentState::Sealed);
        segments.extend(slot, 5, true);
        segments.acquire(slot, Live::new(2, 0));
        segments.on_synced(slot);
        assert_eq!(segments.free_next(6), None, "live entries");
        assert!(segments.begin_read(slot));
        segments.release(slot, Live::new(2, 0));
        assert_eq!(segments.free_next(6), None, "read in flight");
        segments.end_read(slot);
        assert_eq!(segments.free_next(5), None, "needed by the checkpoint");
        assert_eq!(segments.free_next(6), Some(slot));
        assert!(segments.live_ids().eq([7]));
        segments.on_freed(slot, 9);
        assert_eq!(segments.reclaim_next(8), None, "record not synced");
        assert_eq!(segments.reclaim_next(9), Some(slot));
        segments.remove(slot);
        let next = segments.prepare(1 << 16);
        assert_eq!(segments.id(next), SegmentId(8));
    }
}

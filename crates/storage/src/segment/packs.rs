//! The state of every pack that a log refers to.

use std::collections::VecDeque;

use pelton_ordered::CompactSort;
use slab::Slab;

use crate::format::pack::{PackRef, Summary};
use crate::op::SegmentId;
use crate::segment::slot::{Live, SegmentSlot};

/// Small packs are merged once there are this many.
const SMALL_PACKS_MAX: usize = 16;

/// The properties of a pack that never change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackFile {
    pub(crate) reference: PackRef,
    /// Length of the file.
    pub(crate) bytes: u64,
    /// The [`Live::bytes`] with which none of it counts as wasted.
    pub(crate) entry_bytes: u64,
}

impl PackFile {
    pub(crate) fn new<'a>(
        reference: PackRef,
        bytes: u64,
        is_in_place: bool,
        summaries: impl Iterator<Item = &'a Summary>,
    ) -> PackFile {
        let entry_bytes = match is_in_place {
            // It has waste from the start, which a copy would not have.
            true => bytes,
            false => (summaries.map(|it| Live::new(it.entries(), it.bytes).bytes)).sum(),
        };
        PackFile {
            reference,
            bytes,
            entry_bytes,
        }
    }
}

#[derive(Debug)]
struct Pack {
    file: PackFile,
    live: Live,
    /// Reads and collections that use it.
    refs: u32,
    /// Checkpoints list it: the file exists, and no block has its `freed` record.
    is_listed: bool,
    /// Cannot be read, or has a damaged index page, so merging it would drop entries that repair can still find.
    quarantined: bool,
}

impl Pack {
    /// Returns the part of the file that is live.
    fn used_bytes(&self) -> u64 {
        let share = u128::from(self.file.bytes) * u128::from(self.live.bytes);
        let used = share / u128::from(self.file.entry_bytes.max(1));
        self.file.bytes.min(used as u64)
    }
}

/// All packs of a log.
///
/// A pack starts with one reference. Once it has neither references nor live entries it is *consumed*,
/// which is final. It is unlinked when its `freed` record is synced.
#[derive(Debug, Default)]
pub(crate) struct Packs {
    slab: Slab<Pack>,
    last_id: Option<SegmentId>,
    consumed: Vec<SegmentSlot>,
    /// Packs with the block that has their `freed` record, in order.
    freed: VecDeque<(u64, SegmentSlot)>,
    bytes: u64,
    /// Entries were released since the last [`Packs::take_changed`].
    changed: bool,
}

impl Packs {
    /// Returns an id above all others; see [`SegmentId::is_own_pack`].
    pub(crate) fn new_id(&mut self, is_own: bool) -> SegmentId {
        let next = SegmentId::pack(self.last_id.map_or(0, |id| id.0).wrapping_add(1));
        let id = SegmentId::pack(next.0.wrapping_add((next.is_own_pack() != is_own).into()));
        *self.last_id.insert(id)
    }

    /// Ensures that new packs get ids above `id`.
    pub(crate) fn reserve_id(&mut self, id: SegmentId) {
        self.last_id = self.last_id.max(Some(id));
    }

    /// Adds a referenced pack that is not listed yet.
    pub(crate) fn insert(&mut self, file: PackFile) -> SegmentSlot {
        self.reserve_id(file.reference.id);
        self.bytes += file.bytes;
        SegmentSlot::pack(self.slab.insert(Pack {
            file,
            live: Live::default(),
            refs: 1,
            is_listed: false,
            quarantined: false,
        }))
    }

    /// Records that the file exists, and returns its reference for the log.
    pub(crate) fn list(&mut self, slot: SegmentSlot) -> PackRef {
        self.slab[slot.index()].is_listed = true;
        self.file(slot).reference
    }

    pub(crate) fn listed(&self) -> impl Iterator<Item = PackRef> {
        let packs = self.slab.iter().filter(|(_, pack)| pack.is_listed);
        packs.map(|(_, pack)| pack.file.reference)
    }

    pub(crate) fn file(&self, slot: SegmentSlot) -> &PackFile {
        &self.slab[slot.index()].file
    }

    /// Returns the number of packs and their total size.
    pub(super) fn usage(&self) -> (u64, u64) {
        (self.slab.len() as u64, self.bytes)
    }

    pub(super) fn acquire(&mut self, slot: SegmentSlot, live: Live) {
        self.slab[slot.index()].live += live;
    }

    pub(super) fn release(&mut self, slot: SegmentSlot, live: Live) {
        self.slab[slot.index()].live -= live;
        self.changed = true;
        self.check_consumed(slot);
    }

    pub(super) fn add_ref(&mut self, slot: SegmentSlot) {
        self.slab[slot.index()].refs += 1;
    }

    pub(super) fn remove_ref(&mut self, slot: SegmentSlot) {
        self.slab[slot.index()].refs -= 1;
        self.check_consumed(slot);
    }

    fn check_consumed(&mut self, slot: SegmentSlot) {
        let pack = &self.slab[slot.index()];
        if pack.refs == 0 && pack.live.entries == 0 {
            self.consumed.push(slot);
        }
    }

    /// Returns true the first time.
    pub(super) fn quarantine(&mut self, slot: SegmentSlot) -> bool {
        !std::mem::replace(&mut self.slab[slot.index()].quarantined, true)
    }

    pub(crate) fn is_quarantined(&self, slot: SegmentSlot) -> bool {
        slot.is_pack() && self.slab[slot.index()].quarantined
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn has_consumed(&self) -> bool {
        !self.consumed.is_empty()
    }

    pub(super) fn pop_consumed(&mut self) -> Option<SegmentSlot> {
        self.consumed.pop()
    }

    pub(super) fn on_freed(&mut self, slot: SegmentSlot, seq: u64) {
        self.slab[slot.index()].is_listed = false;
        self.freed.push_back((seq, slot));
    }

    /// Removes a pack whose `freed` record is synced. The caller unlinks it.
    pub(super) fn reclaim_next(&mut self, synced_seq: u64) -> Option<SegmentId> {
        let (_, slot) = self.freed.pop_front_if(|(seq, _)| *seq <= synced_seq)?;
        let file = self.slab.remove(slot.index()).file;
        self.bytes -= file.bytes;
        Some(file.reference.id)
    }

    /// Selects the packs to merge into one of up to `pack_bytes`.
    ///
    /// Sparse packs are merged once all packs together waste a third of their live size plus
    /// `slack_bytes`, so one that is being drained in order is left alone. Small ones are merged
    /// when there are many.
    /// Several packs have at most `entries_max` live entries together. A single one may use up to
    /// `lone_bytes`, and is then copied in several rounds.
    pub(crate) fn to_merge(
        &self,
        (pack_bytes, lone_bytes): (u64, u64),
        entries_max: u64,
        slack_bytes: u64,
    ) -> Vec<SegmentSlot> {
        let is_usable = |pack: &Pack| pack.is_listed && !pack.quarantined && pack.live.entries > 0;
        let mut packs = Vec::from_iter(self.slab.iter().filter(|(_, pack)| is_usable(pack)));
        let used: u64 = packs.iter().map(|(_, pack)| pack.used_bytes()).sum();
        let bytes: u64 = packs.iter().map(|(_, pack)| pack.file.bytes).sum();
        let percent_used = |pack: &Pack| pack.used_bytes() * 100 / pack.file.bytes.max(1);
        if bytes - used > used / 3 + slack_bytes {
            packs.retain(|(_, pack)| percent_used(pack) <= 75 && pack.used_bytes() <= lone_bytes);
            packs.compact_sort_by_key(|(_, pack)| percent_used(pack));
        } else {
            packs.retain(|(_, pack)| {
                pack.file.bytes <= pack_bytes / 8 && pack.live.entries <= entries_max / 8
            });
            if packs.len() < SMALL_PACKS_MAX {
                return Vec::new();
            }
            packs.compact_sort_by_key(|(_, pack)| pack.file.bytes);
        }
        let (mut total, mut entries) = (0, 0);
        let fitting = packs.iter().take_while(|(_, pack)| {
            total += pack.used_bytes();
            entries += pack.live.entries;
            total <= pack_bytes.max(pack.used_bytes())
                && entries <= entries_max.max(pack.live.entries)
        });
        fitting
            .map(|&(index, _)| SegmentSlot::pack(index))
            .collect()
    }
}

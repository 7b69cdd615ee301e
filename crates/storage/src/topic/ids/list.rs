//! Ids in the order of their positions, in 16 bytes each.
//!
//! They lie in chunks, so no change copies more than one of those.

use std::collections::VecDeque;

use crate::entry::IdHash;
use crate::format::ids::{IdBase, PackedId, SentId};
use crate::position::Position;
use crate::topic::ids::clock_step::ClockStep;

const CHUNK_IDS: u64 = 128;

#[derive(Clone, Debug, Default)]
struct Chunk {
    ids: Vec<PackedId>,
    /// The last 32 bits of the first hashes. See [`IdList::is_whole`].
    rests: Vec<u32>,
}

impl Chunk {
    #[inline]
    fn bytes(&self) -> usize {
        self.ids.capacity() * size_of::<PackedId>() + self.rests.capacity() * size_of::<u32>()
    }
}

/// A queue of ids, which are numbered consecutively.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdList {
    /// Each begins at a multiple of [`CHUNK_IDS`].
    chunks: VecDeque<Chunk>,
    /// What the ids are packed against, each with the number from which it applies.
    bases: VecDeque<(u64, IdBase)>,
    first: u64,
    end: u64,
    /// The memory of all chunks but the last.
    full_bytes: usize,
    /// Whether it keeps all 128 bits of each hash. Release 0.7.0 compares them all, and can take over the log
    /// of a cluster that is being upgraded.
    pub(super) is_whole: bool,
}

impl IdList {
    pub(super) fn new(is_whole: bool) -> IdList {
        IdList {
            is_whole,
            ..IdList::default()
        }
    }

    /// Returns the number of the oldest id.
    #[inline]
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    #[inline]
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    #[inline]
    pub(super) fn len(&self) -> u64 {
        self.end - self.first
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.full_bytes
            + self.chunks.back().map_or(0, Chunk::bytes)
            + self.chunks.capacity() * size_of::<Chunk>()
            + self.bases.capacity() * size_of::<(u64, IdBase)>()
    }

    #[inline(always)]
    fn place(&self, number: u64) -> (usize, usize) {
        let chunk = number / CHUNK_IDS - self.first / CHUNK_IDS;
        (chunk as usize, (number % CHUNK_IDS) as usize)
    }

    #[inline(always)]
    pub(super) fn packed(&self, number: u64) -> PackedId {
        let (chunk, at) = self.place(number);
        self.chunks[chunk].ids[at]
    }

    fn packed_mut(&mut self, number: u64) -> &mut PackedId {
        let (chunk, at) = self.place(number);
        &mut self.chunks[chunk].ids[at]
    }

    #[inline]
    pub(super) fn get(&self, number: u64) -> SentId {
        let base = self.bases[self.bases.partition_point(|it| it.0 <= number) - 1].1;
        let (chunk, at) = self.place(number);
        let chunk = &self.chunks[chunk];
        let mut sent = base.unpack(chunk.ids[at]);
        let IdHash([_, high]) = &mut sent.id;
        *high |= chunk.rests.get(at).map_or(0, |&it| u64::from(it) << 32);
        sent
    }

    #[inline(always)]
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        let (_, base) = self.bases.front()?;
        Some(base.unpack(self.packed(self.first)).publish_ms)
    }

    pub(super) fn is_after_newest(&self, position: Position) -> bool {
        let newest = |it: &(u64, IdBase)| it.1.unpack(self.packed(self.end - 1)).position;
        self.bases.back().is_none_or(|it| newest(it) < position)
    }

    /// Packs the id with the highest number so far, against a new base if necessary.
    #[inline(always)]
    fn pack(&mut self, number: u64, sent: SentId) -> PackedId {
        let packed = self.bases.back().and_then(|it| it.1.pack(sent));
        packed.unwrap_or_else(|| {
            let (base, packed) = IdBase::starting_with(sent);
            self.bases.push_back((number, base));
            packed
        })
    }

    /// Adds the newest id, and returns its number.
    #[inline(always)]
    pub(super) fn push(&mut self, sent: SentId) -> u64 {
        debug_assert!(self.is_after_newest(sent.position));
        let number = self.end;
        if number.is_multiple_of(CHUNK_IDS) {
            self.add_chunk();
        }
        let packed = self.pack(number, sent);
        let chunk = self.chunks.back_mut().expect("it was added");
        chunk.ids.push(packed);
        if self.is_whole {
            chunk.rests.push((sent.id.0[1] >> 32) as u32);
        }
        self.end += 1;
        number
    }

    #[cold]
    fn add_chunk(&mut self) {
        let mut chunk = Chunk::default();
        if let Some(last) = self.chunks.back() {
            self.full_bytes += last.bytes();
            chunk.ids.reserve_exact(CHUNK_IDS as usize);
        }
        self.chunks.push_back(chunk);
    }

    /// Removes the oldest id.
    #[inline(always)]
    pub(super) fn pop(&mut self) {
        self.first += 1;
        if self.bases.get(1).is_some_and(|it| it.0 == self.first) {
            self.bases.pop_front();
        }
        if self.first == self.end || self.first.is_multiple_of(CHUNK_IDS) {
            self.remove_chunk();
        }
    }

    #[cold]
    fn remove_chunk(&mut self) {
        if self.first == self.end {
            let end = self.end.next_multiple_of(CHUNK_IDS);
            *self = IdList::new(self.is_whole);
            (self.first, self.end) = (end, end);
        } else if let Some(chunk) = self.chunks.pop_front() {
            self.full_bytes -= chunk.bytes();
            shrink_if_sparse(&mut self.chunks);
            shrink_if_sparse(&mut self.bases);
        }
    }

    /// Notes that an id has been sent again.
    pub(super) fn set_replaced(&mut self, number: u64) {
        self.packed_mut(number).set_replaced();
    }

    /// Moves the times of the ids to the new clock. Only those that were sent around the step are examined.
    pub(super) fn follow(&mut self, step: ClockStep) {
        let mut recent = self.end;
        while recent > self.first
            && step
                .time_if_recent(self.get(recent - 1).publish_ms)
                .is_some()
        {
            recent -= 1;
        }
        let old = std::mem::take(&mut self.bases);
        let shift_ms = if step.is_settled { 0 } else { step.ms };
        let kept = old.iter().filter(|it| it.0.max(self.first) < recent);
        self.bases = kept.map(|it| (it.0, it.1.shifted(shift_ms))).collect();
        for number in recent..self.end {
            let before = self.packed(number);
            let mut sent = old[old.partition_point(|it| it.0 <= number) - 1]
                .1
                .unpack(before);
            sent.publish_ms = step.time_if_recent(sent.publish_ms).expect("it is recent");
            *self.packed_mut(number) = self.pack(number, sent);
            if before.is_replaced() {
                self.set_replaced(number);
            }
        }
    }

    /// Returns the ids from a position on that have not been sent again, oldest first.
    pub(crate) fn iter_from(&self, from: Position) -> impl Iterator<Item = SentId> {
        let (mut low, mut high) = (self.first, self.end);
        while low < high {
            match low.midpoint(high) {
                middle if self.get(middle).position < from => low = middle + 1,
                middle => high = middle,
            }
        }
        let latest = (low..self.end).filter(|&it| !self.packed(it).is_replaced());
        latest.map(|it| self.get(it))
    }

    /// Returns the ids, oldest first, and frees their memory on the way.
    pub(super) fn drain(mut self) -> impl Iterator<Item = SentId> {
        std::iter::from_fn(move || {
            let oldest = (self.len() > 0).then(|| self.get(self.first))?;
            self.pop();
            Some(oldest)
        })
    }
}

impl FromIterator<SentId> for IdList {
    fn from_iter<T: IntoIterator<Item = SentId>>(ids: T) -> IdList {
        let mut list = IdList::new(true);
        ids.into_iter().for_each(|it| _ = list.push(it));
        list
    }
}

fn shrink_if_sparse<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > 4 * queue.len().max(2) {
        queue.shrink_to(2 * queue.len());
    }
}

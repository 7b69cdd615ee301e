//! The location, size and hints of consecutive entries, and their sums.

use std::collections::VecDeque;
use std::ops::Range;

use crate::entry::Hints;
use crate::format::entry::{ENTRY_HEADER_BYTES, times_bytes};
use crate::format::places::GroupEntry;
use crate::format::run::{PAYLOAD_LIMIT, Shape};
use crate::segment::slot::Live;
use crate::segment::table::{SegmentSlot, Segments};

/// Where an entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// [`SegmentSlot::PENDING`] until the entry is in a block.
    pub(crate) segment: SegmentSlot,
    /// Byte offset of its stored header in the segment.
    pub(crate) offset: u32,
    /// Length of its properties and body.
    pub(crate) bytes: u32,
    pub(crate) messages: u32,
    pub(crate) shape: Shape,
}

impl Location {
    /// Creates the location of an entry with the full header.
    #[inline]
    pub(crate) fn new(segment: SegmentSlot, offset: u32, bytes: u32, messages: u32) -> Location {
        Location {
            segment,
            offset,
            bytes,
            messages,
            shape: Shape::FULL,
        }
    }

    #[inline]
    pub(crate) fn of(segment: SegmentSlot, entry: &GroupEntry) -> Location {
        Location {
            shape: entry.shape,
            ..Location::new(segment, entry.offset, entry.bytes, entry.messages)
        }
    }

    /// Returns the offset from which the entry has to be read: that of its leader, if it has one.
    #[inline]
    pub(crate) fn start(&self) -> u32 {
        self.offset - self.shape.lead()
    }
}

/// The index record of an entry, 24 bytes in size.
#[derive(Clone, Copy, Debug)]
struct Record {
    segment: SegmentSlot,
    offset: u32,
    /// The length of its properties and body. A follower has [`IS_FOLLOWER`] and its shape above that.
    size: u32,
    messages: u32,
    key_hash: u32,
    /// Publish time in milliseconds relative to the chunk's base, or [`FAR`] if out of range.
    published: i32,
}

const IS_FOLLOWER: u32 = 1 << 31;
/// The publish time is in [`Dense::far`].
const FAR: i32 = i32::MIN;

impl Record {
    #[inline(always)]
    fn size_of(bytes: u32, shape: Shape) -> u32 {
        match shape.is_follower() {
            true => IS_FOLLOWER | (u32::from(shape.0) * PAYLOAD_LIMIT as u32) | bytes,
            false => bytes,
        }
    }

    #[inline(always)]
    fn location(&self) -> Location {
        let limit = PAYLOAD_LIMIT as u32;
        let (bytes, shape) = match self.size & IS_FOLLOWER {
            0 => (self.size, Shape::FULL),
            _ => (self.size % limit, Shape((self.size / limit) as u16)),
        };
        Location {
            shape,
            ..Location::new(self.segment, self.offset, bytes, self.messages)
        }
    }
}

/// The messages and payload bytes of a range of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Totals {
    #[inline]
    pub(crate) fn count(&mut self, messages: u32, bytes: u32) {
        self.messages = self.messages.wrapping_add(messages.into());
        self.bytes = self.bytes.wrapping_add(bytes.into());
    }
}

impl std::ops::Add for Totals {
    type Output = Totals;

    fn add(self, more: Totals) -> Totals {
        Totals {
            messages: self.messages + more.messages,
            bytes: self.bytes + more.bytes,
        }
    }
}

impl std::ops::Sub for Totals {
    type Output = Totals;

    fn sub(self, less: Totals) -> Totals {
        Totals {
            messages: self.messages - less.messages,
            bytes: self.bytes - less.bytes,
        }
    }
}

/// A summary of `CHUNK` consecutive ordinals.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    /// Totals of all entries before it, trimmed ones too.
    before: Totals,
    base_ms: u64,
    /// The latest publish time.
    max_ms: u64,
}

/// Ordinals per chunk, which bounds the scan of a sum or search.
const CHUNK: u64 = 256;

/// An entry's delivery time and deadline.
#[derive(Clone, Copy, Debug)]
struct Timed {
    ordinal: u64,
    deliver_at_ms: u64,
    deadline_ms: u64,
}

/// The locations of consecutive ordinals from `first` on. Each is covered by a chunk.
#[derive(Debug, Default)]
pub(crate) struct Dense {
    locations: VecDeque<Record>,
    first: u64,
    /// Chunk `i` covers the ordinals from `CHUNK * (first_chunk + i)` on.
    chunks: VecDeque<Chunk>,
    first_chunk: u64,
    /// Totals of all entries, including trimmed ones.
    totals: Totals,
    /// Entries with times, in order; 24 bytes for each, none for others.
    timed: VecDeque<Timed>,
    /// Ordinals and publish times that are weeks away from their neighbours'.
    far: VecDeque<(u64, u64)>,
}

impl Dense {
    /// Creates an empty index that starts at ordinal `first`.
    pub(crate) fn starting_at(first: u64) -> Dense {
        Dense {
            first,
            first_chunk: first / CHUNK,
            ..Dense::default()
        }
    }

    /// Creates an empty index for exactly `entries`, from ordinal 0 on.
    pub(super) fn with_capacity(entries: u64) -> Dense {
        Dense {
            locations: VecDeque::with_capacity(entries as usize),
            chunks: VecDeque::with_capacity(entries.div_ceil(CHUNK) as usize),
            ..Dense::default()
        }
    }

    /// Reserves a [`Timed`] record for each entry of the capacity.
    pub(super) fn reserve_times(&mut self) {
        self.timed.reserve_exact(self.locations.capacity());
    }

    /// Frees the room for times that no entry has used.
    pub(super) fn fit_times(&mut self) {
        self.timed.shrink_to_fit();
    }

    #[inline]
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the entries among `ordinals` with their hints.
    pub(crate) fn entries(&self, ordinals: Range<u64>) -> impl Iterator<Item = (Location, Hints)> {
        ordinals.filter_map(|ordinal| Some((self.get(ordinal)?, self.hints(ordinal)?)))
    }

    /// Frees the capacity that an earlier backlog left behind.
    pub(super) fn shrink(&mut self) {
        // A short list is kept, so that light traffic never allocates.
        if self.locations.len().max(16) < self.locations.capacity() / 4 {
            self.locations.shrink_to(self.locations.len() * 2);
            self.chunks.shrink_to(self.chunks.len() * 2);
            self.timed.shrink_to(self.timed.len() * 2);
        }
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, location: Location, hints: &Hints) {
        let ordinal = self.end();
        if ordinal.is_multiple_of(CHUNK) || self.chunks.is_empty() {
            self.open_chunk(hints.publish_ms);
        }
        let chunk = self.chunks.back_mut().expect("a chunk is open");
        chunk.max_ms = chunk.max_ms.max(hints.publish_ms);
        let base_ms = chunk.base_ms;
        let published = match hints.publish_ms.checked_sub(base_ms) {
            Some(after) => i32::try_from(after).unwrap_or(FAR),
            None => i32::try_from(base_ms - hints.publish_ms).map_or(FAR, |before| -before),
        };
        self.locations.push_back(Record {
            segment: location.segment,
            offset: location.offset,
            size: Record::size_of(location.bytes, location.shape),
            messages: location.messages,
            key_hash: hints.key_hash,
            published,
        });
        self.totals.count(location.messages, location.bytes);
        if published == FAR || hints.is_timed() {
            self.push_times(ordinal, published == FAR, hints);
        }
    }

    /// Records the times that do not fit in a [`Record`].
    #[inline(never)]
    fn push_times(&mut self, ordinal: u64, is_far: bool, hints: &Hints) {
        if is_far {
            self.far.push_back((ordinal, hints.publish_ms));
        }
        if hints.is_timed() {
            self.timed.push_back(Timed {
                ordinal,
                deliver_at_ms: hints.deliver_at_ms,
                deadline_ms: hints.deadline_ms,
            });
        }
    }

    #[cold]
    fn open_chunk(&mut self, base_ms: u64) {
        reserve_chunk(&mut self.locations);
        reserve_chunk(&mut self.timed);
        if self.chunks.is_empty() {
            self.first_chunk = self.end() / CHUNK;
        }
        self.chunks.push_back(Chunk {
            before: self.totals,
            base_ms,
            max_ms: base_ms,
        });
    }

    #[inline]
    pub(crate) fn end(&self) -> u64 {
        self.first + self.locations.len() as u64
    }

    #[inline]
    pub(crate) fn get(&self, ordinal: u64) -> Option<Location> {
        self.record(ordinal).map(Record::location)
    }

    #[inline]
    fn record(&self, ordinal: u64) -> Option<&Record> {
        self.locations
            .get(usize::try_from(ordinal.checked_sub(self.first)?).ok()?)
    }

    /// Returns the offset at which a stored entry ends.
    #[inline]
    pub(crate) fn stored_end(&self, ordinal: u64, location: &Location) -> u64 {
        let header = location.shape.header_bytes(self.times(ordinal).is_some());
        u64::from(location.offset) + header as u64 + u64::from(location.bytes)
    }

    /// Returns the bytes that entries take in a block with their full headers.
    pub(crate) fn stored_bytes(&self, ordinals: Range<u64>) -> usize {
        let payloads = self.totals_from(ordinals.start) - self.totals_from(ordinals.end);
        let headers = (ordinals.end - ordinals.start) as usize * ENTRY_HEADER_BYTES;
        payloads.bytes as usize + headers + self.count_timed(ordinals) as usize * times_bytes(true)
    }

    /// Returns an entry's hints. Logarithmic in the number of timed entries.
    #[inline]
    pub(crate) fn hints(&self, ordinal: u64) -> Option<Hints> {
        let times = self.times(ordinal);
        Some(Hints {
            key_hash: self.record(ordinal)?.key_hash,
            publish_ms: self.publish_ms(ordinal)?,
            deliver_at_ms: times.map_or(0, |times| times.deliver_at_ms),
            deadline_ms: times.map_or(0, |times| times.deadline_ms),
        })
    }

    /// Returns the ordinals of the timed entries, in order.
    pub(crate) fn timed(&self) -> impl Iterator<Item = u64> {
        self.timed.iter().map(|timed| timed.ordinal)
    }

    #[inline]
    pub(crate) fn count_timed(&self, ordinals: Range<u64>) -> u64 {
        if self.timed.is_empty() {
            return 0;
        }
        let before = |ordinal| self.timed.partition_point(|it| it.ordinal < ordinal) as u64;
        before(ordinals.end) - before(ordinals.start)
    }

    #[inline]
    fn times(&self, ordinal: u64) -> Option<&Timed> {
        // No search is needed if all entries are timed.
        let offset = ordinal.checked_sub(self.timed.front()?.ordinal)?;
        if let Some(timed) = self
            .timed
            .get(offset as usize)
            .filter(|it| it.ordinal == ordinal)
        {
            return Some(timed);
        }
        let at = self
            .timed
            .binary_search_by_key(&ordinal, |timed| timed.ordinal);
        self.timed.get(at.ok()?)
    }

    #[inline]
    pub(super) fn publish_ms(&self, ordinal: u64) -> Option<u64> {
        let published = self.record(ordinal)?.published;
        if published == FAR {
            let at = self.far.binary_search_by_key(&ordinal, |&(far, _)| far);
            return Some(self.far.get(at.ok()?)?.1);
        }
        let chunk = self
            .chunks
            .get((ordinal / CHUNK - self.first_chunk) as usize)?;
        Some(chunk.base_ms.wrapping_add_signed(i64::from(published)))
    }

    pub(crate) fn place(
        &mut self,
        ordinal: u64,
        segment: SegmentSlot,
        (offset, shape): (u32, Shape),
    ) {
        let at = usize::try_from(ordinal - self.first).expect("an index fits memory");
        let record = &mut self.locations[at];
        (record.segment, record.offset) = (segment, offset);
        record.size = Record::size_of(record.size, shape);
    }

    /// Removes the locations below `before`, passing each to `removed`.
    fn trim(&mut self, before: u64, mut removed: impl FnMut(&Location)) {
        while self.first < before
            && let Some(record) = self.locations.pop_front()
        {
            removed(&record.location());
            self.first = self.first.wrapping_add(1);
        }
        while self.first_chunk < self.first / CHUNK && self.chunks.pop_front().is_some() {
            self.first_chunk += 1;
        }
        drop_below(&mut self.timed, |timed| timed.ordinal < self.first);
        drop_below(&mut self.far, |&(ordinal, _)| ordinal < self.first);
    }

    /// Removes the entries below `before` and releases them from their segments.
    pub(crate) fn release(&mut self, before: u64, segments: &mut Segments) {
        let (mut segment, mut count, mut bytes) = (SegmentSlot::PENDING, 0_u64, 0_u64);
        self.trim(before, |location| {
            if location.segment != segment {
                segments.release(segment, Live::new(count, bytes));
                (segment, count, bytes) = (location.segment, 0, 0);
            }
            count = count.wrapping_add(1);
            bytes = bytes.wrapping_add(location.bytes.into());
        });
        segments.release(segment, Live::new(count, bytes));
    }

    /// Sums the entries from `ordinal` on. Scans at most one chunk.
    pub(crate) fn totals_from(&self, ordinal: u64) -> Totals {
        let ordinal = ordinal.max(self.first);
        if ordinal >= self.end() {
            return Totals::default();
        }
        let next = ordinal / CHUNK + 1;
        let (end, mut totals) = match self.chunks.get((next - self.first_chunk) as usize) {
            Some(chunk) => (next * CHUNK, self.totals - chunk.before),
            None => (self.end(), Totals::default()),
        };
        for location in (ordinal..end).filter_map(|ordinal| self.get(ordinal)) {
            totals.count(location.messages, location.bytes);
        }
        totals
    }

    /// Returns the first ordinal from `from` on that was published at or after `since_ms`, or the
    /// end. Checks each chunk's maximum and scans at most two chunks.
    pub(crate) fn first_published_since(&self, from: u64, since_ms: u64) -> u64 {
        for (number, chunk) in (self.first_chunk..).zip(&self.chunks) {
            if chunk.max_ms < since_ms {
                continue;
            }
            // The first chunk's latest entry may have been trimmed.
            let first = (number * CHUNK).max(self.first).max(from);
            let found = (first..self.end().min((number + 1) * CHUNK))
                .find(|&ordinal| self.publish_ms(ordinal).is_some_and(|ms| ms >= since_ms));
            if let Some(found) = found {
                return found;
            }
        }
        self.end()
    }

    /// Returns the capacity that no record uses.
    pub(crate) fn spare_bytes(&self) -> usize {
        (self.locations.capacity() - self.locations.len()) * size_of::<Record>()
    }

    /// Returns the memory used by the records.
    pub(crate) fn state_bytes(&self) -> usize {
        self.locations.len() * size_of::<Record>()
            + self.chunks.len() * size_of::<Chunk>()
            + self.timed.len() * size_of::<Timed>()
            + self.far.len() * size_of::<(u64, u64)>()
    }
}

/// Grows a large list by a quarter when it is full. A ring touches all of its capacity in time, so
/// doubling would take up to twice the memory that is counted.
fn reserve_chunk<T>(list: &mut VecDeque<T>) {
    if list.len() >= 1 << 15 && list.capacity() - list.len() < CHUNK as usize {
        list.reserve_exact(list.len() / 4);
    }
}

/// Removes a prefix, and frees the allocation if the list becomes empty.
fn drop_below<T>(list: &mut VecDeque<T>, is_below: impl Fn(&T) -> bool) {
    if list.is_empty() {
        return;
    }
    while list.front().is_some_and(&is_below) {
        list.pop_front();
    }
    if list.is_empty() {
        *list = VecDeque::new();
    }
}

const _: () = assert!(
    size_of::<Record>() == 24 && size_of::<Chunk>() == 32 && size_of::<Timed>() == 24,
    "update the documented sizes"
);

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;

    fn times() -> impl Strategy<Value = u64> {
        prop_oneof![
            6 => 1_700_000_000_000..1_700_000_000_050u64,
            1 => Just(0),
            1 => Just(u64::MAX),
            1 => any::<u64>(),
        ]
    }

    proptest! {
        #[test]
        fn hints_sums_and_searches_agree_with_a_plain_list(
            entries in prop::collection::vec(
                (times(), any::<u32>(), 0..5_000u32, prop_oneof![4 => Just(0), 1 => any::<u64>()]),
                1..900,
            ),
            trims in prop::collection::vec((0..900u64, 0..900u64), 0..6),
            queries in prop::collection::vec((0..1_000u64, times()), 1..20),
        ) {
            let mut index = Dense::default();
            let mut first = 0;
            for (ordinal, &(publish_ms, key_hash, bytes, deadline_ms)) in (0..).zip(&entries) {
                let hints = Hints { key_hash, publish_ms, deadline_ms, deliver_at_ms: deadline_ms / 2 };
                index.push(Location::new(SegmentSlot::FIRST, 2, bytes, bytes % 7), &hints);
                for &(_, before) in trims.iter().filter(|trim| trim.0 == ordinal) {
                    let mut removed = 0;
                    index.trim(before, |_| removed += 1);
                    let to = before.min(ordinal + 1).max(first);
                    prop_assert_eq!(removed, to - first);
                    first = to;
                }
            }
            let live = || (0..).zip(&entries).skip(first as usize);
            for (ordinal, since_ms) in queries {
                let hints = index.hints(ordinal);
                let expected = live().find(|entry| entry.0 == ordinal).map(|(_, entry)| *entry);
                prop_assert_eq!(
                    hints.map(|h| (h.publish_ms, h.key_hash, h.deliver_at_ms, h.deadline_ms)),
                    expected.map(|e| (e.0, e.1, e.3 / 2, e.3))
                );
                let totals = index.totals_from(ordinal);
                let from = || live().filter(|entry| entry.0 >= ordinal).map(|(_, entry)| entry.2);
                prop_assert_eq!(totals.bytes, from().map(u64::from).sum::<u64>());
                prop_assert_eq!(totals.messages, from().map(|bytes| u64::from(bytes % 7)).sum::<u64>());
                let found = live().find(|(_, entry)| entry.0 >= since_ms);
                let expected = found.map_or(entries.len() as u64, |(ordinal, _)| ordinal);
                prop_assert_eq!(index.first_published_since(0, since_ms), expected);
            }
        }
    }

    #[test]
    fn a_large_index_is_compact_and_searchable_by_time() {
        const N: u64 = 4_000_000;
        let mut index = Dense::default();
        for ordinal in 0..N {
            // Increasing, but out of order by up to 10 s.
            let publish_ms = 1_700_000_000_000 + ordinal + ordinal * 7919 % 10_000;
            let hints = Hints {
                publish_ms,
                key_hash: ordinal as u32,
                ..Hints::default()
            };
            index.push(Location::new(SegmentSlot::FIRST, 0, 100, 1), &hints);
        }
        let per_entry = index.state_bytes() as f64 / N as f64;
        let found = index.first_published_since(0, 1_700_000_000_000 + N - 1);
        let totals = index.totals_from(N / 2 + 1);
        assert!(found > N - 10_100 && found < N);
        assert_eq!(totals.messages, N / 2 - 1);
        assert!(per_entry < 24.2);
        index.trim(N, |_| ());
        assert_eq!(index.state_bytes(), 0);
    }
}

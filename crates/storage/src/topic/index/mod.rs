//! The index of a durable topic.
//!
//! The newest entries are in the *index tail*, which has a record for each in memory. Older ones
//! are in *extents*, whose records are read from a pack on demand. Ordinals before the tail that no
//! extent holds are *holes*: entries that were removed because every subscription had acked them.

pub(crate) mod dense;
pub(crate) mod extent;

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

use pelton_ordered::OrderedSet;

pub(crate) use self::dense::{Location, Totals};

use self::dense::Dense;
use self::extent::Extent;
use crate::entry::Hints;
use crate::format::pack::{EXTENT_ENTRIES_MAX, Summary};
use crate::format::run::Shape;
use crate::segment::slot::SegmentSlot;
use crate::segment::table::Segments;
use crate::topic::ledgers::LedgerList;

/// An extent ends with the entry that takes its payloads to this size.
pub(crate) const EXTENT_BYTES: u64 = 4 << 20;

/// Extents are in order, do not overlap and precede the tail. Each counts as live in its file.
#[derive(Debug, Default)]
pub(crate) struct Index {
    extents: VecDeque<Extent>,
    tail: Dense,
    /// The extent of the last lookup, which is usually that of the next.
    recent: Cell<usize>,
    /// The number of extents that are still in a segment.
    unpacked: u32,
    /// The ends of the extents in packs that have their page.
    loaded: OrderedSet<u64>,
    /// The live entries in all extents.
    extent_entries: u64,
}

/// The record of an entry, as [`Index::live_in`] finds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Indexed<'a> {
    pub(crate) location: Location,
    records: &'a Dense,
    number: u64,
}

impl Indexed<'_> {
    /// Returns the offset at which the entry ends.
    #[inline]
    pub(crate) fn stored_end(&self) -> u64 {
        self.records.stored_end(self.number, &self.location)
    }

    #[inline]
    pub(crate) fn hints(&self) -> Option<Hints> {
        self.records.hints(self.number)
    }
}

/// Lookups. Those of a single entry return `None` for a hole and for a page that is not loaded.
impl Index {
    /// Creates an empty index whose tail starts at ordinal `first`.
    pub(crate) fn starting_at(first: u64) -> Index {
        Index {
            tail: Dense::starting_at(first),
            ..Index::default()
        }
    }

    #[inline]
    pub(crate) fn tail(&self) -> &Dense {
        &self.tail
    }

    #[inline]
    pub(crate) fn end(&self) -> u64 {
        self.tail.end()
    }

    #[inline]
    pub(crate) fn has_extents(&self) -> bool {
        !self.extents.is_empty()
    }

    pub(crate) fn has_unpacked(&self) -> bool {
        self.unpacked > 0
    }

    /// Returns the extents in packs that have their page and end after `ordinal`.
    pub(crate) fn loaded_from(&self, ordinal: u64) -> impl Iterator<Item = &Extent> {
        let ends = self.loaded.range(ordinal + 1..);
        ends.filter_map(|end| self.extent_from(end - 1))
    }

    /// Returns the number of holes, given the first live ordinal.
    pub(crate) fn count_holes(&self, first: u64) -> u64 {
        self.tail.first().saturating_sub(first) - self.extent_entries
    }

    /// Returns the index of the first extent that ends after `ordinal`.
    #[inline]
    fn find(&self, ordinal: u64) -> usize {
        let recent = self.extents.get(self.recent.get());
        if !recent.is_some_and(|it| it.ordinals().contains(&ordinal)) {
            let index = self.extents.partition_point(|it| it.end() <= ordinal);
            self.recent.set(index);
        }
        self.recent.get()
    }

    /// Returns the extents that end after `ordinal`.
    pub(crate) fn extents_from(&self, ordinal: u64) -> impl Iterator<Item = &Extent> {
        self.extents.range(self.find(ordinal)..)
    }

    pub(crate) fn extent_from(&self, ordinal: u64) -> Option<&Extent> {
        self.extents.get(self.find(ordinal))
    }

    /// Returns the extent whose page has to be loaded for a live entry.
    #[inline]
    pub(crate) fn unloaded(&self, ordinal: u64) -> Option<&Extent> {
        if ordinal >= self.tail.first() {
            return None;
        }
        let extent = self.extent_from(ordinal)?;
        (!extent.is_loaded() && extent.contains(ordinal)).then_some(extent)
    }

    /// Returns the records that hold an entry, and its number in them.
    #[inline]
    fn record(&self, ordinal: u64) -> Option<(&Dense, u64)> {
        match ordinal >= self.tail.first() {
            true => Some((&self.tail, ordinal)),
            false => self.extent_from(ordinal)?.record(ordinal),
        }
    }

    #[inline]
    pub(crate) fn get(&self, ordinal: u64) -> Option<Location> {
        if ordinal >= self.tail.first() {
            return self.tail.get(ordinal);
        }
        let extent = self.extent_from(ordinal)?;
        let (page, at) = extent.record(ordinal)?;
        let mut location = page.get(at)?;
        // A page can be shared with another log.
        location.segment = extent.file();
        Some(location)
    }

    /// Returns the messages and bytes of an entry. A pinned one needs no page.
    #[inline]
    pub(crate) fn size(&self, ordinal: u64) -> Option<(u32, u32)> {
        match ordinal >= self.tail.first() {
            true => self.tail.get(ordinal).map(|it| (it.messages, it.bytes)),
            false => self.extent_from(ordinal)?.size(ordinal),
        }
    }

    /// Returns the hints of an entry. A pinned one needs no page.
    pub(crate) fn hints(&self, ordinal: u64) -> Option<Hints> {
        match ordinal >= self.tail.first() {
            true => self.tail.hints(ordinal),
            false => self.extent_from(ordinal)?.hints(ordinal),
        }
    }

    /// Returns an entry's publish time. The first entry of an extent needs no page.
    pub(crate) fn publish_ms(&self, ordinal: u64) -> Option<u64> {
        match self.unloaded(ordinal) {
            Some(extent) => Some(extent.times().first_ms),
            None => Some(self.hints(ordinal)?.publish_ms),
        }
    }

    /// Returns the offset at which the entry that [`Index::get`] found at `location` ends.
    pub(crate) fn stored_end(&self, ordinal: u64, location: &Location) -> u64 {
        let (records, at) = self.record(ordinal).expect("the entry was found");
        records.stored_end(at, location)
    }

    /// Returns the ordinals from `ordinal` or the next live one, up to the next hole or the end of
    /// their extent.
    pub(crate) fn run_from(&self, ordinal: u64) -> Range<u64> {
        let run = self
            .extent_from(ordinal)
            .and_then(|it| it.run_from(ordinal));
        let tail = ordinal.max(self.tail.first())..self.end().max(ordinal);
        run.map_or(tail, |(run, _)| run)
    }

    /// Returns the first ordinal from `ordinal` on that is not a hole.
    #[inline]
    pub(crate) fn next_live(&self, ordinal: u64) -> u64 {
        match ordinal >= self.tail.first() {
            true => ordinal,
            false => self.run_from(ordinal).start,
        }
    }

    /// Returns the ordinals of a range that are not holes, each with its record unless that is not loaded.
    /// It searches only once for each run.
    #[inline]
    pub(crate) fn live_in(
        &self,
        Range { start, end }: Range<u64>,
    ) -> impl Iterator<Item = (u64, Option<Indexed<'_>>)> {
        let (mut run, mut next, mut file) = (start..start, None, None);
        std::iter::from_fn(move || {
            if run.is_empty() {
                run = self.run_from(run.end);
                next = self.record(run.start);
                file = self.extent_from(run.start).map(Extent::file);
            }
            let ordinal = run.next().filter(|&it| it < end)?;
            let indexed = next.as_mut().and_then(|(records, number)| {
                let (records, number) = (*records, std::mem::replace(number, *number + 1));
                let mut location = records.get(number)?;
                location.segment = file.unwrap_or(location.segment);
                Some(Indexed {
                    location,
                    records,
                    number,
                })
            });
            Some((ordinal, indexed))
        })
    }

    /// Returns the last entry of an extent before `ordinal`.
    pub(crate) fn last_before(&self, ordinal: u64) -> Option<u64> {
        let extents = self.extents.partition_point(|it| it.first() < ordinal);
        let runs = self.extents.get(extents.checked_sub(1)?)?.runs();
        let last = runs.take_while(|run| run.start < ordinal).last()?;
        Some(last.end.min(ordinal) - 1)
    }

    /// Returns whether the first entry is in an extent, or in another segment than `active`.
    #[inline]
    pub(crate) fn starts_before(&self, active: Option<SegmentSlot>) -> bool {
        let first = || self.tail.get(self.tail.first());
        self.has_extents() || first().is_some_and(|it| Some(it.segment) != active)
    }

    /// Returns the holes from `from` on.
    pub(crate) fn holes(&self, mut from: u64) -> impl Iterator<Item = Range<u64>> {
        let runs = self.extents_from(from).flat_map(Extent::runs);
        let tail = self.tail.first()..u64::MAX;
        runs.chain([tail]).filter_map(move |run| {
            let hole = from..run.start;
            from = from.max(run.end);
            (!hole.is_empty()).then_some(hole)
        })
    }

    /// Sums the entries from `ordinal` on. This is an estimate if that is in the middle of an extent
    /// without its page.
    pub(crate) fn totals_from(&self, ordinal: u64) -> Totals {
        let tail = self.tail.totals_from(ordinal);
        match self.extent_from(ordinal).zip(self.extents.back()) {
            Some((it, last)) => it.totals_from(ordinal) + (last.through - it.through) + tail,
            None => tail,
        }
    }

    /// Returns the first ordinal published at or after `since_ms`, or the end. If the result's page
    /// is not loaded, it is only a lower bound.
    pub(crate) fn first_published_since(&self, since_ms: u64) -> u64 {
        let mut extents = self.extents.iter();
        let found = extents.find_map(|it| it.first_published_since(since_ms));
        found.unwrap_or_else(|| self.tail.first_published_since(0, since_ms))
    }
}

/// Changes.
impl Index {
    #[inline(always)]
    pub(crate) fn push(&mut self, location: Location, hints: &Hints) {
        self.tail.push(location, hints);
    }

    #[inline]
    pub(crate) fn place(&mut self, ordinal: u64, segment: SegmentSlot, place: (u32, Shape)) {
        self.tail.place(ordinal, segment, place);
    }

    /// Makes the tail, which must be empty, start no earlier than `ordinal`.
    pub(crate) fn skip_to(&mut self, ordinal: u64) {
        debug_assert!(self.tail.first() == self.end());
        self.tail = Dense::starting_at(ordinal.max(self.end()));
    }

    /// Adds an extent after all others. One in a pack must be without its page.
    pub(crate) fn append(&mut self, mut extent: Extent, segments: &mut Segments) {
        let before = self.extents.back().map(|it| it.through);
        extent.through = before.unwrap_or_default() + extent.totals();
        self.count(&extent, segments);
        self.extents.push_back(extent);
    }

    fn count(&mut self, extent: &Extent, segments: &mut Segments) {
        segments.acquire(extent.file(), extent.live());
        let (own, memory) = (extent.memory(), segments.extent_memory_mut());
        memory.summaries += own.summaries;
        memory.pages += own.pages;
        memory.pinned += own.pinned;
        self.extent_entries += u64::from(extent.entries());
        if !extent.file().is_pack() {
            self.unpacked += 1;
            segments.note_extent(extent.file());
        }
    }

    fn uncount(&mut self, extent: &Extent, segments: &mut Segments) {
        segments.release(extent.file(), extent.live());
        let (own, memory) = (extent.memory(), segments.extent_memory_mut());
        memory.summaries -= own.summaries;
        memory.pages -= own.pages;
        memory.pinned -= own.pinned;
        self.loaded.remove(&extent.end());
        self.extent_entries -= u64::from(extent.entries());
        self.unpacked -= u32::from(!extent.file().is_pack());
    }

    /// Replaces the extent at `index`. The new one is counted first, so that a file which both use
    /// never looks consumed.
    fn set(&mut self, index: usize, extent: Extent, segments: &mut Segments) {
        self.count(&extent, segments);
        let loaded = (extent.memory().pages > 0).then(|| extent.end());
        let old = std::mem::replace(&mut self.extents[index], extent);
        self.uncount(&old, segments);
        self.loaded.extend(loaded);
    }

    /// Applies `change` to the extent that holds `ordinal`.
    fn update<T>(
        &mut self,
        ordinal: u64,
        segments: &mut Segments,
        change: impl FnOnce(&mut Extent) -> T,
    ) -> T {
        let index = self.find(ordinal);
        let mut extent = self.extents[index].clone();
        let result = change(&mut extent);
        self.set(index, extent, segments);
        result
    }

    /// Moves the first entries of the tail into an extent. They must be stored.
    /// Returns their number.
    pub(crate) fn cut_tail(&mut self, ledgers: &LedgerList, segments: &mut Segments) -> u64 {
        let first = self.tail.first();
        let span = ledgers.split(first, self.end()).next();
        let (Some((_, _, count)), Some(Location { segment, .. })) = (span, self.tail.get(first))
        else {
            return 0;
        };
        let (mut end, mut bytes) = (first, 0);
        while end < first + count.min(EXTENT_ENTRIES_MAX.into())
            && bytes < EXTENT_BYTES
            && let Some(next) = self.tail.get(end).filter(|it| it.segment == segment)
        {
            (end, bytes) = (end + 1, bytes + u64::from(next.bytes));
        }
        let ordinals = std::iter::once(first..end);
        let extent = Extent::new(segment, ordinals, self.tail.entries(first..end));
        self.append(extent, segments);
        self.tail.release(end, segments);
        self.tail.shrink();
        end - first
    }

    /// Returns how far [`Index::release`] can go towards `before`: not into an extent without its
    /// page.
    #[inline]
    pub(crate) fn releasable(&self, before: u64) -> u64 {
        match before < self.tail.first() {
            true => (self.extent_from(before).filter(|it| !it.is_loaded()))
                .map_or(before, |extent| before.min(extent.first())),
            false => before,
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.tail.shrink();
    }

    /// Removes the entries below `before` and releases them from their files.
    #[inline]
    pub(crate) fn release(&mut self, before: u64, segments: &mut Segments) {
        if self.has_extents() {
            self.release_extents(before, segments);
        }
        self.tail.release(before, segments);
    }

    #[cold]
    fn release_extents(&mut self, before: u64, segments: &mut Segments) {
        while let Some(extent) = self.extents.pop_front_if(|it| it.end() <= before) {
            self.uncount(&extent, segments);
        }
        match self.extents.front().map(Extent::first) {
            Some(first) if first < before => self.update(first, segments, |it| it.trim(before)),
            Some(_) => {}
            None => self.extents = VecDeque::new(),
        }
    }

    /// Turns ascending ranges of live entries of one loaded extent into holes.
    pub(crate) fn remove(&mut self, removed: &[Range<u64>], segments: &mut Segments) {
        let index = self.find(removed[0].start);
        let rest = self.extents[index].without(removed);
        let gone =
            self.extents[index].totals() - rest.as_ref().map(Extent::totals).unwrap_or_default();
        if let Some(rest) = rest {
            self.set(index, rest, segments);
        } else if let Some(extent) = self.extents.remove(index) {
            self.uncount(&extent, segments);
        }
        // Only differences of the running sums matter, so either side can take the change.
        match index < self.extents.len() / 2 {
            true => (self.extents.range_mut(..index)).for_each(|it| it.through = it.through + gone),
            false => {
                (self.extents.range_mut(index..)).for_each(|it| it.through = it.through - gone)
            }
        }
    }

    /// Points the extents that remain of `ordinals` at their copy in a pack. If one had its page, the
    /// copy gets `page`.
    pub(crate) fn repack(
        &mut self,
        ordinals: Range<u64>,
        (pack, summary, page): (SegmentSlot, &Summary, &[u8]),
        ledgers: &LedgerList,
        segments: &mut Segments,
    ) {
        let from = self.find(ordinals.start);
        let parts = self.extents.range(from..);
        let parts = Vec::from_iter(parts.take_while(|it| it.first() < ordinals.end).cloned());
        if parts.is_empty() {
            return;
        }
        self.set(from, Extent::joined(&parts, pack, summary), segments);
        self.extents.drain(from + 1..from + parts.len());
        parts[1..].iter().for_each(|it| self.uncount(it, segments));
        if parts.iter().any(Extent::is_loaded) {
            let is_loaded = self.load(parts[0].first(), page, ledgers, 0, segments);
            assert!(is_loaded, "the page was encoded from these extents");
        }
    }

    /// Installs the stored page of the extent at `ordinal`. Returns false if it is not that extent's.
    pub(crate) fn load(
        &mut self,
        ordinal: u64,
        page: &[u8],
        ledgers: &LedgerList,
        now_ns: u64,
        segments: &mut Segments,
    ) -> bool {
        let ordinal_of = ledgers.ordinals_beside(ordinal, self.end());
        self.update(ordinal, segments, |it| it.load(page, ordinal_of, now_ns))
    }

    /// Gives the extent at `ordinal`, whose page is damaged, entries that cannot be read.
    pub(crate) fn load_placeholder(&mut self, ordinal: u64, now_ns: u64, segments: &mut Segments) {
        let file = self.update(ordinal, segments, |extent| {
            extent.load_placeholder(now_ns);
            extent.file()
        });
        segments.quarantine(file);
    }

    /// Frees the page of the packed extent at `ordinal`, except for the records of `pinned`.
    pub(crate) fn unload(&mut self, ordinal: u64, pinned: &[Range<u64>], segments: &mut Segments) {
        self.update(ordinal, segments, |it| it.unload(pinned));
    }

    /// Takes the page and the trimmed start of an extent from the log that this index was copied
    /// from.
    pub(crate) fn adopt(&mut self, theirs: &Extent, segments: &mut Segments) {
        let file = self.update(theirs.first(), segments, |ours| {
            // The sums of earlier extents no longer add up, but all of them are about to be trimmed.
            let through = ours.through;
            *ours = theirs.in_file(ours.file());
            ours.through = through;
            ours.file()
        });
        if theirs.is_placeholder() {
            segments.quarantine(file);
        }
    }
}

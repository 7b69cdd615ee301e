//! The index of up to 1,024 entries of one ledger in one file.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use crate::entry::Hints;
use crate::format::pack::{Region, Summary, Times, decode_page};
use crate::segment::slot::{Live, SegmentSlot};
use crate::segment::table::ExtentMemory;
use crate::topic::index::dense::{Dense, Location, Totals};

/// Consecutive live ordinals.
#[derive(Clone, Copy, Debug)]
struct Run {
    start: u64,
    /// The live entries of the extent from `start` on.
    left: u32,
}

/// The index record of an unacked entry, kept without its page.
#[derive(Clone, Copy, Debug)]
struct Pinned {
    ordinal: u64,
    messages: u32,
    bytes: u32,
    hints: Hints,
}

/// A summary that is always in memory, and a page of per-entry records that may not be.
///
/// The live entries are the last [`Extent::entries`] records of the page, so trimming leaves the
/// page as it is. An extent in a segment always has its page. An extent is never empty.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    runs: Vec<Run>,
    /// The run of the last lookup, which is usually that of the next.
    recent: Cell<u16>,
    file: SegmentSlot,
    /// Where the page is in a pack.
    region: Region,
    totals: Totals,
    times: Times,
    page: Option<Arc<Dense>>,
    /// In order. They outlast the page, and take precedence over the placeholder of a damaged one.
    pinned: Box<[Pinned]>,
    loaded_ns: u64,
    /// A running sum in its index: the difference between two extents' is what lies between their
    /// ends.
    pub(super) through: Totals,
}

impl Extent {
    /// Creates an extent from the entries at `ordinals`, which must not be empty.
    pub(super) fn new(
        file: SegmentSlot,
        ordinals: impl Iterator<Item = Range<u64>>,
        entries: impl Iterator<Item = (Location, Hints)>,
    ) -> Extent {
        let runs = runs_of(ordinals);
        let (mut page, mut times) = (Dense::with_capacity(runs[0].left.into()), None::<Times>);
        for (location, hints) in entries {
            page.push(location, &hints);
            let own = Times::of(&hints);
            times = Some(times.map_or(own, |times| times.then(own)));
        }
        Extent {
            runs,
            recent: Cell::default(),
            file,
            region: Region::default(),
            totals: page.totals_from(0),
            times: times.expect("an extent has entries"),
            page: Some(Arc::new(page)),
            pinned: Box::default(),
            loaded_ns: 0,
            through: Totals::default(),
        }
    }

    /// Creates an extent of a pack whose first entry has the ordinal `first`.
    pub(crate) fn recovered(file: SegmentSlot, first: u64, summary: &Summary) -> Extent {
        let Summary {
            messages, bytes, ..
        } = *summary;
        let ordinal = |entry| first + (entry - summary.runs[0].start);
        let runs = summary.runs.iter();
        Extent {
            runs: runs_of(runs.map(|run| ordinal(run.start)..ordinal(run.end))),
            recent: Cell::default(),
            file,
            region: summary.page,
            totals: Totals { messages, bytes },
            times: summary.times,
            page: None,
            pinned: Box::default(),
            loaded_ns: 0,
            through: Totals::default(),
        }
    }

    /// Joins neighbouring extents that were copied to a pack, where `summary` describes them.
    pub(super) fn joined(parts: &[Extent], file: SegmentSlot, summary: &Summary) -> Extent {
        let times = parts.iter().map(|it| it.times).reduce(Times::then);
        Extent {
            runs: runs_of(parts.iter().flat_map(Extent::runs)),
            recent: Cell::default(),
            file,
            region: summary.page,
            totals: (parts.iter()).fold(Totals::default(), |sum, it| sum + it.totals),
            times: Times {
                produced_ms: summary.times.produced_ms,
                ..times.expect("there is a part")
            },
            page: None,
            pinned: parts.iter().flat_map(|it| &it.pinned).copied().collect(),
            loaded_ns: 0,
            through: parts[parts.len() - 1].through,
        }
    }

    pub(crate) fn first(&self) -> u64 {
        self.runs[0].start
    }

    pub(crate) fn end(&self) -> u64 {
        let last = self.runs[self.runs.len() - 1];
        last.start + u64::from(last.left)
    }

    pub(crate) fn ordinals(&self) -> Range<u64> {
        self.first()..self.end()
    }

    pub(crate) fn entries(&self) -> u32 {
        self.runs[0].left
    }

    /// Returns the live ordinals.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Range<u64>> {
        (0..self.runs.len()).map(|index| self.run(index))
    }

    #[inline]
    fn run(&self, index: usize) -> Range<u64> {
        let Run { start, left } = self.runs[index];
        let later = self.runs.get(index + 1).map_or(0, |next| next.left);
        start..start + u64::from(left - later)
    }

    /// Returns the live ordinals from `ordinal` or the next live one, up to the next gap, and the
    /// number of entries from there on.
    #[inline]
    pub(super) fn run_from(&self, ordinal: u64) -> Option<(Range<u64>, u64)> {
        let mut index = usize::from(self.recent.get());
        if index >= self.runs.len() || !self.run(index).contains(&ordinal) {
            index = self.find(ordinal);
            self.recent.set(index as u16);
        }
        let left = u64::from(self.runs.get(index)?.left);
        let Range { start, end } = self.run(index);
        let from = start.max(ordinal);
        Some((from..end, left - (from - start)))
    }

    /// Returns the index of the first run that ends after `ordinal`.
    fn find(&self, ordinal: u64) -> usize {
        let after = self.runs.partition_point(|run| run.start <= ordinal);
        let index = after.saturating_sub(1);
        index + usize::from(self.run(index).end <= ordinal)
    }

    pub(super) fn contains(&self, ordinal: u64) -> bool {
        self.run_from(ordinal)
            .is_some_and(|(run, _)| run.start == ordinal)
    }

    pub(crate) fn file(&self) -> SegmentSlot {
        self.file
    }

    pub(crate) fn region(&self) -> Region {
        self.region
    }

    pub(crate) fn times(&self) -> Times {
        self.times
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    pub(crate) fn live(&self) -> Live {
        Live::new(self.entries().into(), self.totals.bytes)
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.page.is_some()
    }

    /// Returns whether it has its page or pinned records.
    pub(crate) fn has_records(&self) -> bool {
        self.is_loaded() || !self.pinned.is_empty()
    }

    fn pinned(&self, ordinal: u64) -> Option<&Pinned> {
        let at = self.pinned.binary_search_by_key(&ordinal, |it| it.ordinal);
        self.pinned.get(at.ok()?)
    }

    /// Returns the messages and bytes of an entry that is pinned or on the loaded page.
    pub(super) fn size(&self, ordinal: u64) -> Option<(u32, u32)> {
        if let Some(pinned) = self.pinned(ordinal) {
            return Some((pinned.messages, pinned.bytes));
        }
        let (page, at) = self.record(ordinal)?;
        page.get(at).map(|it| (it.messages, it.bytes))
    }

    /// Returns the hints of an entry that is pinned or on the loaded page.
    pub(super) fn hints(&self, ordinal: u64) -> Option<Hints> {
        if let Some(pinned) = self.pinned(ordinal) {
            return Some(pinned.hints);
        }
        let (page, at) = self.record(ordinal)?;
        page.hints(at)
    }

    /// Returns whether keeping only this many pinned records would save memory.
    pub(crate) fn shrinks_to(&self, entries: u64) -> bool {
        let memory = self.memory();
        entries * (size_of::<Pinned>() as u64) < memory.pages + memory.pinned
    }

    /// Returns whether the messages in any part of it can be counted exactly.
    pub(crate) fn is_countable(&self) -> bool {
        self.is_loaded() || self.totals.messages == u64::from(self.entries())
    }

    pub(crate) fn loaded_ns(&self) -> u64 {
        self.loaded_ns
    }

    /// Returns the page, and the live entries' numbers in it.
    pub(crate) fn page(&self) -> Option<(&Arc<Dense>, Range<u64>)> {
        let page = self.page.as_ref()?;
        Some((page, page.end() - u64::from(self.entries())..page.end()))
    }

    /// Returns the page, and a live entry's number in it.
    #[inline]
    pub(super) fn record(&self, ordinal: u64) -> Option<(&Dense, u64)> {
        let (page, (run, left)) = (self.page.as_ref()?, self.run_from(ordinal)?);
        (run.start == ordinal).then(|| (&**page, page.end() - left))
    }

    /// Returns the memory of the summary, and of the page if it can be evicted.
    pub(super) fn memory(&self) -> ExtentMemory {
        let page = self.page.as_ref().filter(|_| self.file.is_pack());
        let summary = size_of::<Extent>() + self.runs.len() * size_of::<Run>();
        let page = page.map_or(0, |page| size_of::<Dense>() + page.state_bytes());
        ExtentMemory {
            summaries: summary as u64,
            pages: page as u64,
            pinned: size_of_val(&*self.pinned) as u64,
        }
    }

    /// Sums the entries from `ordinal` on. Without the page, entries count as equal in size.
    pub(super) fn totals_from(&self, ordinal: u64) -> Totals {
        let left = self.run_from(ordinal).map_or(0, |(_, left)| left);
        let share = |all: u64| all * left / u64::from(self.entries());
        match &self.page {
            Some(page) => page.totals_from(page.end() - left),
            None => Totals {
                messages: share(self.totals.messages),
                bytes: share(self.totals.bytes),
            },
        }
    }

    /// Returns the first entry published at or after `since_ms`. Without the page, returns the
    /// first that may be.
    pub(super) fn first_published_since(&self, since_ms: u64) -> Option<u64> {
        if self.times.max_ms < since_ms {
            return None;
        }
        let Some((page, live)) = self.page() else {
            return Some(self.first());
        };
        let skipped = page.first_published_since(live.start, since_ms) - live.start;
        self.runs().flatten().nth(skipped as usize)
    }

    /// Removes the entries below `before`. Some must remain. Needs the page.
    pub(super) fn trim(&mut self, before: u64) {
        let (run, left) = self.run_from(before).expect("an entry remains");
        let page = self.page.as_ref().expect("the page is loaded");
        self.totals = page.totals_from(page.end() - left);
        self.times.first_ms = page.publish_ms(page.end() - left).unwrap_or(0);
        let passed = self.runs.partition_point(|it| it.start <= run.start);
        self.runs.drain(..passed - 1);
        (self.runs[0].start, self.runs[0].left) = (run.start, left as u32);
    }

    /// Returns the extent without the ascending ranges in `removed`, or `None` if nothing remains.
    /// Needs the page.
    pub(super) fn without(&self, removed: &[Range<u64>]) -> Option<Extent> {
        let mut kept = Vec::new();
        let mut removed = removed.iter().peekable();
        for Range { mut start, end } in self.runs() {
            while let Some(gap) = removed.next_if(|gap| gap.end <= end) {
                kept.push(start..gap.start);
                start = gap.end;
            }
            kept.push(start..end);
        }
        kept.retain(|run| !run.is_empty());
        if kept.is_empty() {
            return None;
        }
        let entries = kept.iter().flat_map(|run| {
            let (page, at) = self.record(run.start).expect("the page is loaded");
            page.entries(at..at + (run.end - run.start))
        });
        let mut extent = Extent::new(self.file, kept.iter().cloned(), entries);
        let is_live = |it: &Pinned| extent.contains(it.ordinal);
        extent.pinned = self.pinned.iter().copied().filter(is_live).collect();
        extent.times.produced_ms = self.times.produced_ms;
        (extent.region, extent.through) = (self.region, self.through);
        Some(extent)
    }

    /// Installs the stored page. `ordinal_of` resolves an entry number. Returns false if the page
    /// does not agree with the summary.
    pub(super) fn load(
        &mut self,
        stored: &[u8],
        ordinal_of: impl Fn(u64) -> Option<u64>,
        now_ns: u64,
    ) -> bool {
        let (mut page, mut is_inside) = (Dense::with_capacity(self.entries().into()), true);
        if self.times.is_timed {
            page.reserve_times();
        }
        let mut run = 0..0;
        let decoded = decode_page(stored, |entry, it| {
            let Some(ordinal) = ordinal_of(entry) else {
                return;
            };
            if ordinal >= run.end {
                run = self.run_from(ordinal).map_or(0..0, |(run, _)| run);
            }
            if run.contains(&ordinal) {
                is_inside &= u64::from(it.offset) + u64::from(it.bytes) < self.region.end();
                page.push(Location::of(self.file, &it), &it.hints);
            }
        });
        let expected = (self.entries().into(), self.totals);
        let agrees =
            is_inside && decoded.is_some() && (page.end(), page.totals_from(0)) == expected;
        if agrees {
            page.fit_times();
            (self.page, self.loaded_ns) = (Some(Arc::new(page)), now_ns);
            self.pinned = Box::default();
        }
        agrees
    }

    /// Stands in for a damaged page with one that has the same totals. Its entries all point at
    /// the start of the pack, so each is found damaged when it is read.
    pub(super) fn load_placeholder(&mut self, now_ns: u64) {
        let entries = u64::from(self.entries());
        let mut page = Dense::with_capacity(entries);
        let share = |all: u64, at: u64| (all / entries + u64::from(at < all % entries)) as u32;
        let hints = Hints {
            publish_ms: self.times.max_ms,
            ..Hints::default()
        };
        for at in 0..entries {
            let Totals { messages, bytes } = self.totals;
            let location = Location::new(self.file, 0, share(bytes, at), share(messages, at));
            page.push(location, &hints);
        }
        (self.page, self.loaded_ns) = (Some(Arc::new(page)), now_ns);
    }

    pub(super) fn is_placeholder(&self) -> bool {
        let first = self.page().and_then(|(page, live)| page.get(live.start));
        first.is_some_and(|it| it.offset == 0)
    }

    /// Frees all records but those of the ascending ranges in `pinned`.
    pub(super) fn unload(&mut self, pinned: &[Range<u64>]) {
        let record = |ordinal| {
            let ((messages, bytes), hints) = self.size(ordinal).zip(self.hints(ordinal))?;
            Some(Pinned {
                ordinal,
                messages,
                bytes,
                hints,
            })
        };
        self.pinned = pinned
            .iter()
            .cloned()
            .flatten()
            .filter_map(record)
            .collect();
        self.page = None;
    }

    /// Returns the same extent in another log, which knows its pack as `file`.
    pub(crate) fn in_file(&self, file: SegmentSlot) -> Extent {
        Extent {
            file,
            ..self.clone()
        }
    }

    /// Returns the extent without its page.
    pub(crate) fn summary(&self) -> Extent {
        Extent {
            page: None,
            pinned: Box::default(),
            runs: self.runs.clone(),
            recent: Cell::default(),
            ..*self
        }
    }
}

/// Converts ascending ranges, joining those that touch.
fn runs_of(ordinals: impl Iterator<Item = Range<u64>>) -> Vec<Run> {
    let (mut runs, mut last_end, mut before) = (Vec::with_capacity(1), None, 0);
    for Range { start, end } in ordinals {
        if last_end.replace(end) != Some(start) {
            runs.push(Run {
                start,
                left: before,
            });
        }
        before += (end - start) as u32;
    }
    runs.iter_mut().for_each(|run| run.left = before - run.left);
    runs.shrink_to_fit();
    runs
}

//! Frees the memory of a memory topic's buffers that their remaining entries do not need.
//!
//! A buffer never changes, because deliveries share it. So the entries that stay are copied into a
//! *condensed* buffer of their exact size, which the neighbouring buffers that are replaced share. The
//! entries that are left out become holes. A batch of which only a part stays is *thinned*: the caller
//! supplies a smaller payload for its copy.

use std::ops::Range;

use pelton_ordered::{CompactSort, OrderedMap};

use super::{Buffers, Frozen};
use crate::cache::buffer::EntryBuf;
use crate::cache::pool::Overhead;
use crate::cache::{Cache, FrozenBuf};
use crate::topic::index::Totals;

/// A condensed buffer takes no further entries once it is charged this much. All of it is copied again
/// to free any part.
const CONDENSED_BYTES_FULL: u64 = 32 << 10;

/// A smaller payload for a batch, with the same number of messages.
#[derive(Debug)]
pub struct Thinned {
    /// Replaces the entry's properties.
    pub properties: Vec<u8>,
    /// Replaces its body, in the same encoding.
    pub body: Vec<u8>,
}

/// What stays of one buffer.
#[derive(Debug, Default)]
pub struct Kept {
    /// The entries, in ascending order.
    pub runs: Vec<Range<u64>>,
    /// Those of them that get another payload, by ordinal.
    pub thinned: OrderedMap<u64, Thinned>,
}

/// The buffers of one topic that [`crate::Log::condense`] is to replace.
#[derive(Debug, Default)]
pub struct Condensation {
    /// The ordinals from the first entry of each to its end.
    spans: Vec<Range<u64>>,
    holes: Vec<Range<u64>>,
    thinned: OrderedMap<u64, Thinned>,
    overhead: Overhead,
}

impl Condensation {
    /// Returns an empty plan whose copies are charged this overhead.
    #[must_use]
    pub fn new(overhead: Overhead) -> Condensation {
        Condensation {
            overhead,
            ..Condensation::default()
        }
    }

    /// Returns the entries that are left out, in ascending order.
    #[must_use]
    pub fn holes(&self) -> &[Range<u64>] {
        &self.holes
    }

    /// Returns the batches that are thinned, in ascending order.
    pub fn thinned(&self) -> impl Iterator<Item = u64> {
        self.thinned.keys().copied()
    }

    fn replaces(&self, buf: &FrozenBuf) -> bool {
        let index = self.spans.partition_point(|it| it.end < buf.end());
        (self.spans.get(index)).is_some_and(|it| it.start < buf.end())
    }
}

/// The entries for one condensed buffer.
#[derive(Default)]
struct Group<'a> {
    parts: Vec<(&'a FrozenBuf, Range<u64>)>,
    entries: u64,
    bytes: u64,
}

impl<'a> Group<'a> {
    fn add(&mut self, buf: &'a FrozenBuf, run: Range<u64>, thinned: &OrderedMap<u64, Thinned>) {
        self.entries += run.end - run.start;
        self.bytes += totals_of(buf, &run).bytes;
        for (&ordinal, it) in thinned.range(run.clone()) {
            self.bytes += (it.properties.len() + it.body.len()) as u64;
            self.bytes -= totals_of(buf, &(ordinal..ordinal + 1)).bytes;
        }
        self.parts.push((buf, run));
    }

    fn charge(&self, plan: &Condensation) -> u64 {
        match self.entries {
            0 => 0,
            entries => plan.overhead.charge(entries, self.bytes),
        }
    }

    /// Copies the entries, adds their runs to `out`, and leaves the group empty.
    fn flush(&mut self, plan: &Condensation, out: &mut Vec<FrozenBuf>, cache: &mut Cache) {
        let group = std::mem::take(self);
        if group.parts.is_empty() {
            return;
        }
        let mut copy = EntryBuf::with_room(group.entries as usize, group.bytes as usize);
        let mut runs: Vec<Range<u64>> = Vec::new();
        for (buf, run) in group.parts {
            let from = buf.entries();
            for ordinal in run.clone() {
                let at = buf.slot_of(ordinal);
                let meta = from.meta(at);
                let entry = match plan.thinned.get(&ordinal) {
                    Some(it) => meta.to_new(&it.properties, &it.body),
                    None => meta.to_new(from.properties(at), from.body(at)),
                };
                copy.push::<false>(&entry, &meta.position, meta.appended_ns);
            }
            match runs.last_mut() {
                Some(last) if last.end == run.start => last.end = run.end,
                _ => runs.push(run),
            }
        }
        out.extend(cache.freeze_condensed(copy, &runs, plan.overhead));
    }
}

impl Buffers {
    pub(crate) fn last_thinned(&self) -> Option<u64> {
        self.thinned_end.checked_sub(1)
    }

    /// See [`crate::Log::runs_of_buffer`].
    pub(crate) fn runs_of_buffer(&self, ordinal: u64) -> Vec<Range<u64>> {
        let mut runs = Vec::new();
        for buf in self.ending_after(ordinal) {
            runs.push(buf.first().max(ordinal)..buf.end());
            if !buf.is_continued() {
                break;
            }
        }
        runs
    }

    /// See [`crate::Log::plan_condensing`].
    pub(crate) fn plan_condensing(
        &self,
        runs: &[Range<u64>],
        kept: Kept,
        (gain_divisor, cache): (u64, &Cache),
        plan: &mut Condensation,
    ) {
        let Some((first, last)) = runs.first().zip(runs.last()) else {
            return;
        };
        let (mut kept, thinned) = (kept.runs, kept.thinned);
        if self.ending_after(last.end).next().is_none() {
            // The last block of an open tail may still grow.
            if self.tail.is_some() {
                return;
            }
            // A hole lies between two frozen entries, so the last of those has to stay.
            if kept.last().is_none_or(|it| it.end < last.end) {
                kept.push(last.end - 1..last.end);
            }
        }
        let buf = |run: &Range<u64>| self.get(run.start).expect("the run is in a buffer");
        let mut group = Group::default();
        kept.iter()
            .for_each(|it| group.add(buf(it), it.clone(), &thinned));
        // A copy frees a block of the reserve for new entries, but it takes a part of the backlog.
        let charge = match buf(last).is_reserved() {
            true if group.entries > 0 && !cache.backlog_has_room(group.charge(plan)) => return,
            true => buf(last).entries().capacity() as u64,
            false => buf(last).backlog_charge(),
        };
        if group.charge(plan) + charge.div_ceil(gain_divisor) <= charge {
            plan.thinned.extend(thinned);
            if plan.overhead == Overhead::Actual && group.entries > 0 {
                let small = self.small_copy_before(first.start);
                let planned_end = plan.spans.last().map_or(0, |it| it.end);
                plan.spans
                    .extend(small.filter(|it| it.start >= planned_end));
            }
            plan.spans.push(first.start..last.end);
            (plan.holes).extend(runs.iter().flat_map(|it| without(it.clone(), &kept)));
        }
    }

    /// Returns the span of the buffer before the entry `ordinal`, if it is condensed and could take more.
    ///
    /// Each of many sweeps may leave only one entry. Without joining those, the heap would be strewn with
    /// small allocations that last, between which no buffer fits.
    fn small_copy_before(&self, ordinal: u64) -> Option<Range<u64>> {
        let index = self.frozen.partition_point(|it| it.buf.end() <= ordinal);
        let mut earlier = self.frozen.range(..index).rev().map(|it| &it.buf);
        let is_small = |it: &&FrozenBuf| it.backlog_charge() < CONDENSED_BYTES_FULL;
        let last = (earlier.next()).filter(|it| it.is_condensed() && is_small(it))?;
        let first = earlier.take_while(|it| it.is_continued()).last();
        Some(first.unwrap_or(last).first()..last.end())
    }

    /// Replaces buffers, in a topic whose live entries start at `first`.
    pub(crate) fn condense(&mut self, plan: &Condensation, first: u64, cache: &mut Cache) {
        let Some((lowest, highest)) = plan.spans.first().zip(plan.spans.last()) else {
            return;
        };
        // This includes the buffer before them, whose link would keep a replaced block in memory.
        let start = (self.frozen).partition_point(|it| it.buf.end() < lowest.start);
        let mut later = self.frozen.split_off(self.index_after(highest.end - 1));
        let next_first = later.front().map(|it| it.buf.first());
        self.holes_end = self.holes_end.max(next_first.unwrap_or(highest.end));
        if let Some(last) = plan.thinned().last() {
            self.thinned_end = self.thinned_end.max(last + 1);
        }
        let old = Vec::from_iter(self.frozen.drain(start..));
        let (oldest, newest) = (&old[0], &old[old.len() - 1]);
        let old_start = (
            oldest.before,
            oldest.charged.wrapping_sub(oldest.buf.backlog_charge()),
        );
        let (mut before, mut charged) = (newest.before + all_of(&newest.buf), newest.charged);

        let mut new = copy_kept(&old, plan, first, cache);
        for Frozen { buf, .. } in old {
            buf.entries().link(None);
            match plan.replaces(&buf) || buf.slots().is_empty() {
                true => cache.release(buf),
                false => new.push(buf),
            }
        }
        new.compact_sort_by_key(FrozenBuf::first);

        // Only differences of the running sums matter. They stay as they are from the end of the last
        // replaced buffer on, and the earlier buffers take the change.
        for buf in new.into_iter().rev() {
            let charge = buf.backlog_charge();
            before = before - all_of(&buf);
            later.push_front(Frozen {
                buf,
                before,
                charged,
            });
            charged = charged.wrapping_sub(charge);
        }
        let (gone, freed) = (before - old_start.0, charged.wrapping_sub(old_start.1));
        for earlier in &mut self.frozen {
            earlier.before = earlier.before + gone;
            earlier.charged = earlier.charged.wrapping_add(freed);
        }
        self.frozen.append(&mut later);
    }
}

/// Returns the condensed copies of what stays of the buffers that `plan` replaces.
fn copy_kept(old: &[Frozen], plan: &Condensation, first: u64, cache: &mut Cache) -> Vec<FrozenBuf> {
    let (mut copies, mut group) = (Vec::new(), Group::default());
    for Frozen { buf, .. } in old {
        let is_replaced = plan.replaces(buf);
        // The runs of a buffer follow each other, so a buffer that stays ends the group.
        if !is_replaced || group.charge(plan) >= CONDENSED_BYTES_FULL {
            group.flush(plan, &mut copies, cache);
        }
        if is_replaced {
            let kept = without(buf.first().max(first)..buf.end(), &plan.holes);
            kept.into_iter()
                .for_each(|run| group.add(buf, run, &plan.thinned));
        }
    }
    group.flush(plan, &mut copies, cache);
    copies
}

/// Returns what is left of `all` without `parts`, which ascend and lie either within it or outside.
fn without(all: Range<u64>, parts: &[Range<u64>]) -> Vec<Range<u64>> {
    let parts = &parts[parts.partition_point(|it| it.end <= all.start)..];
    let parts = &parts[..parts.partition_point(|it| it.start < all.end)];
    let starts = [all.start].into_iter().chain(parts.iter().map(|it| it.end));
    let ends = parts.iter().map(|it| it.start).chain([all.end]);
    let between = starts.zip(ends).map(|(start, end)| start..end);
    between.filter(|it| !it.is_empty()).collect()
}

fn totals_of(buf: &FrozenBuf, run: &Range<u64>) -> Totals {
    let slots = buf.slot_of(run.start)..buf.slot_of(run.end);
    let (messages, bytes) = buf.entries().totals(slots);
    Totals { messages, bytes }
}

fn all_of(buf: &FrozenBuf) -> Totals {
    totals_of(buf, &(buf.first()..buf.end()))
}

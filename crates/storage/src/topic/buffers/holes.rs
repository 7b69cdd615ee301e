//! Removes entries from the middle of a memory topic.
//!
//! A buffer never changes, because deliveries share it. So it is replaced by a small copy of each
//! run of entries that stays, and the ordinals between two buffers are a hole.

use std::ops::Range;

use super::{Buffers, Frozen};
use crate::cache::buffer::PADDING_MAX;
use crate::cache::eviction::BufKey;
use crate::cache::pool::{BufKind, Fit, class_charge, class_holding};
use crate::cache::{Cache, FrozenBuf, unshared};
use crate::entry::TopicSlot;
use crate::topic::index::Totals;

impl Buffers {
    /// Returns the ordinal from which no buffer was replaced. It is 0 for a durable topic.
    pub(crate) fn holes_end(&self) -> u64 {
        self.holes_end
    }

    fn ending_after(&self, ordinal: u64) -> impl Iterator<Item = &FrozenBuf> {
        let index = self.frozen.partition_point(|it| it.buf.end() <= ordinal);
        let buffers = self.frozen.range(index..).map(|it| &it.buf);
        buffers.filter(|it| it.first() < it.end())
    }

    /// Returns the ordinals from `ordinal` or the next live one to the end of their frozen buffer.
    pub(crate) fn run_from(&self, ordinal: u64) -> Option<Range<u64>> {
        let buf = self.ending_after(ordinal).next()?;
        Some(buf.first().max(ordinal)..buf.end())
    }

    /// Returns the last ordinal before `ordinal` that a frozen buffer holds.
    pub(crate) fn last_before(&self, ordinal: u64) -> Option<u64> {
        let index = self.frozen.partition_point(|it| it.buf.first() < ordinal);
        let last = (self.frozen.range(..index)).rfind(|it| it.buf.first() < it.buf.end())?;
        Some(last.buf.end().min(ordinal) - 1)
    }

    /// Returns the holes from `from` on.
    pub(crate) fn holes(&self, mut from: u64) -> impl Iterator<Item = Range<u64>> {
        let buffers = (from < self.holes_end).then(|| self.ending_after(from));
        (buffers.into_iter().flatten())
            .take_while(|it| it.first() <= self.holes_end)
            .map(move |it| std::mem::replace(&mut from, it.end())..it.first())
            .filter(|hole| !hole.is_empty())
    }

    /// See [`crate::Log::plan_holes`].
    pub(crate) fn plan_holes(&self, ordinal: u64, kept: &[Range<u64>]) -> Vec<Range<u64>> {
        // The last buffer may still grow, and marks the end of the last hole.
        let Some(buf) = self
            .get(ordinal)
            .filter(|it| self.get(it.end()).is_some() || it.end() < self.holes_end)
        else {
            return Vec::new();
        };
        let charges = kept.iter().map(|run| class_charge(class_of(buf, run)));
        match 2 * charges.sum::<u64>() <= buf.backlog_charge() {
            true => without(ordinal..buf.end(), kept),
            false => Vec::new(),
        }
    }

    /// Turns ascending ranges into holes, in a topic whose live entries start at `first`.
    pub(crate) fn make_holes(
        &mut self,
        removed: &[Range<u64>],
        slot: TopicSlot,
        first: u64,
        cache: &mut Cache,
    ) {
        let Some((lowest, highest)) = removed.first().zip(removed.last()) else {
            return;
        };
        // This includes the buffer before them, whose link would keep a replaced block in memory.
        let start = self
            .frozen
            .partition_point(|it| it.buf.end() < lowest.start);
        let end = self.index_after(highest.end - 1);
        self.holes_end = self.holes_end.max(self.frozen[end].buf.first());
        let mut later = self.frozen.split_off(end);
        let mut rest = Vec::new();
        let (mut gone, mut freed) = (Totals::default(), 0_u64);
        // Only differences of the running sums matter, so the earlier buffers take the change.
        for Frozen {
            buf,
            before,
            charged,
        } in self.frozen.drain(start..).rev()
        {
            buf.entries().link(None);
            let all = buf.first()..buf.end();
            let from = removed.partition_point(|it| it.end <= all.start);
            let own = &removed[from..removed.partition_point(|it| it.start < all.end).max(from)];
            let mut charged = charged.wrapping_add(freed);
            if own.is_empty() && !all.is_empty() {
                rest.push(Frozen {
                    buf,
                    before: before + gone,
                    charged,
                });
                continue;
            }
            gone = gone + totals_of(&buf, &all);
            freed = freed.wrapping_add(buf.backlog_charge());
            for run in without(all.start.max(first)..all.end, own).iter().rev() {
                let copy = copy_of(&buf, run, slot, cache);
                let charge = copy.backlog_charge();
                gone = gone - totals_of(&buf, run);
                rest.push(Frozen {
                    buf: copy,
                    before: before + gone,
                    charged,
                });
                (charged, freed) = (charged.wrapping_sub(charge), freed.wrapping_sub(charge));
            }
            cache.release(buf);
        }
        for earlier in &mut self.frozen {
            earlier.before = earlier.before + gone;
            earlier.charged = earlier.charged.wrapping_add(freed);
        }
        self.frozen.extend(rest.into_iter().rev());
        self.frozen.append(&mut later);
    }
}

/// Returns what is left of `all` without `parts`, which ascend and lie within it.
fn without(all: Range<u64>, parts: &[Range<u64>]) -> Vec<Range<u64>> {
    let starts = [all.start].into_iter().chain(parts.iter().map(|it| it.end));
    let ends = parts.iter().map(|it| it.start).chain([all.end]);
    let between = starts.zip(ends).map(|(start, end)| start..end);
    between.filter(|it| !it.is_empty()).collect()
}

fn slots_of(buf: &FrozenBuf, run: &Range<u64>) -> Range<u32> {
    (run.start - buf.first()) as u32..(run.end - buf.first()) as u32
}

fn totals_of(buf: &FrozenBuf, run: &Range<u64>) -> Totals {
    let (messages, bytes) = buf.entries().totals(slots_of(buf, run));
    Totals { messages, bytes }
}

/// Returns the size class that a copy of `run` needs.
pub(super) fn class_of(buf: &FrozenBuf, run: &Range<u64>) -> u8 {
    let entries = slots_of(buf, run).len();
    let bytes = totals_of(buf, run).bytes as usize + entries * PADDING_MAX;
    class_holding(entries, bytes)
}

fn copy_of(buf: &FrozenBuf, run: &Range<u64>, slot: TopicSlot, cache: &mut Cache) -> FrozenBuf {
    let (mut copy, class) = cache.pool_mut().take(class_of(buf, run), Fit::Exact);
    let (from, to) = (buf.entries(), unshared(&mut copy));
    for at in slots_of(buf, run) {
        let meta = from.meta(at);
        let entry = meta.to_new(from.properties(at), from.body(at));
        to.push::<false>(&entry, &meta.position, meta.appended_ns);
    }
    cache.charge_backlog(class_charge(class));
    let first = run.start;
    cache.freeze(BufKey { slot, first }, copy, BufKind::Memory(class))
}

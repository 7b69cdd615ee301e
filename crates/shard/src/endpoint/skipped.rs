//! Counts the missed messages among the entries that a handler is not called for.

use std::collections::VecDeque;
use std::mem;

use pelton_broker::Run;
use pelton_broker::flow::{Granter, Received, Removals};

/// The count of missed messages among the entries that rewinds have dropped for a handler.
#[derive(Debug, Default)]
pub(super) struct Skipped {
    removals: Removals,
    /// The missed messages that the next run reports.
    missed: u64,
}

impl Skipped {
    /// Empties the next run if it is stale, and otherwise makes it report what was missed before it.
    /// It is called while the attention flag is set, and sets that again if it needs the next run too.
    #[cold]
    #[inline(never)]
    pub(super) fn screen(&mut self, run: &mut Run, granter: &Granter) {
        granter.notices().clear_attention();
        // A rewind leaves no run partly stale.
        if granter.is_next_stale() {
            self.missed += run.missed;
            self.truncate(run, 0, granter);
        } else {
            self.removals.update(granter);
            run.missed += mem::take(&mut self.missed);
        }
    }

    /// Leaves it to the next run to report the messages that were missed before a skipped entry.
    pub(super) fn count_missed(&mut self, messages: u64, granter: &Granter) {
        self.missed += messages;
        granter.notices().raise_attention();
    }

    /// Drops all but `kept` entries of the next run, because of a rewind. They come again, unless they
    /// have been removed.
    #[cold]
    #[inline(never)]
    pub(super) fn truncate(&mut self, run: &mut Run, kept: u32, granter: &Granter) {
        self.removals.update(granter);
        for (ordinal, messages) in unhandled(run).skip(kept as usize) {
            if self.removals.is_lost(ordinal, granter.received_total()) {
                self.missed += u64::from(messages);
            }
        }
        run.count = kept;
        granter.notices().raise_attention();
    }

    /// Leaves the count to the broker, which passes it to another consumer. With `has_started`, the
    /// handler was called for the next entry, but has not settled it.
    pub(super) fn close(self, runs: &VecDeque<Run>, has_started: bool, granter: &Granter) {
        let handled = runs.front().map_or(0, |run| {
            run.messages - unhandled(run).map(|(_, messages)| messages).sum::<u32>()
        });
        let place = granter.received_total() + u64::from(handled);
        let mut unreceived = self.removals.close(granter, place);
        for (ordinal, messages) in runs.iter().flat_map(unhandled) {
            unreceived.add(ordinal, messages);
        }
        let unreported = self.missed + runs.iter().map(|run| run.missed).sum::<u64>();
        let received = match runs.iter().flat_map(unhandled).next() {
            Some((ordinal, messages)) => Received {
                messages: place + u64::from(messages * u32::from(has_started)),
                end: ordinal + u64::from(has_started),
            },
            None => Received::ALL,
        };
        // A handler has no ring, so it has taken every run with its count of missed messages.
        let counts = unreceived.finish(received, u64::MAX, unreported);
        granter.notices().set_final_counts(counts);
    }
}

/// Returns the ordinal of the next entry of a run.
#[inline(always)]
pub(super) fn next_ordinal(run: &Run) -> u64 {
    match run.messages == run.count || run.count == 0 {
        true => run.first_ordinal,
        false => unhandled(run).next().map_or(run.first_ordinal, |it| it.0),
    }
}

/// Returns the ordinal and the messages of each entry that is left of a run.
///
/// Handling an entry advances `first_slot`, but leaves `first_ordinal` and `messages` as they are. So the
/// slot of `first_ordinal` is found by counting messages back from the end.
fn unhandled(run: &Run) -> impl Iterator<Item = (u64, u32)> {
    let (mut start, mut left) = (run.first_slot + run.count, run.messages);
    while left > 0 {
        start -= 1;
        left -= run.messages_at(start);
    }
    let handled = u64::from(run.first_slot - start);
    run.entries_from(run.first_slot, run.first_ordinal + handled)
}

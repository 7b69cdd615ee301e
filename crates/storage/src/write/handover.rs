//! Leaves the CPU to the thread that has just been given a large commit.
//!
//! That thread needs only microseconds to start the write. But it is often woken on the shard's own CPU, and the
//! shard has a millisecond of encoding to do for the next commit. The disk would be idle for all that time. So the
//! shard encodes nothing for a moment, in which it parks.

const PAUSE_NS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Handover {
    is_due: bool,
    until_ns: u64,
}

impl Handover {
    /// Makes a pause start with the next turn, since the time of this one may be long past.
    pub(super) fn begin(&mut self) {
        self.is_due = true;
    }

    /// Returns whether a turn at `now_ns` falls into a pause.
    pub(super) fn pauses(&mut self, now_ns: u64) -> bool {
        if std::mem::take(&mut self.is_due) {
            self.until_ns = now_ns.saturating_add(PAUSE_NS);
        }
        now_ns < self.until_ns
    }

    /// Returns the end of the last pause.
    pub(super) fn until_ns(&self) -> u64 {
        self.until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_starts_with_the_next_turn_and_is_not_prolonged() {
        let mut handover = Handover::default();
        assert!(!handover.pauses(0));
        handover.begin();
        let pauses = [5, 4 + PAUSE_NS, 5 + PAUSE_NS].map(|it| handover.pauses(it));
        assert_eq!(
            (pauses, handover.until_ns()),
            ([true, true, false], 5 + PAUSE_NS)
        );
    }
}

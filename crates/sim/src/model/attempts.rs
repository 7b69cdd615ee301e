//! The model of an entry's stored attempts, which checks them after a restart.

use pelton_broker::Now;
use pelton_broker::storage::{Attempts, CursorState, Position};

/// The records of one entry, oldest first. Each has a stamp that rises: an ack number or a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct History(Vec<Record>);

/// The stamp, the attempts, and the Unix millisecond of a record that was made while no delay ran.
/// Such a record keeps the end of the last delay for the entry's age, which can be any earlier time.
type Record = (u64, Attempts, Option<u64>);

fn matches(&(_, attempts, ended_ms): &Record, found: Attempts, all: &[Record]) -> bool {
    let has_ended =
        |ms: u64| found.due_ms <= ms + 1 || all.iter().any(|it| it.1.due_ms == found.due_ms);
    let due_ms = if ended_ms.is_some_and(has_ended) {
        attempts.due_ms
    } else {
        found.due_ms
    };
    attempts == Attempts { due_ms, ..found }
}

impl History {
    /// Starts with a record that no later crash can lose.
    pub(crate) fn recovered(attempts: Attempts) -> History {
        History(vec![(0, attempts, None)])
    }

    /// `ended` is the present, if the entry has no delay or that has ended.
    pub(crate) fn push(&mut self, stamp: u64, attempts: Attempts, ended: Option<Now>) {
        self.0.push((stamp, attempts, ended.map(|it| it.wall_ms)));
    }

    /// Allows the last record to be written again, now that its delay has ended.
    pub(crate) fn end_delay(&mut self) {
        if let Some((_, attempts, ended_ms)) = self.0.last_mut() {
            *ended_ms = Some(attempts.due_ms);
        }
    }

    /// Allows for the end of a past delay to move with a step of the wall clock.
    pub(crate) fn move_ended_delay(&mut self, now: Now) {
        if let Some((.., Some(ended_ms))) = self.0.last_mut() {
            *ended_ms = now.wall_ms.max(*ended_ms);
        }
    }

    pub(crate) fn last(&self) -> Option<Attempts> {
        self.0.last().map(|it| it.1)
    }

    /// Returns when a delay that was to end at `ends_ns` ends, after a step of the wall clock. A recovered
    /// delay can become shorter. Any other stays, and its new wall-clock time is recorded.
    pub(crate) fn follow_wall_clock(&mut self, ends_ns: u64, stamp: u64, now: Now) -> u64 {
        match self.0.last().copied().filter(|_| ends_ns > now.mono_ns) {
            Some((0, attempts, _)) => ends_ns.min(due_ns(attempts, now).unwrap_or(now.mono_ns)),
            Some((_, attempts, _)) => {
                let due_ms = due_ms(ends_ns - now.mono_ns, now);
                self.push(stamp, Attempts { due_ms, ..attempts }, None);
                ends_ns
            }
            None => ends_ns,
        }
    }

    pub(crate) fn contains(&self, found: Attempts) -> bool {
        self.0.iter().any(|it| matches(it, found, &self.0))
    }

    /// Returns whether recovery may find this, given that the records through the stamp `promised`
    /// are durable.
    pub(crate) fn allows(&self, found: Option<Attempts>, promised: u64) -> bool {
        let oldest = self.0.iter().rposition(|it| it.0 <= promised);
        match found {
            None => oldest.is_none(),
            Some(found) => self.0[oldest.unwrap_or(0)..]
                .iter()
                .any(|it| matches(it, found, &self.0)),
        }
    }
}

/// Returns the recovered attempts at an entry. A record of zeros means the same as none.
pub(crate) fn attempts_at(cursor: &CursorState, position: Position) -> Option<Attempts> {
    let found = cursor.attempts.iter().find(|it| it.0 == position);
    found.map(|it| it.1).filter(|it| *it != Attempts::default())
}

/// Returns the stored form of a delay that starts now.
pub(crate) fn due_ms(delay_ns: u64, now: Now) -> u64 {
    match delay_ns {
        0 => 0,
        _ => now.wall_ms + delay_ns.div_ceil(1_000_000) + 1,
    }
}

/// Returns the monotonic time at which a recovered delay ends, unless it is over.
pub(crate) fn due_ns(attempts: Attempts, now: Now) -> Option<u64> {
    let left_ms = attempts.due_ms.saturating_sub(now.wall_ms);
    (left_ms > 0).then(|| now.mono_ns + left_ms * 1_000_000)
}

//! A reader gets the entries in order. Where it misses one that has not expired, a read fails with a gap,
//! and no read fails so where it misses none.

use pelton::Position;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::History;

#[derive(Default)]
pub(super) struct Gaps {
    last: Option<Position>,
    /// Whether a read has failed since then.
    has_failed: bool,
}

impl Gaps {
    fn on_read(&mut self, topic: usize, next: Position, history: &History<'_>) {
        let has_failed = std::mem::take(&mut self.has_failed);
        let Some(last) = self.last.replace(next) else {
            return;
        };
        assert!(last < next, "the reader gets {next} after {last}");
        if has_failed {
            let is_adjacent = (next.ledger, next.entry) == (last.ledger, last.entry + 1);
            assert!(!is_adjacent, "a read has failed between {last} and {next}");
            return;
        }
        for &serial in &history.topics[topic].entries {
            let entry = &history.entries[serial];
            let is_between = entry.position.is_some_and(|it| last < it && it < next);
            assert!(
                !is_between
                    || entry.partition > 0
                    || entry.original.is_some()
                    || history.may_be_gone(serial),
                "the reader goes from {last} to {next}, and silently skips {entry:?}"
            );
        }
    }
}

impl Checker for Gaps {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::ReaderOpened => *self = Gaps::default(),
            Event::Read { topic, position } => match position {
                Some(position) => self.on_read(topic, position, history),
                None => self.has_failed = true,
            },
            _ => {}
        }
    }
}

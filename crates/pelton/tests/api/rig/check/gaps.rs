//! A reader gets the entries in order. Where it misses one that has not expired, a read fails with a gap,
//! and no read fails so where it misses none.

use std::collections::BTreeSet;

use pelton::Position;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{History, State};

#[derive(Default)]
pub(super) struct Gaps {
    last: Option<Position>,
    /// Whether a read has failed since then.
    has_failed: bool,
    /// The entries that no subscription needed when the reader was opened. It starts with whatever is left,
    /// and a sweep may have freed those from between the others.
    settled: BTreeSet<usize>,
}

impl Gaps {
    fn at_open(history: &History<'_>) -> Gaps {
        let is_settled = |&serial: &usize| {
            let mut jobs = history.subs.iter().filter_map(|it| it.jobs.get(&serial));
            history.entries[serial].position.is_some()
                && jobs.all(|it| !matches!(it.state, State::Waiting { .. } | State::Running { .. }))
        };
        Gaps {
            settled: (0..history.entries.len()).filter(is_settled).collect(),
            ..Gaps::default()
        }
    }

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
                    || self.settled.contains(&serial)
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
            Event::ReaderOpened => *self = Gaps::at_open(history),
            Event::Read { topic, position } => match position {
                Some(position) => self.on_read(topic, position, history),
                None => self.has_failed = true,
            },
            _ => {}
        }
    }
}

//! No member receives anything once its `Stop` has been given.
//!
//! The other checkers cover the rest of the promise: acks after the stop count, and what was only
//! prefetched reaches the next member without an attempt.

use std::collections::BTreeSet;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::History;

#[derive(Default)]
pub(super) struct Stops {
    stopped: BTreeSet<usize>,
}

impl Checker for Stops {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match event {
            Event::Signalled { members } => self.stopped.extend(members),
            Event::Started { attempt, seen, .. } => {
                let by = history.attempts[*attempt].by;
                let is_stopped = self.stopped.contains(&by.member);
                assert!(!is_stopped, "{by:?} gets {seen:?} after its stop");
            }
            _ => {}
        }
    }
}

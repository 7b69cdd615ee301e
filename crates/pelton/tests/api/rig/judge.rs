//! Shows each event to the checkers, and then enters it in the history.

use std::time::Duration;

use pelton::Position;

use super::check::Checker;
use super::event::{Event, Moment, Outcome, Receiver, Seen};
use super::history::History;
use super::plan::Plan;
use super::process::Process;

pub(super) struct Judge<'p> {
    pub(super) history: History<'p>,
    checkers: Vec<Box<dyn Checker>>,
    /// Whether each event is printed.
    pub(super) is_verbose: bool,
}

impl<'p> Judge<'p> {
    pub(super) fn new(plan: &'p Plan, checkers: Vec<Box<dyn Checker>>) -> Judge<'p> {
        Judge {
            history: History::new(plan),
            checkers,
            is_verbose: std::env::var_os("PELTON_SIM_SEED").is_some(),
        }
    }

    pub(super) fn record(&mut self, event: Event) {
        if self.is_verbose {
            println!("{:?}:   {event:?}", self.history.now);
        }
        self.checkers
            .iter_mut()
            .for_each(|it| it.check(&event, &self.history));
        self.history.apply(&event);
        if let Event::Outcome {
            entry,
            outcome: Outcome::Stored(position),
        } = event
        {
            self.place(entry, position);
        }
    }

    /// Returns the entry that was seen in a subscription.
    pub(super) fn identify(&mut self, sub: usize, seen: &Seen) -> usize {
        let entry = self.history.identify(sub, seen);
        self.place(entry, seen.position);
        entry
    }

    /// Records a receive, and returns its attempt.
    pub(super) fn start(&mut self, by: Receiver, seen: Seen) -> usize {
        let entry = self.identify(by.sub, &seen);
        let attempt = self.history.begin(by, entry, &seen);
        self.record(Event::Started {
            attempt,
            entry,
            seen,
        });
        attempt
    }

    fn place(&mut self, entry: usize, position: Position) {
        let known = &mut self.history.entries[entry].position;
        if position != Position::NOWHERE && known.is_none() {
            *known = Some(position);
            self.record(Event::Placed { entry });
        }
    }

    pub(super) fn probe(&mut self, moment: &Moment, process: &mut Process<'_>) {
        if self.is_verbose {
            println!("{:?}:   {moment:?}", self.history.now);
        }
        self.checkers
            .iter_mut()
            .for_each(|it| it.probe(moment, &self.history, process));
    }

    pub(super) fn now(&self) -> Duration {
        self.history.now
    }
}

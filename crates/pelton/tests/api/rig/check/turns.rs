//! A key that may start a job waits only for the jobs on offer, and for one more of each other key.
//! This needs an exact plan without a neighbour.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton::Durability::Memory;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::History;
use crate::rig::step::Step;

/// A partition and a key. The jobs without a key share a turn.
type Lane = (usize, Option<u32>);

#[derive(Default)]
pub(in crate::rig) struct Turns {
    /// For each lane with a job that is ready, since when that is known, and the later starts of each other lane.
    overtaken: BTreeMap<Lane, (Duration, BTreeMap<Lane, usize>)>,
}

fn lane_of(entry: usize, history: &History<'_>) -> Lane {
    (history.entries[entry].partition, history.entries[entry].key)
}

impl Checker for Turns {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let plan = history.plan;
        // Other keys go on while a job is read from disk.
        if plan.topic_of(0).durability != Memory
            && (history.restarts > 0 || history.subs[0].has_sought || plan.has(Step::Move))
        {
            return;
        }
        match *event {
            Event::Started { attempt, entry, .. } if history.attempts[attempt].by.sub == 0 => {
                self.on_start(lane_of(entry, history), history);
            }
            // An offer that is taken back has used its key's turn.
            Event::Cancelled { entry, .. } => _ = self.overtaken.remove(&lane_of(entry, history)),
            Event::Settled { attempt, .. } if !history.is_current(attempt) => {
                self.overtaken.clear()
            }
            Event::Paused { .. }
            | Event::RateSet { .. }
            | Event::TakenBack { .. }
            | Event::Sought { .. } => self.overtaken.clear(),
            _ => {}
        }
    }
}

impl Turns {
    fn on_start(&mut self, lane: Lane, history: &History<'_>) {
        let (plan, since) = (
            &history.plan.subs[0],
            history.now.saturating_sub(history.plan.slack),
        );
        let ready = Vec::from_iter(history.all_ready(0, since).map(|it| lane_of(it, history)));
        self.overtaken
            .retain(|it, _| *it != lane && ready.contains(it));
        let window = plan.windows[0] as usize;
        let on_offer = plan
            .limited_key(lane.1)
            .map_or(window, |_| window.min(plan.key_concurrency));
        // A turn makes its offers before it collects acks. So the ack that has freed a key counts
        // only from the next turn on, and time passes with each turn.
        let overtaken =
            (self.overtaken.iter_mut()).filter(|it| it.0.0 == lane.0 && it.1.0 < history.now);
        for (waiting, (_, others)) in overtaken {
            let starts = others.entry(lane).or_default();
            *starts += 1;
            assert!(
                *starts <= on_offer + 1,
                "{waiting:?} waits for {starts} jobs of {lane:?}"
            );
        }
        for other in ready.into_iter().filter(|&it| it != lane) {
            self.overtaken
                .entry(other)
                .or_insert((history.now, BTreeMap::new()));
        }
    }
}

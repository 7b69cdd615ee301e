//! No message of a cancelled job starts, and a cancel tells how far the job had come.

use pelton::Cancellation::{Cancelled, MayHaveStarted, NotFound};
use pelton::SubscriptionKind::Shared;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{History, State};
use crate::rig::plan::Style;
use crate::rig::step::Step;

pub(super) struct Cancel;

impl Checker for Cancel {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Started {
                attempt,
                entry,
                ref seen,
            } => {
                let state = history.job(history.attempts[attempt].by.sub, entry).state;
                assert_ne!(state, State::Cancelled, "a cancelled job starts: {seen:?}");
            }
            Event::Cancelled { sub, entry, result } if history.plan.is_exact => {
                let (job, plan) = (history.job(sub, entry), &history.plan.subs[sub]);
                let may_prefetch = plan.style != Style::Pool
                    || (history.plan.has(Step::ToggleNeighbour) && plan.kind == Shared);
                let is_right = match (job.state, result) {
                    _ if job.is_loose => true,
                    (_, NotFound) if !history.is_owed(sub, entry) => true,
                    (State::Running { attempt }, _) => {
                        result == MayHaveStarted || !history.is_current(attempt)
                    }
                    (State::Waiting { earliest, .. }, _) if earliest > history.now => {
                        result == Cancelled
                    }
                    (State::Waiting { .. } | State::Unsure, MayHaveStarted) => may_prefetch,
                    (State::Waiting { .. }, _) => result == Cancelled,
                    (State::Unsure, _) => true,
                    _ => result == NotFound,
                };
                assert!(is_right, "a cancel gives {result:?} for {job:?}");
            }
            _ => {}
        }
    }
}

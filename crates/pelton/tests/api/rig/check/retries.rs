//! In a pool, due retries and new jobs take turns, so neither waits behind more than one window of the
//! other. In a keyed pool that holds for each key.
//!
//! This needs an exact plan without crashes or a neighbour, in which a read takes less than the slack.

use std::collections::{BTreeMap, BTreeSet};

use pelton::SubscriptionKind::Shared;

use super::Checker;
use crate::rig::event::{Event, How};
use crate::rig::history::History;

/// A partition, and in a keyed pool a key.
type Lane = (usize, Option<u32>);

#[derive(Default)]
pub(in crate::rig) struct Retries {
    /// The entries that have failed or were postponed, and have not started since.
    waiting: BTreeSet<usize>,
    /// Whether the last starts of each lane were retries, and how many of them were ahead of a job of
    /// the other kind.
    streaks: BTreeMap<Lane, (bool, u32)>,
}

impl Checker for Retries {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Settled { attempt, how } if history.attempts[attempt].by.sub == 0 => {
                let is_retry = matches!(
                    how,
                    How::Nack | How::NackAfter(_) | How::Postpone(_) | How::Error
                );
                if is_retry && history.is_current(attempt) {
                    self.waiting.insert(history.attempts[attempt].entry);
                }
            }
            Event::Started { attempt, entry, .. } if history.attempts[attempt].by.sub == 0 => {
                self.on_start(entry, history);
            }
            // An offer that is taken back has used its turn.
            Event::Paused { .. }
            | Event::RateSet { .. }
            | Event::TakenBack { .. }
            | Event::Cancelled { .. } => {
                self.streaks.clear();
            }
            Event::Sought { .. } => *self = Retries::default(),
            _ => {}
        }
    }
}

impl Retries {
    fn on_start(&mut self, entry: usize, history: &History<'_>) {
        let plan = &history.plan.subs[0];
        let lane_of = |it: usize| {
            let sent = &history.entries[it];
            (sent.partition, sent.key.filter(|_| plan.kind != Shared))
        };
        // A job that has returned in another way can be of either kind.
        let is_retry = |it: usize| match history.job(0, it).starts {
            0 => Some(false),
            _ => self.waiting.contains(&it).then_some(true),
        };
        let (lane, kind) = (lane_of(entry), is_retry(entry));
        let mut ready = history.all_ready(0, history.now.saturating_sub(history.plan.slack));
        let is_ahead = ready.any(|it| lane_of(it) == lane && is_retry(it) == kind.map(|it| !it));
        self.waiting.remove(&entry);
        // With a limit of 1, the order of a key wins.
        let Some(kind) =
            kind.filter(|_| is_ahead && (lane.1.is_none() || plan.key_concurrency > 1))
        else {
            self.streaks.remove(&lane);
            return;
        };
        let earlier = self.streaks.get(&lane).filter(|it| it.0 == kind);
        let streak = earlier.map_or(0, |it| it.1) + 1;
        self.streaks.insert(lane, (kind, streak));
        let on_offer = lane.1.map_or(u32::MAX, |_| plan.key_concurrency as u32);
        assert!(
            streak <= plan.windows[0].min(on_offer) + 1,
            "entry {entry} is start {streak} of its kind ahead of the other kind"
        );
    }
}

//! On an ordered subscription, no later entry of the partition or of the key starts between a failure and
//! its retry, and the retry does not start before its delay. `Keys` and `Backoff` check that for pools.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pelton::SubscriptionKind::KeyShared;

use super::Checker;
use crate::rig::event::{Event, How};
use crate::rig::history::{History, State};

#[derive(Default)]
pub(super) struct OrderedRetries {
    /// The first attempt of the last delivery of each entry and its redelivery count, by subscription and entry.
    latest: BTreeMap<(usize, usize), (usize, u32)>,
    /// The entries that have failed and not started since, with the time of that and the earliest of the retry.
    failed: BTreeMap<(usize, usize), (Duration, Duration)>,
    /// The entries that may have left their subscriptions.
    settled: BTreeSet<(usize, usize)>,
    /// For the entries that are received message by message: the last index, and those that have failed.
    parts: BTreeMap<(usize, usize), (u8, BTreeSet<u8>)>,
    /// The messages of those that were acked.
    acked: BTreeSet<((usize, usize), u8)>,
    /// By subscription, the number of attempts at its last failure. The earlier ones may be stale.
    stale_end: BTreeMap<usize, usize>,
}

impl OrderedRetries {
    fn on_start(&mut self, sub: usize, entry: usize, history: &History<'_>) {
        if let Some((_, earliest)) = self.failed.remove(&(sub, entry)) {
            assert!(
                earliest <= history.now,
                "s{sub} retries entry {entry} before {earliest:?}"
            );
        }
        let (later, is_keyed) = (
            &history.entries[entry],
            history.plan.subs[sub].kind == KeyShared,
        );
        // A stale delivery has completed the entry, so this one is a duplicate that was prefetched before.
        // The rewind of a key recalls only unacked entries, but any other rewind voids the whole queue.
        if is_keyed && history.job(sub, entry).state == State::AckedLate {
            return;
        }
        for (&(_, failed), &(failed_at, _)) in self.failed.range((sub, 0)..=(sub, usize::MAX)) {
            let earlier = &history.entries[failed];
            let is_behind = later.partition == earlier.partition
                && later.position > earlier.position
                && (!is_keyed || (later.key.is_some() && later.key == earlier.key));
            // If the clock is set back to before its delivery time, the entry leaves the order until then.
            let may_have_left = history.may_be_delayed_again(failed, failed_at);
            assert!(
                !(is_behind
                    && !may_have_left
                    && history.is_owed(sub, failed)
                    && history.job(sub, failed).deaths == 0),
                "entry {entry} overtakes the retry of {failed} in s{sub}"
            );
        }
    }

    fn on_settled(&mut self, attempt: usize, how: How, history: &History<'_>) {
        let (by, entry) = (
            history.attempts[attempt].by,
            history.attempts[attempt].entry,
        );
        let (job, plan) = ((by.sub, entry), &history.plan.subs[by.sub]);
        if self.parts.contains_key(&job) {
            return self.on_part_settled(attempt, how, history);
        }
        let latest = self.latest.get(&job).filter(|it| it.0 == attempt);
        let delay = match how {
            How::Nack => latest.map_or(Duration::ZERO, |it| plan.backoff_after(it.1)),
            How::NackAfter(delay) | How::Postpone(delay) => delay,
            How::Release => Duration::ZERO,
            How::Extend(_) | How::AckPart => return,
            _ => return self.on_left(job),
        };
        let stale_end = self.stale_end.insert(by.sub, history.attempts.len());
        // The nack of a stale delivery is ignored, and with it its delay.
        let is_current = plan.members == 1 && by.timeout.is_none() && stale_end <= Some(attempt);
        if latest.is_some() && !self.settled.contains(&job) {
            self.failed.insert(
                job,
                (history.now, history.now + delay * u32::from(is_current)),
            );
        }
    }

    /// The delay of a batch depends on all its messages, so only the order is checked.
    fn on_part_settled(&mut self, attempt: usize, how: How, history: &History<'_>) {
        let of = &history.attempts[attempt];
        let (job, index) = ((of.by.sub, of.entry), of.labels[0].index);
        let failing = &mut self.parts.get_mut(&job).unwrap().1;
        match how {
            How::Extend(_) => {}
            How::Nack | How::NackAfter(_) | How::Postpone(_) | How::Release => {
                self.stale_end.insert(job.0, history.attempts.len());
                if self.latest.get(&job).is_some_and(|it| it.0 <= attempt)
                    && !self.acked.contains(&(job, index))
                    && !self.settled.contains(&job)
                {
                    failing.insert(index);
                    self.failed.insert(job, (history.now, Duration::ZERO));
                }
            }
            How::Ack => {
                self.acked.insert((job, index));
                if failing.remove(&index) && failing.is_empty() {
                    self.failed.remove(&job);
                }
            }
            _ => self.on_left(job),
        }
    }

    fn on_left(&mut self, job: (usize, usize)) {
        self.failed.remove(&job);
        self.settled.insert(job);
    }
}

impl Checker for OrderedRetries {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let is_checked = |attempt: usize| {
            let plan = &history.plan.subs[history.attempts[attempt].by.sub];
            !plan.is_individual() && !plan.writes()
        };
        match *event {
            Event::Retried { sub, chosen, .. } => {
                let own = self.failed.range_mut((sub, 0)..=(sub, usize::MAX));
                (own.filter(|it| history.is_chosen(it.0.1, chosen)))
                    .for_each(|it| it.1.1 = Duration::ZERO);
            }
            Event::Started {
                attempt,
                entry,
                ref seen,
            } if is_checked(attempt) => {
                let sub = history.attempts[attempt].by.sub;
                self.on_start(sub, entry, history);
                let index = seen.messages[0].label.index;
                let previous = match seen.is_part {
                    true => self.parts.insert((sub, entry), (index, BTreeSet::new())),
                    false => self.parts.remove(&(sub, entry)),
                };
                if !seen.is_part || previous.is_none_or(|it| it.0 >= index) {
                    (self.latest).insert((sub, entry), (attempt, seen.redeliveries));
                }
            }
            Event::Settled { attempt, how } if is_checked(attempt) => {
                self.on_settled(attempt, how, history);
            }
            Event::Cancelled { sub, entry, .. } => self.on_left((sub, entry)),
            Event::TakenBack { sub, .. } => _ = self.stale_end.insert(sub, history.attempts.len()),
            Event::SeekBegun { .. }
            | Event::Sought { .. }
            | Event::Doubted { .. }
            | Event::Deleted { .. }
            | Event::Stopped { .. } => {
                self.latest.clear();
                self.failed.clear();
            }
            _ => {}
        }
    }
}

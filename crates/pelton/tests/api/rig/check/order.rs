//! A topic stores the entries of each producer in order, and after all that had a receipt when they
//! were sent. A subscription delivers them in that order wherever its type promises it.

use std::collections::BTreeMap;

use pelton::Position;
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};

use super::Checker;
use crate::rig::event::{Event, How, Seen};
use crate::rig::history::History;
use crate::rig::step::Step;

#[derive(Default)]
pub(super) struct Order {
    /// The position of each entry, by its producer, topic and serial.
    sent: BTreeMap<(usize, usize, usize), Position>,
    /// The entry with the highest known position, by topic, partition and the number of sends then.
    highest: BTreeMap<(usize, usize, usize), usize>,
    /// The last entry that has started for the first time, by subscription, partition and key.
    first_starts: BTreeMap<(usize, usize, Option<u32>), Position>,
    /// The last delivery of each Exclusive consumer without an ack timeout.
    deliveries: BTreeMap<usize, (Position, u8)>,
    /// How often each such consumer may still go back.
    rewinds: BTreeMap<usize, u32>,
}

impl Order {
    fn check_stored(&mut self, serial: usize, history: &History<'_>) {
        let entry = &history.entries[serial];
        let (Some(producer), Some(position)) = (entry.producer, entry.position) else {
            return;
        };
        let own = |it| (producer, entry.topic, it);
        let before = self.sent.range(own(0)..own(serial)).next_back();
        let after = self.sent.range(own(serial)..own(usize::MAX)).next();
        let is_in_order =
            before.is_none_or(|it| *it.1 < position) && after.is_none_or(|it| *it.1 > position);
        assert!(is_in_order, "{entry:?} is stored out of order");
        self.sent.insert(own(serial), position);

        let at = |sends| (entry.topic, entry.partition, sends);
        let highest_at = |sends| {
            let known = self.highest.range(at(0)..=at(sends)).next_back();
            known
                .map(|it| &history.entries[*it.1])
                .filter(|it| !it.may_be_lost)?
                .position
        };
        assert!(
            entry.may_be_lost || highest_at(serial) < Some(position),
            "{entry:?} precedes an earlier receipt"
        );
        if highest_at(usize::MAX) < Some(position) {
            self.highest.insert(at(history.entries.len()), serial);
        }
    }

    fn check_start(&mut self, attempt: usize, seen: &Seen, history: &History<'_>) {
        let (by, serial) = (
            history.attempts[attempt].by,
            history.attempts[attempt].entry,
        );
        let (plan, entry) = (&history.plan.subs[by.sub], &history.entries[serial]);
        let joins_late = entry.due.is_some() && !plan.is_exactly_once();
        if plan.kind == Exclusive && by.timeout.is_none() && !joins_late {
            let place = (seen.position, seen.messages[0].label.index);
            if self
                .deliveries
                .insert(by.member, place)
                .is_some_and(|last| last >= place)
            {
                let left = self.rewinds.entry(by.member).or_default();
                *left = (left.checked_sub(1))
                    .unwrap_or_else(|| panic!("s{} goes back to {seen:?} without a cause", by.sub));
            }
        }
        // A delayed entry joins the order when it is due, and a suspect of a crash waits its turn.
        let keeps_order = history.keeps_key_order(by.sub, entry.key);
        let is_unordered = plan.kind == Shared || (by.is_pool && !keeps_order);
        let is_exempt = joins_late || (history.crashes > 0 && is_unordered);
        // A consumer can still receive what was evicted from its window, after its key has moved on.
        let may_be_late = !by.is_pool
            && plan.members > 1
            && (plan.keep_newest.is_some() || history.may_be_gone(serial));
        let is_alone = by.is_pool && !history.plan.has(Step::ToggleNeighbour);
        let is_promised = match plan.kind {
            Shared => is_alone,
            // Two pools can each have a job of a key that allows several at once.
            KeyShared => plan.limited_key(entry.key).is_some() && (keeps_order || is_alone),
            _ => true,
        };
        if is_promised && !(is_exempt || may_be_late) && history.job(by.sub, serial).starts == 0 {
            let lane = (
                by.sub,
                entry.partition,
                entry.key.filter(|_| plan.kind == KeyShared),
            );
            let last = self.first_starts.insert(lane, seen.position);
            assert!(
                last < Some(seen.position),
                "s{} starts {seen:?} after {last:?}",
                by.sub
            );
        }
    }
}

impl Checker for Order {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Placed { entry } => self.check_stored(entry, history),
            Event::Started {
                attempt, ref seen, ..
            } => self.check_start(attempt, seen, history),
            Event::Settled {
                attempt,
                how: How::Nack | How::NackAfter(_) | How::Postpone(_) | How::Release,
            } => {
                *self
                    .rewinds
                    .entry(history.attempts[attempt].by.member)
                    .or_default() += 1;
            }
            Event::TakenBack { ref members, .. } => members
                .iter()
                .for_each(|it| *self.rewinds.entry(*it).or_default() += 1),
            Event::Sought { sub, .. } | Event::Doubted { sub } => {
                self.first_starts.retain(|it, _| it.0 != sub);
                let own = history.attempts.iter().filter(|it| it.by.sub == sub);
                own.for_each(|it| _ = self.deliveries.remove(&it.by.member));
            }
            Event::Deleted { topic } => self
                .first_starts
                .retain(|it, _| history.plan.subs[it.0].topic != topic),
            Event::Stopped { .. } => self.first_starts.clear(),
            _ => {}
        }
    }
}

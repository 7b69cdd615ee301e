//! A destination stores an output no more often than a handler has forwarded it. An exactly-once
//! stage between synced topics stores it once. Both keep the order of each producer.

use std::collections::{BTreeMap, BTreeSet};

use pelton::{Durability, Position, SubscriptionKind};

use super::Checker;
use crate::rig::event::{Event, How};
use crate::rig::history::History;
use crate::rig::label::Label;
use crate::rig::plan::Style;
use crate::rig::step::Step;

#[derive(Default)]
pub(super) struct Pipeline {
    /// How often each subscription has acked a message that it forwards.
    acks: BTreeMap<(usize, Label), usize>,
    /// The positions of each output, by its destination and the producer of its original.
    outputs: BTreeMap<(usize, usize, Label), Vec<Position>>,
    /// The entries that later ones may overtake in a subscription, because they wait for a delay
    /// or for the backoff after a nack. They join the order when they are due.
    late: BTreeSet<(usize, usize)>,
}

impl Checker for Pipeline {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let plan = history.plan;
        match *event {
            Event::Settled {
                attempt,
                how: How::Ack,
            } if plan.subs[history.attempts[attempt].by.sub].forwards() => {
                let attempt = &history.attempts[attempt];
                for &label in &attempt.labels {
                    *self.acks.entry((attempt.by.sub, label)).or_default() += 1;
                }
            }
            Event::Settled {
                attempt,
                how: How::Nack,
            } => {
                let attempt = &history.attempts[attempt];
                let sub = &plan.subs[attempt.by.sub];
                if sub.forwards() && sub.kind == SubscriptionKind::Shared {
                    self.late.insert((attempt.by.sub, attempt.entry));
                }
            }
            Event::Started {
                entry, ref seen, ..
            } => {
                let (to, original) = (
                    history.entries[entry].topic,
                    &history.entries[seen.serial()],
                );
                let feeds = |it: &usize| {
                    plan.subs[*it].forwards() && plan.subs[*it].destinations.contains(&to)
                };
                let Some(sub) = (0..plan.subs.len())
                    .find(feeds)
                    .filter(|_| original.topic != to)
                else {
                    return;
                };
                // A returned dead letter is a new entry with the same label.
                if history.has_returns {
                    return;
                }
                let is_synced = [to, plan.subs[sub].topic]
                    .iter()
                    .all(|&it| plan.topics[it].durability == Durability::Synced);
                let is_exact =
                    plan.subs[sub].style != Style::Handler && (is_synced || history.restarts == 0);
                if original.due.is_some() && !plan.subs[sub].is_exactly_once() {
                    self.late.insert((sub, seen.serial()));
                }
                for label in seen.labels() {
                    let name = |label| (to, original.producer.unwrap(), label);
                    let positions = self.outputs.entry(name(label)).or_default();
                    if positions.contains(&seen.position) {
                        continue;
                    }
                    positions.push(seen.position);
                    let input = if plan.subs[sub].destinations.len() > 1 {
                        Label { part: 0, ..label }
                    } else {
                        label
                    };
                    let acks = self.acks.get(&(sub, input)).copied().unwrap_or(0);
                    assert!(
                        positions.len() <= if is_exact { acks.min(1) } else { acks },
                        "t{to} has {label:?} at {positions:?}"
                    );
                    let is_late = |it: Label| self.late.contains(&(sub, it.serial));
                    if is_late(label) {
                        continue;
                    }
                    if is_exact || (original.run == history.restarts && !plan.has(Step::Reopen)) {
                        let before = self
                            .outputs
                            .range(name(Label::default())..name(label))
                            .rfind(|it| !is_late(it.0.2));
                        assert!(
                            before.is_none_or(|it| it.1[0] <= seen.position),
                            "t{to} has {label:?} before {before:?}"
                        );
                        let last = Label::first_of(usize::MAX);
                        let after = self.outputs.range(name(label)..name(last)).nth(1);
                        assert!(
                            after.is_none_or(|it| it.1[0] >= seen.position),
                            "t{to} has {label:?} after {after:?}"
                        );
                    }
                }
            }
            _ => {}
        }
    }
}

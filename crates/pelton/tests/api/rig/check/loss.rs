//! Every stored message reaches each lossless subscription, and leaves it only by an ack, a cancel
//! or as a dead letter. A lossy subscription gets the newest.
//!
//! That includes what the engine moves between durable topics: a dead letter, its return, the
//! output of a stage, that of an atomic write and the follow-up of a job. After a crash or a power
//! cut, none is in neither topic.

use std::collections::{BTreeMap, BTreeSet};

use pelton::error::WriteError;
use pelton::{Durability, InitialPosition};

use super::Checker;
use crate::rig::event::{Event, How, Moment, Outcome};
use crate::rig::history::{History, State};
use crate::rig::label::Label;
use crate::rig::plan::Style;
use crate::rig::process::Process;

#[derive(Default)]
pub(super) struct Loss {
    /// The messages that each subscription has acked, or whose dead letters have been read.
    finished: BTreeSet<(usize, Label)>,
    /// The serials that each subscription has cancelled or skipped, and the one below which it may
    /// have skipped any.
    cancelled: BTreeSet<(usize, usize)>,
    skipped: BTreeMap<usize, usize>,
    /// The messages that have been forwarded to each topic, with the subscription that did it.
    forwarded: BTreeMap<(usize, Label), usize>,
    /// The inputs of writes whose outcome is hidden, with an output of each.
    handed: BTreeMap<(usize, Label), Vec<Option<usize>>>,
}

fn labels_of(serial: usize, history: &History<'_>) -> impl Iterator<Item = Label> {
    (0..history.entries[serial].messages as u8).map(move |index| Label {
        serial,
        index,
        part: 0,
    })
}

impl Loss {
    fn is_excused(&self, sub: usize, serial: usize, history: &History<'_>) -> bool {
        let is_skipped = self.skipped.get(&sub).is_some_and(|&end| serial < end);
        is_skipped || history.may_be_gone(serial) || self.cancelled.contains(&(sub, serial))
    }

    fn is_accounted_for(&self, sub: usize, label: Label, history: &History<'_>) -> bool {
        let has_arrived = |&output: &usize| {
            let mut subs = history.plan.subs_of(history.entries[output].topic);
            let is_noticed = subs
                .any(|it| it.1.keep_newest.is_none() && !self.is_excused(it.0, output, history));
            history.entries[output].position.is_some() || !is_noticed
        };
        let mut writes = self.handed.get(&(sub, label)).into_iter().flatten();
        self.finished.contains(&(sub, label))
            || self.is_excused(sub, label.serial, history)
            || writes.any(|it| it.as_ref().is_none_or(has_arrived))
    }

    fn on_ack(&mut self, sub: usize, labels: &[Label], history: &History<'_>) {
        let plan = &history.plan.subs[sub];
        for &label in labels
            .iter()
            .filter(|_| plan.destinations.iter().any(|&it| plan.copies_to(it)))
        {
            let parts = label.parts().filter(|_| plan.destinations.len() > 1);
            self.forwarded
                .extend(parts.map(|it| ((plan.destinations[0], it), sub)));
            self.forwarded
                .extend(plan.destinations.last().map(|&it| ((it, label), sub)));
        }
        self.finished.extend(labels.iter().map(|&it| (sub, it)));
    }

    fn check_sub(&self, sub: usize, history: &History<'_>) {
        let (plan, topic) = (
            &history.plan.subs[sub],
            &history.topics[history.plan.subs[sub].topic],
        );
        let entries = topic.entries.iter().map(|&it| (it, &history.entries[it]));
        let stored = entries
            .clone()
            .filter(|it| matches!(it.1.outcome, Outcome::Stored(_)));
        if plan.keep_newest.is_some() {
            // A later entry of which the program knows nothing may have replaced the newest one.
            let is_known = !topic.has_copies
                && !entries
                    .clone()
                    .any(|it| it.1.may_be_lost || matches!(it.1.outcome, Outcome::Hidden(_)));
            if let Some((newest, _)) = stored.max_by_key(|it| it.1.position).filter(|_| is_known) {
                // A seek resets the starts, but does not bring back an entry that an ack has removed.
                let job = history.job(sub, newest);
                let was_acked = |label| self.finished.contains(&(sub, label));
                let is_removed = job.is_optional && labels_of(newest, history).all(was_acked);
                let has_arrived =
                    job.starts > 0 || is_removed || self.is_excused(sub, newest, history);
                assert!(has_arrived, "s{sub} never got its newest entry, {newest}");
            }
            return;
        }
        for (serial, entry) in stored {
            let job = history.job(sub, serial);
            let is_waiting =
                matches!(job.state, State::Waiting { .. }) && history.is_owed(sub, serial);
            let mut labels = labels_of(serial, history);
            assert!(
                !is_waiting && labels.all(|it| self.is_accounted_for(sub, it, history)),
                "s{sub} has lost entry {serial}: {entry:?}, {job:?}"
            );
        }
        for (&(_, label), &by) in self.forwarded.iter().filter(|it| it.0.0 == plan.topic) {
            let is_known = self.is_accounted_for(sub, label, history)
                || self.is_excused(by, label.serial, history);
            assert!(
                is_known,
                "s{sub} never got {label:?}, which s{by} has forwarded"
            );
        }
    }
}

impl Checker for Loss {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Settled { attempt, how } => {
                let (sub, labels) = (
                    history.attempts[attempt].by.sub,
                    &history.attempts[attempt].labels,
                );
                match how {
                    How::Ack | How::AckLater => self.on_ack(sub, labels, history),
                    How::AckPart => self.finished.extend(labels.last().map(|&it| (sub, it))),
                    How::Reject if !history.plan.keeps_letters(sub) => {
                        self.finished.extend(labels.iter().map(|&it| (sub, it)));
                    }
                    _ => {}
                }
            }
            Event::Written { write, ref result } => {
                let write = &history.writes[write];
                for input in write.inputs.iter().map(|&it| &history.attempts[it]) {
                    for name in input.labels.iter().map(|&it| (input.by.sub, it)) {
                        match result {
                            Ok(_) => _ = self.finished.insert(name),
                            Err(WriteError::Unknown { .. }) => self
                                .handed
                                .entry(name)
                                .or_default()
                                .push(write.outputs.first().copied()),
                            Err(_) => {}
                        }
                    }
                }
            }
            Event::Letter { sub, ref seen } => {
                self.finished.extend(seen.labels().map(|it| (sub, it)));
                // A job can use up its attempts while its ack waits for a follow-up, and so can the
                // input of a handler whose output is held.
                if matches!(
                    history.plan.subs[sub].style,
                    Style::Workers | Style::Handler
                ) {
                    let is_dead = |label: Label| label.serial == seen.serial();
                    (self.forwarded).retain(|it, by| *by != sub || !is_dead(it.1));
                }
            }
            Event::Cancelled { sub, entry, .. } => {
                self.cancelled
                    .insert((sub, history.entries[entry].original.unwrap_or(entry)));
            }
            Event::Sought {
                is_rewind: true, ..
            } => {}
            Event::Sought {
                sub,
                to: InitialPosition::Earliest,
                is_new,
                ..
            } if !is_new || history.plan.topic_of(sub).is_retained => {}
            Event::Sought {
                sub,
                to: InitialPosition::At(first),
                is_new: false,
                ..
            } if !history.topics[history.plan.subs[sub].topic].has_copies => {
                let skipped = history.subs[sub]
                    .jobs
                    .keys()
                    .filter(|&&it| history.entries[it].position < Some(first));
                self.cancelled.extend(skipped.map(|&it| (sub, it)));
            }
            Event::Sought { sub, .. } | Event::Doubted { sub } => {
                _ = self.skipped.insert(sub, history.entries.len())
            }
            Event::Stopped { .. } => {
                self.forwarded
                    .retain(|it, _| history.plan.topics[it.0].durability != Durability::Memory);
            }
            _ => {}
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, _: &mut Process<'_>) {
        if let Moment::Drained = moment {
            let subs = (0..history.subs.len()).filter(|&it| history.plan.subs[it].members > 0);
            subs.for_each(|it| self.check_sub(it, history));
        }
    }
}

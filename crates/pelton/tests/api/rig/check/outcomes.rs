//! A send fails only for a cause, and a topic stores each sequence number once.

use std::collections::BTreeMap;

use pelton::Position;

use super::Checker;
use crate::rig::event::{Event, Outcome, Refusal};
use crate::rig::history::History;
use crate::rig::plan::Limit;
use crate::rig::step::Step;

#[derive(Default)]
pub(super) struct Outcomes {
    /// The last entry with a sequence number that each topic has stored.
    numbered: BTreeMap<usize, usize>,
    /// The number of entries that had been sent when each topic was terminated.
    terminated_at: BTreeMap<usize, usize>,
}

impl Checker for Outcomes {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Outcome {
                entry: serial,
                ref outcome,
            } => {
                let (entry, plan) = (&history.entries[serial], history.plan);
                let topic = &plan.topics[entry.topic];
                let is_too_large = plan.is_too_large(entry.bytes, entry.run);
                let has_cause = match outcome {
                    Outcome::Stored(_) => !entry.is_resent && !is_too_large,
                    Outcome::Duplicate(original) => {
                        entry.id.is_some() || (entry.is_resent && *original == Position::NOWHERE)
                    }
                    Outcome::Refused(Refusal::Unsent) => true,
                    Outcome::Refused(Refusal::DiskFull) => {
                        plan.has(Step::FillDisk) || plan.reads_backlogs
                    }
                    Outcome::Refused(Refusal::MemoryFull) => {
                        plan.is_tight() && (entry.id.is_some() || topic.is_compacted)
                    }
                    // A topic's only subscription is missing while it is created again.
                    Outcome::Refused(Refusal::Unclaimed) => {
                        let is_kept = topic.is_retained || plan.subs_of(entry.topic).count() > 1;
                        topic.durability == pelton::Durability::Memory && !is_kept
                    }
                    // The program reads its dead letters only now and then.
                    Outcome::Refused(Refusal::UnreadLetters) => {
                        let mut jobs = (plan.subs_of(entry.topic))
                            .flat_map(|it| history.subs[it.0].jobs.values());
                        topic.durability == pelton::Durability::Memory
                            && jobs.any(|it| it.deaths > 0)
                    }
                    Outcome::Refused(Refusal::Quota) => topic.may_refuse() && !entry.is_follow_up,
                    Outcome::Refused(Refusal::Terminated) => {
                        let is_earlier = self.terminated_at.get(&entry.topic) > Some(&serial);
                        // After a restart, the program sends some entries again.
                        history.topics[entry.topic].is_terminated
                            && !(is_earlier && entry.run == history.restarts)
                    }
                    Outcome::Refused(Refusal::DelayTooLong) => {
                        entry.due.is_some() && matches!(topic.limits[0], Limit::Ttl { .. })
                    }
                    Outcome::Refused(Refusal::TooLarge) => is_too_large,
                    Outcome::Pending | Outcome::Hidden(_) => history.is_broken,
                };
                assert!(has_cause, "{outcome:?} for {entry:?}");
                if entry.sequence.is_some() && matches!(outcome, Outcome::Stored(_)) {
                    self.numbered.insert(entry.topic, serial);
                }
            }
            Event::Terminated { topic } if !history.topics[topic].is_terminated => {
                self.terminated_at.insert(topic, history.entries.len());
            }
            Event::Resumed { topic, last } => {
                let stored = self.numbered.get(&topic).map(|&it| &history.entries[it]);
                let least = stored
                    .filter(|it| !it.may_be_lost)
                    .and_then(|it| it.sequence);
                assert!(
                    last >= least,
                    "t{topic} has forgotten the sequence of {stored:?}"
                );
            }
            _ => {}
        }
    }
}

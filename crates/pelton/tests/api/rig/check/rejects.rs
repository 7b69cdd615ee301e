//! A rejected message of a batch never runs again, and is in exactly one dead letter. No other message is in any.
//!
//! That holds while nothing takes a delivery back, and no letter fails. On an ordered subscription a retry can take back
//! any delivery, whose reject then has no effect. So only the last promise is checked there.

use std::collections::BTreeMap;

use super::Checker;
use crate::rig::event::{Event, How, Moment};
use crate::rig::history::History;
use crate::rig::label::Label;
use crate::rig::process::Process;

#[derive(Default)]
pub(in crate::rig) struct Rejects {
    /// Whether each rejected message has had its letter.
    rejected: BTreeMap<Label, bool>,
}

impl Checker for Rejects {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match event {
            Event::Settled {
                attempt,
                how: How::Reject,
            } => {
                let labels = &history.attempts[*attempt].labels;
                self.rejected.extend(labels.iter().map(|&it| (it, false)));
            }
            Event::Started { seen, .. } if is_individual(history) => assert!(
                seen.labels().all(|it| !self.rejected.contains_key(&it)),
                "a rejected message runs again: {seen:?}"
            ),
            Event::Letter { seen, .. } => {
                for label in seen.labels() {
                    let before = self.rejected.insert(label, true);
                    assert_eq!(before, Some(false), "{label:?} is in a dead letter");
                }
            }
            _ => {}
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, _: &mut Process<'_>) {
        if matches!(moment, Moment::Drained) && is_individual(history) {
            let missing = self.rejected.iter().find(|it| !it.1);
            assert_eq!(missing, None, "a rejected message has no dead letter");
        }
    }
}

fn is_individual(history: &History<'_>) -> bool {
    history.plan.subs[0].is_individual()
}

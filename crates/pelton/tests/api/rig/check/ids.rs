//! A topic stores an id once within its window, and a duplicate names the original.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Checker;
use crate::rig::event::{Event, Outcome};
use crate::rig::history::History;

#[derive(Default)]
pub(super) struct Ids {
    /// The last entry that has been stored with an id, by its topic, partition and id.
    originals: BTreeMap<(usize, usize, u32), usize>,
}

/// Returns whether the id of `first` is still in the window when `second` arrives. It may be
/// although this returns `false`, unless the plan is exact.
fn is_in_window(first: usize, second: usize, history: &History<'_>) -> bool {
    let original = &history.entries[first];
    let window = history.plan.topics[original.topic].id_window;
    // Other ids can be stored in between only if they were sent by now.
    let all = history.topics[original.topic]
        .entries
        .iter()
        .filter(|&&it| it != first && it != second);
    let others = all.map(|&it| &history.entries[it]).filter(|it| {
        let may_be_stored = !matches!(it.outcome, Outcome::Duplicate(_) | Outcome::Refused(_));
        let may_be_later = it.position.is_none() || it.position > original.position;
        it.id.is_some() && it.partition == original.partition && may_be_stored && may_be_later
    });
    // The engine rounds the time of a send down to a millisecond.
    let age = history.now - original.sent.min(history.entries[second].sent);
    let is_young = age + Duration::from_millis(1) <= Duration::from_millis(window.least_ms());
    // Only a running engine can tell a step of the wall clock from time that has passed.
    let may_look_older = history.has_clock_steps && original.run != history.restarts;
    is_young
        && !may_look_older
        && !original.may_be_lost
        && window.ids.is_none_or(|ids| others.count() < ids as usize)
}

impl Checker for Ids {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let (Event::Placed { entry: serial } | Event::Outcome { entry: serial, .. }) = *event
        else {
            return;
        };
        let entry = &history.entries[serial];
        let Some(name) = entry.id.map(|id| (entry.topic, entry.partition, id)) else {
            return;
        };
        match *event {
            Event::Placed { .. } => {
                // The receipts of two producers can arrive in another order than that of their positions.
                let is_repeat = |other: usize| match history.is_at_its_position(other)
                    && history.entries[other].position > entry.position
                {
                    true => is_in_window(serial, other, history),
                    false => is_in_window(other, serial, history),
                };
                assert!(
                    !self.originals.insert(name, serial).is_some_and(is_repeat),
                    "an id is stored twice: {entry:?}"
                );
            }
            Event::Outcome {
                outcome: Outcome::Duplicate(position),
                ..
            } if history.plan.is_exact => {
                let original = self.originals[&name];
                assert_eq!(
                    history.entries[original].position,
                    Some(position),
                    "{entry:?}"
                );
                assert!(
                    is_in_window(original, serial, history),
                    "the id of {entry:?} has left the window"
                );
            }
            Event::Outcome {
                outcome: Outcome::Duplicate(position),
                ..
            } => {
                let all = history.topics[entry.topic]
                    .entries
                    .iter()
                    .filter(|&&it| it != serial);
                let mut same = all
                    .map(|&it| &history.entries[it])
                    .filter(|it| it.id == entry.id);
                let may_be_original =
                    |outcome: &Outcome| matches!(outcome, Outcome::Pending | Outcome::Hidden(_));
                let has_original = same.any(|it| {
                    it.position
                        .map_or(may_be_original(&it.outcome), |at| at == position)
                });
                assert!(has_original, "{entry:?} has no original at {position}");
            }
            _ => {}
        }
    }
}

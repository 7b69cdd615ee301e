//! Unclaimed messages and unread dead letters share a quarter of the memory for backlogs. A send is refused
//! for them only near that bound, and no topic keeps more unclaimed messages than that.

use pelton::Durability::Memory;

use super::Checker;
use crate::rig::event::{Event, Outcome, Refusal};
use crate::rig::history::{Entry, History};
use crate::rig::plan::Limit;

pub(super) struct Unclaimed;

/// The most that a message has beside its payload: its header, key, id and index, or the properties of a letter.
const MESSAGE_EXTRA_BYTES: usize = 400;

fn payload_bytes(entry: &Entry) -> usize {
    entry.bytes * entry.messages as usize
}

/// Returns the most memory that an entry takes. Each buffer may be twice as large as the last one needed.
fn memory_bytes(entry: &Entry) -> usize {
    let bytes = (entry.bytes + MESSAGE_EXTRA_BYTES) * entry.messages as usize;
    2 * pelton_shard::broker::storage::buffer_bytes(bytes) as usize
}

/// Returns the most memory that may have counted towards the bound since the engine started.
fn counted_at_most(history: &History<'_>) -> usize {
    let mut bytes = 0;
    for (serial, entry) in history.entries.iter().enumerate() {
        let plan = &history.plan.topics[entry.topic];
        let is_refused = matches!(entry.outcome, Outcome::Refused(_) | Outcome::Duplicate(_));
        if entry.run != history.restarts || plan.durability != Memory || is_refused {
            continue;
        }
        let subs = || (history.plan.subs_of(entry.topic)).map(|it| &history.subs[it.0]);
        // A topic's only subscription is missing while it is created again.
        let may_be_unclaimed = subs().count() < 2 && subs().all(|it| it.has_sought);
        let letters: u32 = subs()
            .map(|it| it.jobs.get(&serial).map_or(1, |it| it.deaths))
            .sum();
        bytes += memory_bytes(entry) * (usize::from(may_be_unclaimed) + letters as usize);
    }
    bytes
}

impl Checker for Unclaimed {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let Event::Outcome { entry, ref outcome } = *event else {
            return;
        };
        let (plan, entry) = (history.plan, &history.entries[entry]);
        let (topic, bound) = (&plan.topics[entry.topic], plan.memory_bytes / 4);
        let is_unread = |topic| plan.subs_of(topic).count() == 0;
        match outcome {
            Outcome::Refused(Refusal::Unclaimed | Refusal::UnreadLetters) => {
                // The program does not see the copies that nobody receives.
                let has_unseen = |it: usize| {
                    plan.topics[it].durability == Memory
                        && history.topics[it].has_copies
                        && is_unread(it)
                };
                // The last eighth is kept for topics that hold little.
                let counted = counted_at_most(history);
                assert!(
                    counted >= bound / 8 * 7 || (0..plan.topics.len()).any(has_unseen),
                    "{outcome:?} at {counted} of {bound} bytes for {entry:?}"
                );
            }
            Outcome::Stored(_)
                if topic.durability == Memory
                    && is_unread(entry.topic)
                    && !(topic.is_retained || topic.is_compacted)
                    && !topic
                        .limits
                        .iter()
                        .any(|it| matches!(it, Limit::Ttl { .. })) =>
            {
                let all =
                    (history.topics[entry.topic].entries.iter()).map(|&it| &history.entries[it]);
                let kept =
                    all.filter(|it| it.partition == entry.partition && it.position.is_some());
                let bytes: usize = kept.map(payload_bytes).sum();
                assert!(
                    bytes <= bound,
                    "t{} keeps {bytes} unclaimed bytes",
                    entry.topic
                );
            }
            _ => {}
        }
    }
}

//! While the consumers pause, a send waits only if a lossless subscription can end the wait, and
//! `explain` names it. Producers that compete for room share it, and a large message gets its turn.

use pelton::Durability::Memory;

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::History;
use crate::rig::plan::topic_name;
use crate::rig::process::Process;

/// A few times the most that a log accepts before it has to write.
pub(in crate::rig) const FLOOD_BYTES_MAX: usize = 32 << 20;

pub(super) struct Waits;

impl Checker for Waits {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        let plan = history.plan;
        match moment {
            Moment::Paused { waiting } if !waiting.is_empty() => {
                let explanations = process.explain();
                let has_letters = !process.subs_with_letters().is_empty();
                let holds_memory = |it: usize| {
                    plan.topics[it].durability == Memory && (plan.has_lossless(it) || has_letters)
                };
                let has_lossless_memory = (0..plan.topics.len()).any(holds_memory);
                for &at in waiting {
                    let (topic, has_subs) = (&plan.topics[at], plan.subs_of(at).next().is_some());
                    let is_feed = !plan.has_lossless(at) && has_subs && !topic.is_compacted;
                    assert!(!is_feed, "a send to the feed t{at} waits");
                    let may_wait = plan.has_lossless(at)
                        || (topic.durability == Memory && has_lossless_memory);
                    assert!(may_wait, "a send to t{at} waits, but for no consumer");
                    let own = explanations
                        .iter()
                        .filter(|it| it.topic.starts_with(&topic_name(at)));
                    let mut reasons = own.flat_map(|it| &it.reasons);
                    let is_explained = reasons.any(|it| it.why.to_string().contains("sends wait"));
                    // Handlers do not pause. One that gets a token while `explain` runs ends the wait.
                    let is_draining = plan.subs.iter().any(|it| {
                        it.topic == at && it.forwards() && it.rates.iter().any(Option::is_some)
                    });
                    // So does an entry that expires at that moment.
                    let is_expiring = (history.entries.iter())
                        .any(|it| it.expires_ms[0].abs_diff(history.wall_ms) <= 2);
                    assert!(
                        !has_subs || is_explained || is_draining || is_expiring,
                        "explain does not say why sends to t{at} wait: {explanations:?}"
                    );
                }
            }
            // One of them may begin with a long queue, for which there is room at once.
            &Moment::Competed([first, second]) => {
                assert!(
                    first.max(second) < 100 || first.min(second) >= 20,
                    "one producer starves the other: {first} and {second}"
                );
            }
            &Moment::Flooded { bytes } => {
                assert!(bytes < FLOOD_BYTES_MAX, "a large message starves");
            }
            _ => {}
        }
    }
}

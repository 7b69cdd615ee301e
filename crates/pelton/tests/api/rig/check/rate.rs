//! A rate limit is not exceeded, and a pool spends its tokens only on jobs that start.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Checker;
use crate::rig::dice::ms;
use crate::rig::event::{Event, How, Moment};
use crate::rig::history::History;
use crate::rig::plan::{BATCH_MAX, Rate, Style};
use crate::rig::process::Process;
use crate::rig::step::Step;

struct Limit {
    rate: Rate,
    /// What consumers may have prefetched before it was set, in messages.
    prefetched: u32,
    /// For each partition, the time until which the rate pays for the starts so far: at least and
    /// at most.
    paid: Vec<[Duration; 2]>,
}

impl Limit {
    fn time_of(&self, messages: u32) -> Duration {
        self.rate.time_of(messages)
    }
}

#[derive(Default)]
pub(super) struct Rates {
    limits: BTreeMap<usize, Limit>,
    /// By its member number, the entry that each stage has dropped and not received again.
    dropped: BTreeMap<usize, usize>,
}

impl Checker for Rates {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let now = history.now;
        match *event {
            Event::RateSet {
                sub,
                rate: Some(rate),
                is_new,
            } => {
                let plan = &history.plan.subs[sub];
                let window = plan.windows.iter().max().unwrap() + BATCH_MAX;
                let mut limit = Limit {
                    rate,
                    prefetched: if !is_new && !plan.is_pool() {
                        window * plan.members as u32
                    } else {
                        0
                    },
                    paid: Vec::new(),
                };
                // A change grants no new burst, and earlier deliveries still count.
                let empty = now
                    + limit.time_of(if is_new {
                        0
                    } else {
                        rate.burst + 2 * BATCH_MAX
                    });
                limit.paid = vec![[now, empty]; history.plan.topic_of(sub).partitions.max(1)];
                self.limits.insert(sub, limit);
            }
            Event::RateSet { sub, .. } => _ = self.limits.remove(&sub),
            Event::Stopped { .. } => self.limits.clear(),
            Event::Settled {
                attempt,
                how: How::Nack,
            } => {
                let attempt = &history.attempts[attempt];
                if history.plan.subs[attempt.by.sub].style == Style::Stage {
                    self.dropped.insert(attempt.by.member, attempt.entry);
                }
            }
            Event::Started {
                attempt,
                entry,
                ref seen,
            } => {
                let by = history.attempts[attempt].by;
                // A stage keeps an entry that it drops, so the shard delivers that only once.
                if self.dropped.remove(&by.member) == Some(entry) {
                    return;
                }
                let (plan, entry) = (&history.plan.subs[by.sub], &history.entries[entry]);
                let Some(limit) = self
                    .limits
                    .get_mut(&by.sub)
                    .filter(|_| by.is_pool == plan.is_pool())
                else {
                    return;
                };
                // The limit applies to the first job of a batch.
                let least = if seen.is_part {
                    u32::from(seen.messages[0].label.index == 0)
                } else {
                    seen.messages.len() as u32
                };
                let [at_least, at_most] = limit.paid[entry.partition];
                // A consumer can receive late what was dispatched in time, so only its total
                // counts.
                let from = if plan.style == Style::Consumers || plan.style == Style::Stage {
                    at_least
                } else {
                    at_least.max(now)
                };
                let paid = [
                    from + limit.time_of(least),
                    at_most.max(now) + limit.time_of(entry.messages),
                ];
                limit.paid[entry.partition] = paid;
                // A batch can overdraw the bucket, and also the offers of each pool.
                let (batches, offers) = if by.is_pool {
                    let has_second =
                        plan.is_keyed_pool() && history.plan.has(Step::ToggleNeighbour);
                    let pools = 1 + u32::from(has_second);
                    ((1 + pools) * BATCH_MAX, pools * ms(20))
                } else if matches!(plan.style, Style::Handler | Style::ExactHandler) {
                    // Tokens are taken at the time of the turn's start, and a handler runs later.
                    (BATCH_MAX - 1, ms(1))
                } else {
                    (BATCH_MAX - 1, ms(0))
                };
                let allowed = limit.time_of(limit.rate.burst + batches + limit.prefetched) + offers;
                assert!(
                    paid[0] <= now + allowed,
                    "s{} exceeds its rate with {seen:?}",
                    by.sub
                );
            }
            _ => {}
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        let Moment::Rested { since, free, .. } = moment else {
            return;
        };
        // A neighbour's tokens pay for what it prefetches.
        for &sub in free
            .iter()
            .filter(|_| !history.plan.has(Step::ToggleNeighbour))
        {
            if let (Some(limit), Some(entry)) = (self.limits.get(&sub), history.ready(sub, *since))
            {
                let paid = limit.paid[history.entries[entry].partition][1];
                let has_tokens =
                    paid + limit.time_of(2) <= *since + limit.time_of(limit.rate.burst);
                let whys = process.whys(sub);
                let is_limited = whys
                    .iter()
                    .any(|it| matches!(it, pelton::diagnostics::Why::RateLimited { .. }));
                // The reasons are those of all partitions, and of all topics of the same workers.
                let owner = history.plan.owner(sub);
                let has_several = limit.paid.len() > 1 || history.plan.served(owner).count() > 1;
                assert!(
                    !(has_tokens && is_limited) || has_several,
                    "s{sub} has wasted tokens, and entry {entry} waits: {whys:?}"
                );
            }
        }
    }
}

//! No key of a pool exceeds its concurrency or its rate, whether those are its own or the pool's.
//!
//! `FreeWorkers` checks the other side: a key that is within its limits does not wait.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Checker;
use crate::rig::event::{Event, KeySetting};
use crate::rig::history::History;
use crate::rig::plan::BATCH_MAX;

#[derive(Default)]
pub(super) struct KeyLimits {
    /// The attempts that may still run, by subscription, partition and key.
    running: BTreeMap<(usize, usize, u32), Vec<usize>>,
    /// The time until which the rate pays for the starts so far, by pool, partition and key. Workers
    /// with several topics are one member, with a pool for each subscription.
    paid: BTreeMap<((usize, usize), usize, u32), Duration>,
}

impl Checker for KeyLimits {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        if let Event::KeySet {
            sub,
            key,
            setting: KeySetting::Rate(_),
            ..
        } = *event
        {
            // The key has at most the burst of its new rate.
            self.paid.retain(|it, _| (it.0.1, it.2) != (sub, key));
        }
        let Event::Started {
            attempt,
            entry,
            ref seen,
        } = *event
        else {
            return;
        };
        let (by, sent) = (history.attempts[attempt].by, &history.entries[entry]);
        let plan = &history.plan.subs[by.sub];
        // Limits apply to the first job of a batch.
        let is_rest = seen.is_part && seen.messages[0].label.index > 0;
        let Some(key) = plan
            .limited_key(sent.key)
            .filter(|_| plan.is_keyed_pool() && !is_rest)
        else {
            return;
        };
        if history.key(by.sub, key).is_doubted {
            return;
        }
        let concurrency = history.key_concurrency(by.sub, key);
        let running = self
            .running
            .entry((by.sub, sent.partition, key))
            .or_default();
        running.retain(|&it| {
            let other = &history.attempts[it];
            history.is_current(it) && !other.is_in_write && history.is_owed(by.sub, other.entry)
        });
        running.push(attempt);
        assert!(
            running.len() <= concurrency,
            "s{} runs the attempts {running:?} of one key",
            by.sub
        );

        if let Some(rate) = history.key_rate(by.sub, key) {
            let paid = self
                .paid
                .entry(((by.member, by.sub), sent.partition, key))
                .or_default();
            *paid = history.now.max(*paid) + rate.time_of(seen.messages.len() as u32);
            let excess = concurrency as u32 * BATCH_MAX + BATCH_MAX - 1;
            assert!(
                *paid <= history.now + rate.time_of(rate.burst + excess),
                "a key of s{} exceeds its rate with {seen:?}",
                by.sub
            );
        }
    }
}

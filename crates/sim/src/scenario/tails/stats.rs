//! Compares a topic's statistics with the model.

use std::ops::RangeInclusive;

use pelton_broker::flow::ScopeKind;
use pelton_broker::{SubscriptionStats, TopicStats};

use super::rules::{Model, Sub, held_by};
use crate::check::{Check, ensure};

fn within(what: &str, found: u64, expected: RangeInclusive<u64>) -> Check {
    ensure("statistics", expected.contains(&found), || {
        format!("{what} is {found}, not in {expected:?}")
    })
}

fn same(what: &str, found: u64, expected: u64) -> Check {
    within(what, found, expected..=expected)
}

impl Model {
    /// `permits` returns those of the consumer in a slot.
    pub(super) fn check_stats(&self, stats: &TopicStats, permits: impl Fn(usize) -> i64) -> Check {
        let (new, before) = (&self.entries[self.recovered_end..], self.counted_before);
        let messages: u64 = new.iter().map(|it| u64::from(it.messages)).sum();
        same("messages", stats.messages, before[0] + messages)?;
        let bytes: u64 = new.iter().map(|it| it.bytes as u64).sum();
        same("published bytes", stats.published_bytes, before[1] + bytes)?;
        let subs = self.subs.iter().flatten().count() as u64;
        same("subscriptions", stats.subscriptions.len() as u64, subs)?;
        for found in &stats.subscriptions {
            let index = found.name.parse::<usize>().ok();
            if let Some(sub) = index.and_then(|it| self.subs[it].as_ref()) {
                self.check_backlog(found, sub, &permits)?;
                self.check_throttling(found, sub)?;
            }
        }
        Ok(())
    }

    /// The counts are exact, except that they may include entries that have just expired.
    fn check_backlog(
        &self,
        found: &SubscriptionStats,
        sub: &Sub,
        permits: impl Fn(usize) -> i64,
    ) -> Check {
        let entries = self.live(sub).count() as u64..=sub.unacked().count() as u64;
        within("backlog entries", found.backlog_entries, entries)?;
        let backlog =
            self.messages(self.live(sub), |_| true)..=self.messages(sub.unacked(), |_| true);
        within("backlog messages", found.backlog_messages, backlog)?;
        let held = |holder| {
            let counts = held_by(holder);
            self.messages(self.live(sub), counts)..=self.messages(sub.unacked(), counts)
        };
        for consumer in &found.consumers {
            let slot = consumer.id.slot as usize;
            let own = held(Some(slot));
            within("unacked of a consumer", consumer.unacked_messages, own)?;
            within("unacked", found.unacked_messages, held(None))?;
            let available = consumer.available_permits.cast_unsigned();
            same("permits", available, permits(slot).cast_unsigned())?;
        }
        Ok(())
    }

    fn check_throttling(&self, found: &SubscriptionStats, sub: &Sub) -> Check {
        let paces = [
            (ScopeKind::Topic, &self.pace),
            (ScopeKind::Subscription, &sub.pace),
        ];
        paces.into_iter().try_for_each(|(scope, pace)| {
            let events = found.throttled.events[scope as usize];
            let is_justified = pace.has_run_low || events == [0; 2];
            ensure("throttled at a limit only", is_justified, || {
                format!("{events:?} events by {scope:?} for {}", found.name)
            })
        })
    }
}

//! A lossy subscription of one partition. Its received and missed messages must add up at every entry.

use std::collections::BTreeMap;

use pelton::{Consumer, SubscriptionStats};

use super::process::{Process, number_of, pick};

pub(super) const FEED: &str = "feed";

#[derive(Default)]
pub(super) struct Feed {
    partition: usize,
    limit: u64,
    consumer: Option<Consumer>,
    /// The number of messages before each job, and of all.
    offsets: BTreeMap<usize, u64>,
    sent: u64,
    /// The messages that were received or reported as missed.
    seen: u64,
    /// A restart has discarded the count of drops before this offset.
    forgotten_end: u64,
}

impl Feed {
    pub(super) fn create(process: &mut Process<'_>, partition: usize) -> Feed {
        let limit = pick(process.world, &[1, 3, 8]);
        let consumer = Some(process.subscribe(partition, FEED, |it| it.keep_newest(limit)));
        Feed {
            partition,
            limit,
            consumer,
            ..Feed::default()
        }
    }

    /// Replaces the consumer. The limit and any unreported count stay with the subscription.
    pub(super) fn reopen(&mut self, process: &mut Process<'_>) {
        self.consumer = None;
        self.consumer = Some(process.subscribe(self.partition, FEED, |it| it));
    }

    pub(super) fn on_restart(&mut self) {
        self.forgotten_end = self.oldest_kept();
    }

    pub(super) fn on_sent(&mut self, job: usize, messages: u32) {
        self.offsets.insert(job, self.sent);
        self.sent += u64::from(messages);
    }

    /// Returns the offset of the oldest entry that must not be dropped.
    fn oldest_kept(&self) -> u64 {
        let mut offsets = self.offsets.values().copied();
        offsets
            .rfind(|it| self.sent - it >= self.limit)
            .unwrap_or(0)
    }

    pub(super) fn receive(&mut self) {
        let Some(entry) = self.consumer.as_mut().unwrap().try_recv().unwrap() else {
            return;
        };
        let (offset, missed, seen) = (self.offsets[&number_of(&entry)], entry.missed(), self.seen);
        let expected = seen + missed..=seen.max(self.forgotten_end) + missed;
        assert!(
            expected.contains(&offset),
            "message {offset} follows {seen}, and reports {missed} missed"
        );
        assert!(
            offset <= seen.max(self.oldest_kept()),
            "one of the newest messages was dropped"
        );
        self.seen = offset + u64::from(entry.message_count());
        entry.ack();
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.seen == self.sent
    }

    pub(super) fn check_backlog(&self, stats: &SubscriptionStats) {
        assert_eq!(
            stats.backlog_messages,
            self.sent - self.seen.max(self.oldest_kept()),
            "the feed's backlog"
        );
    }
}

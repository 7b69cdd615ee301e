//! The slowest recent messages of a shard, for the flight recorder.
//!
//! Messages compete only with those of the same subscription, cause and minute, which form a
//! *group*. So neither a slow subscription nor the many messages behind a slow job displace that
//! job, and one incident does not hide the next.

use std::cmp::{Ordering, Reverse};
use std::ops::Range;

use crate::api::SlowMessage;

const MINUTE_NS: u64 = 60_000_000_000;
const MINUTES_KEPT: u64 = 10;
const KEPT_PER_GROUP: usize = 5;
/// This bounds the memory of a shard with thousands of slow subscriptions.
const KEPT_PER_MINUTE: usize = 1_000;

/// Orders the last messages of groups for a full minute, which drops the least. Every group keeps
/// its worst before any keeps a second, and work goes before the waits that it causes.
type Worth = (Reverse<usize>, bool, u64);

#[derive(Debug)]
pub(crate) struct Slowest {
    /// Each with the minute in which it was added. They are ordered by minute, topic, subscription
    /// and cause, and then longest first.
    all: Vec<(u64, SlowMessage)>,
    /// The worth of the last message for which this minute had no room.
    bar: Option<Worth>,
}

impl Slowest {
    pub(crate) fn new() -> Slowest {
        // With room for 64 a minute, a usual load allocates nothing later.
        let all = Vec::with_capacity(64 * (MINUTES_KEPT as usize + 1));
        Slowest { all, bar: None }
    }

    pub(crate) fn add(&mut self, new: SlowMessage, now_ns: u64) {
        let minute = now_ns / MINUTE_NS;
        if self.all.last().is_some_and(|it| it.0 != minute) {
            self.all.drain(..self.expired(now_ns));
            self.bar = None;
        }
        let first = self.all.partition_point(|it| it.0 < minute);
        let mut own = self.equal_in(first..self.all.len(), |it| names(it).cmp(&names(&new)));
        // A long job can be sampled, found by a look and timed by its consumer.
        if let Some(at) = own.clone().find(|&at| is_same_delay(&self.all[at].1, &new)) {
            let old = &self.all[at].1;
            if (old.is_work(), old.took_ns) >= (new.is_work(), new.took_ns) {
                return;
            }
            self.all.remove(at);
            own.end -= 1;
        }
        let group = self.equal_in(own, |it| it.cause().cmp(new.cause()));
        let rivals = &mut self.all[group.clone()];
        let place = rivals.partition_point(|it| it.1.took_ns >= new.took_ns);
        let last = rivals[place..].last().map_or(&new, |it| &it.1);
        let worth = Some(worth_of(last, group.len() + 1));
        if group.len() < KEPT_PER_GROUP && worth > self.bar {
            self.all.insert(group.start + place, (minute, new));
            if self.all.len() - first > KEPT_PER_MINUTE {
                self.drop_least(first);
            }
        } else if let Some(last) = rivals[place..].last_mut() {
            last.1 = new;
            rivals[place..].rotate_right(1);
        }
    }

    /// Returns those of some sorted messages for which `compare` returns `Equal`.
    fn equal_in(
        &self,
        all: Range<usize>,
        compare: impl Fn(&SlowMessage) -> Ordering,
    ) -> Range<usize> {
        let (first, all) = (all.start, &self.all[all]);
        let start = all.partition_point(|it| compare(&it.1).is_lt());
        first + start..first + all.partition_point(|it| compare(&it.1).is_le())
    }

    /// Drops one of the messages from the index `first` on.
    fn drop_least(&mut self, first: usize) {
        let groups = self.all[first..]
            .chunk_by(|(_, a), (_, b)| a.cause() == b.cause() && names(a) == names(b));
        let lasts = groups.scan(first, |end, group| {
            *end += group.len();
            Some((worth_of(&group.last()?.1, group.len()), *end - 1))
        });
        if let Some((worth, at)) = lasts.min() {
            self.all.remove(at);
            self.bar = Some(worth);
        }
    }

    fn expired(&self, now_ns: u64) -> usize {
        (self.all).partition_point(|it| it.0 + MINUTES_KEPT < now_ns / MINUTE_NS)
    }

    pub(crate) fn recent(&self, now_ns: u64) -> Vec<SlowMessage> {
        let recent = &self.all[self.expired(now_ns)..];
        recent.iter().map(|it| it.1.clone()).collect()
    }
}

fn names(message: &SlowMessage) -> (&str, &str) {
    (&message.topic, &message.subscription)
}

fn worth_of(last: &SlowMessage, group_len: usize) -> Worth {
    (Reverse(group_len), last.is_work(), last.took_ns)
}

/// Returns whether two messages of one subscription are measurements of the same time.
fn is_same_delay(a: &SlowMessage, b: &SlowMessage) -> bool {
    let begins_before_end = |a: &SlowMessage, b: &SlowMessage| a.ended_ns < b.ended_ns + a.took_ns;
    // A short job can follow a long wait in its consumer's window, and then both count.
    let leaves_wait = |job: &SlowMessage, wait: &SlowMessage| {
        job.is_work() && !wait.is_work() && 2 * job.took_ns < wait.took_ns
    };
    (a.position, a.stage) == (b.position, b.stage)
        && begins_before_end(a, b)
        && begins_before_end(b, a)
        && !leaves_wait(a, b)
        && !leaves_wait(b, a)
}

#[cfg(test)]
mod tests {
    use pelton_metrics::{Stage, StageTimes};
    use pelton_storage::Position;

    use super::*;
    use crate::api::Runner;

    /// Returns a message that ends at a time of its own, and whose entry is `took_ns`.
    fn message(topic: &str, is_job: bool, took_ns: u64) -> SlowMessage {
        SlowMessage {
            topic: topic.into(),
            subscription: "s".into(),
            position: Position {
                ledger: 1,
                entry: took_ns,
            },
            attempt: 1,
            stage: Stage::Acked,
            took_ns,
            is_job,
            stages_ns: StageTimes::default(),
            ended_ns: 2 * took_ns,
            runner: Runner::Usual,
        }
    }

    fn times(slowest: &Slowest, topic: &str, now_ns: u64) -> Vec<u64> {
        let all = slowest.recent(now_ns).into_iter();
        Vec::from_iter(all.filter(|it| &*it.topic == topic).map(|it| it.took_ns))
    }

    #[test]
    fn each_subscription_and_cause_keeps_its_five_worst() {
        let mut slowest = Slowest::new();
        for took_ns in [3, 9, 1, 7, 5, 8, 2, 6, 4] {
            slowest.add(message("fast", true, took_ns), 0);
            slowest.add(message("slow", true, 100 + took_ns), 0);
            slowest.add(message("slow", false, 200 + took_ns), 0);
        }
        assert_eq!(times(&slowest, "fast", 0), [9, 8, 7, 6, 5]);
        let slow = [209, 208, 207, 206, 205, 109, 108, 107, 106, 105];
        assert_eq!(times(&slowest, "slow", 0), slow);
    }

    #[test]
    fn a_job_replaces_other_measurements_of_it_but_not_another_attempt() {
        let mut slowest = Slowest::new();
        let job = message("t", true, 20);
        for (is_job, took_ns, ended_ns) in [
            (false, 22, 40),
            (true, 15, 40),
            (true, 20, 40),
            (false, 21, 40),
            (true, 10, 50),
        ] {
            slowest.add(
                SlowMessage {
                    took_ns,
                    is_job,
                    ended_ns,
                    ..job.clone()
                },
                0,
            );
        }
        assert_eq!(times(&slowest, "t", 0), [20, 10]);
    }

    #[test]
    fn ten_thousand_slow_topics_take_bounded_memory_and_leave_room_for_a_short_job() {
        let mut slowest = Slowest::new();
        for minute in 0..MINUTES_KEPT + 3 {
            let now_ns = minute * MINUTE_NS;
            slowest.add(message("fast", true, 20), now_ns);
            for number in 0..20_000 {
                let (topic, took_ns) = ((number % 10_000).to_string(), 100_000 - number);
                slowest.add(message(&topic, false, took_ns), now_ns);
            }
            slowest.add(message("fast", true, 21), now_ns);
            let minutes = minute.min(MINUTES_KEPT) as usize + 1;
            assert_eq!(slowest.all.len(), minutes * KEPT_PER_MINUTE);
            assert_eq!(times(&slowest, "fast", now_ns), vec![21; minutes]);
            assert_eq!(times(&slowest, "0", now_ns), vec![100_000; minutes]);
        }
        assert!(slowest.all.capacity() < 12 * KEPT_PER_MINUTE);
    }
}

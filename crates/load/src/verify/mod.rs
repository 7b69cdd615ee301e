//! Detects lost, duplicated and reordered messages, and permit overruns.
//!
//! Each message carries its producer and sequence in a [`Header`]. A watermark per subscription and
//! producer lets an in-order entry be checked in constant time.
//!
//! A run makes these checks:
//!
//! - Each subscription receives each message with its header, length and last byte, and has no
//!   backlog at the end.
//! - No message arrives twice, except those that a producer had to resend, and those that had
//!   arrived or were within the consumers' windows when the server closed a consumer or a Failover
//!   subscription changed its consumers. They are counted as `delivered again`.
//! - Order holds per producer, per key for `Key_Shared`, and at each consumer for Shared. Nacked
//!   messages are exempt. On Shared, so are those that had arrived or were within the windows when
//!   a consumer was dropped, or was closed by the server. On servers other than Pelton, the order
//!   of Shared is not checked, because Pulsar promises none.
//! - A keyed pool runs at most `--key-concurrency` jobs of a key at once. With 1 they are in order,
//!   also across retries. The order of other pools is not checked.
//! - A consumer gets less than one entry beyond its permits. On another server, this is a warning.

mod sequences;

use crate::verify::sequences::Sequences;
use crate::workload::payload::Header;

/// The classification of a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// New and in order.
    InOrder,
    /// New, but preceded by a higher sequence of the same producer and key.
    OutOfOrder,
    /// Already delivered.
    Duplicate,
    /// Already delivered, and allowed to be.
    Repeated,
    /// Never published: the header is missing or names an unknown producer, key or sequence.
    Foreign,
}

/// The anomalies that are permitted for one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allowed {
    pub(crate) reorder: bool,
    pub(crate) repeat: bool,
}

#[derive(Debug)]
struct Subscription {
    name: String,
    producers: Vec<Sequences>,
    acked: u64,
    duplicate: u64,
    foreign: u64,
    out_of_order: u64,
    damaged: u64,
}

#[derive(Debug)]
struct Consumer {
    subscription: usize,
    /// The lowest in-order sequence for each key, up to the highest key seen.
    next: Vec<u64>,
    granted: u64,
    delivered: u64,
    overrun_max: u64,
}

/// Verifies one run. Producers, subscriptions and consumers are identified by index.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    /// Messages published, by producer.
    published: Vec<u64>,
    keys: usize,
    subscriptions: Vec<Subscription>,
    consumers: Vec<Consumer>,
    /// Messages in the largest entry published.
    largest_entry: u64,
    /// The producers whose messages each subscription must receive.
    expected_from: Vec<std::ops::Range<usize>>,
}

impl Verifier {
    /// Creates a verifier for `producers` producers and key ids below `keys`.
    #[must_use]
    pub(crate) fn new(producers: usize, keys: usize) -> Verifier {
        Verifier {
            published: vec![0; producers],
            keys,
            ..Verifier::default()
        }
    }

    /// Adds a subscription that must receive all messages of `producers`. Returns its index.
    pub(crate) fn add_subscription(
        &mut self,
        name: impl Into<String>,
        producers: std::ops::Range<usize>,
    ) -> usize {
        self.subscriptions.push(Subscription {
            name: name.into(),
            producers: self
                .published
                .iter()
                .map(|_| Sequences::default())
                .collect(),
            acked: 0,
            duplicate: 0,
            foreign: 0,
            out_of_order: 0,
            damaged: 0,
        });
        self.expected_from.push(producers);
        self.subscriptions.len() - 1
    }

    /// Adds a consumer and returns its index.
    pub(crate) fn add_consumer(&mut self, subscription: usize) -> usize {
        self.consumers.push(Consumer {
            subscription,
            next: Vec::new(),
            granted: 0,
            delivered: 0,
            overrun_max: 0,
        });
        self.consumers.len() - 1
    }

    /// Returns the sequence for the next message of `producer`.
    #[inline]
    #[must_use]
    pub(crate) fn next_sequence(&self, producer: usize) -> u64 {
        self.published[producer]
    }

    /// Records a published entry of `messages` messages.
    #[inline]
    pub(crate) fn published(&mut self, producer: usize, messages: u64) {
        self.published[producer] += messages;
        self.largest_entry = self.largest_entry.max(messages);
    }

    /// Records `entries` published single-message entries.
    #[inline]
    pub(crate) fn published_each(&mut self, producer: usize, entries: u64) {
        self.published[producer] += entries;
        self.largest_entry = self.largest_entry.max(1);
    }

    /// Records a grant of `messages` permits.
    #[inline]
    pub(crate) fn granted(&mut self, consumer: usize, messages: u64) {
        self.consumers[consumer].granted += messages;
    }

    /// Forgets the permits of a consumer that was attached again.
    pub(crate) fn revoke_permits(&mut self, consumer: usize) {
        let consumer = &mut self.consumers[consumer];
        consumer.granted = consumer.delivered;
    }

    /// Charges a delivered entry against the consumer's permits. Follow with
    /// [`Verifier::delivered`] for each of its messages.
    #[inline]
    pub(crate) fn delivered_entry(&mut self, consumer: usize, messages: u64) {
        let consumer = &mut self.consumers[consumer];
        consumer.delivered += messages;
        let overrun = consumer.delivered.saturating_sub(consumer.granted);
        consumer.overrun_max = consumer.overrun_max.max(overrun);
    }

    /// Records `count` consecutive messages with the producer and key of `first`. Takes constant
    /// time if they are in order. Returns how many were not delivered before.
    #[inline]
    pub(crate) fn delivered_run(&mut self, consumer: usize, first: Header, count: u64) -> u64 {
        if self.take_run(consumer, &first, count) {
            return count;
        }
        let outcomes = (0..count).map(|offset| self.delivered(consumer, Some(first.nth(offset))));
        outcomes
            .filter(|it| matches!(it, Outcome::InOrder | Outcome::OutOfOrder))
            .count() as u64
    }

    /// Records the run if it is exactly the next one expected. Returns whether it was.
    fn take_run(&mut self, consumer: usize, first: &Header, count: u64) -> bool {
        let consumer = &mut self.consumers[consumer];
        let subscription = &mut self.subscriptions[consumer.subscription];
        let producer = first.producer as usize;
        let Some(end) = first.sequence.checked_add(count) else {
            return false;
        };
        let known = self.expected_from[consumer.subscription].contains(&producer)
            && self.published[producer] >= end;
        let Some(next) = consumer.next.get_mut(first.key as usize) else {
            return false;
        };
        if !known || first.sequence < *next {
            return false;
        }
        let taken = subscription.producers[producer].take_run(first.sequence, count);
        if taken {
            *next = end;
        }
        taken
    }

    /// Records one delivered message. `None` is a payload without a header.
    #[inline]
    pub(crate) fn delivered(&mut self, consumer: usize, header: Option<Header>) -> Outcome {
        self.delivered_allowing(consumer, header, Allowed::default())
    }

    /// Like [`Verifier::delivered`], with exceptions.
    #[inline]
    pub(crate) fn delivered_allowing(
        &mut self,
        consumer: usize,
        header: Option<Header>,
        allowed: Allowed,
    ) -> Outcome {
        let consumer = &mut self.consumers[consumer];
        let subscription = &mut self.subscriptions[consumer.subscription];
        let Some(header) = header else {
            subscription.foreign += 1;
            return Outcome::Foreign;
        };
        let producer = header.producer as usize;
        let known = self.expected_from[consumer.subscription].contains(&producer)
            && header.sequence < self.published[producer];
        let key = header.key as usize;
        if !known || key >= self.keys {
            subscription.foreign += 1;
            return Outcome::Foreign;
        }
        if !subscription.producers[producer].observe(header.sequence) {
            if allowed.repeat {
                return Outcome::Repeated;
            }
            subscription.duplicate += 1;
            return Outcome::Duplicate;
        }
        if key >= consumer.next.len() {
            consumer.next.resize(key + 1, 0);
        }
        if header.sequence < consumer.next[key] {
            subscription.out_of_order += u64::from(!allowed.reorder);
            return Outcome::OutOfOrder;
        }
        consumer.next[key] = header.sequence + 1;
        Outcome::InOrder
    }

    /// Excuses the messages that have arrived out of order on a consumer's subscription so far.
    pub(crate) fn excuse_reordered(&mut self, consumer: usize) {
        self.subscriptions[self.consumers[consumer].subscription].out_of_order = 0;
    }

    /// Records a corrupt message, which counts as lost.
    pub(crate) fn damaged(&mut self, consumer: usize) {
        self.subscriptions[self.consumers[consumer].subscription].damaged += 1;
    }

    /// Records an ack of `messages` messages.
    #[inline]
    pub(crate) fn acked(&mut self, consumer: usize, messages: u64) {
        self.subscriptions[self.consumers[consumer].subscription].acked += messages;
    }

    /// Caps a subscription's ack count at the engine's, so that dropped acks are detected. Call
    /// after flushing all acks.
    pub(crate) fn engine_acked(&mut self, name: &str, messages: u64) {
        let found = self
            .subscriptions
            .iter_mut()
            .find(|subscription| subscription.name == name);
        if let Some(subscription) = found {
            subscription.acked = subscription.acked.min(messages);
        }
    }

    /// Returns the number of undelivered or unacked messages across all subscriptions.
    #[must_use]
    pub(crate) fn outstanding(&self) -> u64 {
        self.subscriptions
            .iter()
            .zip(&self.expected_from)
            .map(|(subscription, producers)| {
                let expected: u64 = self.published[producers.clone()].iter().sum();
                let once = subscription.acked.saturating_sub(subscription.duplicate);
                expected.saturating_sub(once)
            })
            .sum()
    }

    /// Returns the number of messages published.
    #[must_use]
    pub(crate) fn published_total(&self) -> u64 {
        self.published.iter().sum()
    }

    /// Compares published and delivered messages. Call when none are in flight.
    #[must_use]
    pub(crate) fn verdict(&self) -> Verdict {
        let mut verdict = Verdict {
            published: self.published_total(),
            permit_overrun_max: self
                .consumers
                .iter()
                .map(|c| c.overrun_max)
                .max()
                .unwrap_or(0),
            permit_overrun_allowed: self.largest_entry.saturating_sub(1),
            ..Verdict::default()
        };
        let mut worst: Option<(u64, &str)> = None;
        for (subscription, producers) in self.subscriptions.iter().zip(&self.expected_from) {
            let expected: u64 = self.published[producers.clone()].iter().sum();
            let distinct: u64 = subscription.producers.iter().map(Sequences::distinct).sum();
            let intact = distinct.saturating_sub(subscription.damaged);
            let lost = expected.saturating_sub(intact);
            let duplicate = subscription.duplicate + subscription.foreign;
            verdict.delivered += intact;
            verdict.expected += expected;
            verdict.acked += subscription.acked.min(distinct);
            verdict.lost += lost;
            verdict.duplicated += duplicate;
            verdict.out_of_order += subscription.out_of_order;
            let unacked = expected.saturating_sub(subscription.acked);
            if lost + duplicate + subscription.out_of_order + unacked > 0
                && worst.is_none_or(|(missing, _)| lost + unacked > missing)
            {
                worst = Some((lost + unacked, &subscription.name));
            }
        }
        verdict.worst_subscription = worst.map(|(_, name)| name.to_owned());
        verdict
    }
}

/// The verification result, in messages summed over all subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Published by the producers.
    pub published: u64,
    /// Expected deliveries: one per message and subscription.
    pub expected: u64,
    /// Distinct messages delivered intact.
    pub delivered: u64,
    /// Acknowledged.
    pub acked: u64,
    /// Never delivered, or delivered corrupt.
    pub lost: u64,
    /// Delivered a second time, or never published.
    pub duplicated: u64,
    /// Delivered after a later message of the same producer and key.
    pub out_of_order: u64,
    /// The largest permit overrun of any consumer.
    pub permit_overrun_max: u64,
    /// The size of the largest entry minus one, since entries are indivisible.
    pub permit_overrun_allowed: u64,
    /// The failing subscription with the most missing messages, if any.
    pub worst_subscription: Option<String>,
}

impl Verdict {
    /// Adds another part of the same run.
    pub fn merge(&mut self, other: &Verdict) {
        self.published += other.published;
        self.expected += other.expected;
        self.delivered += other.delivered;
        self.acked += other.acked;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.out_of_order += other.out_of_order;
        // Keep the overrun that exceeds its allowance most; break ties by size.
        let excess = |v: &Verdict| {
            v.permit_overrun_max
                .saturating_sub(v.permit_overrun_allowed)
        };
        if (excess(other), other.permit_overrun_max) > (excess(self), self.permit_overrun_max) {
            self.permit_overrun_max = other.permit_overrun_max;
            self.permit_overrun_allowed = other.permit_overrun_allowed;
        }
        if self.worst_subscription.is_none() {
            self.worst_subscription
                .clone_from(&other.worst_subscription);
        }
    }

    /// Describes every failed check. Empty if the run passed.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let at = self
            .worst_subscription
            .as_ref()
            .map_or(String::new(), |name| format!(" (worst: {name})"));
        let mut found = Vec::new();
        let mut report = |count: u64, what: &str| {
            if count > 0 {
                found.push(format!("{count} messages {what}{at}"));
            }
        };
        report(self.lost, "lost");
        report(self.duplicated, "delivered twice or never published");
        report(self.out_of_order, "out of order");
        report(self.expected.saturating_sub(self.acked), "not acked");
        if self.permit_overrun_max > self.permit_overrun_allowed {
            found.push(format!(
                "a consumer received {} messages beyond its permits; at most {} are allowed",
                self.permit_overrun_max, self.permit_overrun_allowed
            ));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies `delivered` for one producer and one consumer with enough permits.
    fn run(published: u64, delivered: &[u64]) -> Verdict {
        let mut verifier = Verifier::new(1, 1);
        let subscription = verifier.add_subscription("s", 0..1);
        let consumer = verifier.add_consumer(subscription);
        for _ in 0..published {
            verifier.published(0, 1);
        }
        verifier.granted(consumer, published + delivered.len() as u64);
        for &sequence in delivered {
            deliver(&mut verifier, consumer, 0, 0, sequence);
        }
        verifier.verdict()
    }

    fn deliver(
        v: &mut Verifier,
        consumer: usize,
        producer: u32,
        key: u32,
        sequence: u64,
    ) -> Outcome {
        v.delivered_entry(consumer, 1);
        let outcome = v.delivered(
            consumer,
            Some(Header {
                producer,
                key,
                sequence,
                intended_ns: 0,
            }),
        );
        v.acked(consumer, 1);
        outcome
    }

    /// (lost, duplicated, out of order)
    fn faults(verdict: &Verdict) -> (u64, u64, u64) {
        (verdict.lost, verdict.duplicated, verdict.out_of_order)
    }

    #[test]
    fn correct_run_has_no_violations() {
        let verdict = run(1_000, &(0..1_000).collect::<Vec<_>>());
        assert_eq!(verdict.violations(), Vec::<String>::new());
        assert_eq!(
            (verdict.published, verdict.delivered, verdict.acked),
            (1_000, 1_000, 1_000)
        );
    }

    #[test]
    fn detects_loss_at_any_position() {
        for lost in [0, 1, 63, 64, 65, 127, 128, 129, 998, 999] {
            let delivered: Vec<u64> = (0..1_000).filter(|&s| s != lost).collect();
            let verdict = run(1_000, &delivered);
            assert_eq!(faults(&verdict), (1, 0, 0), "lost {lost}");
            assert!(verdict.violations()[0].contains("1 messages lost (worst: s)"));
        }
        assert_eq!(faults(&run(10, &[])), (10, 0, 0));
    }

    #[test]
    fn detects_immediate_and_late_duplicates() {
        for duplicate in [0, 1, 63, 64, 65, 500, 999] {
            let mut delivered: Vec<u64> = (0..1_000).collect();
            delivered.push(duplicate);
            assert_eq!(
                faults(&run(1_000, &delivered)),
                (0, 1, 0),
                "late {duplicate}"
            );
            let mut delivered: Vec<u64> = (0..1_000).collect();
            delivered.insert(duplicate as usize, duplicate);
            assert_eq!(
                faults(&run(1_000, &delivered)),
                (0, 1, 0),
                "at once {duplicate}"
            );
        }
    }

    #[test]
    fn detects_duplicates_above_a_gap() {
        let mut delivered: Vec<u64> = (0..300).filter(|&s| s != 10).collect();
        delivered.extend([200, 11, 299, 9]);
        assert_eq!(faults(&run(300, &delivered)), (1, 4, 0));
    }

    #[test]
    fn swapped_messages_are_reordered_not_lost() {
        for first in [0_usize, 62, 63, 64, 500, 998] {
            let mut delivered: Vec<u64> = (0..1_000).collect();
            delivered.swap(first, first + 1);
            assert_eq!(faults(&run(1_000, &delivered)), (0, 0, 1), "at {first}");
        }
        let reversed: Vec<u64> = (0..200).rev().collect();
        assert_eq!(faults(&run(200, &reversed)), (0, 0, 199));
    }

    #[test]
    fn detects_unpublished_messages() {
        let mut verifier = Verifier::new(2, 2);
        let subscription = verifier.add_subscription("s", 0..1);
        let consumer = verifier.add_consumer(subscription);
        verifier.published(0, 1);
        verifier.published(1, 1);
        verifier.granted(consumer, 100);
        for (producer, key, sequence) in
            [(0, 0, 1), (0, 0, u64::MAX), (1, 1, 0), (9, 0, 0), (0, 9, 0)]
        {
            let outcome = deliver(&mut verifier, consumer, producer, key, sequence);
            assert_eq!(outcome, Outcome::Foreign, "{producer} {key} {sequence}");
        }
        verifier.delivered_entry(consumer, 1);
        assert_eq!(verifier.delivered(consumer, None), Outcome::Foreign);
        assert_eq!(faults(&verifier.verdict()), (1, 6, 0));
    }

    #[test]
    fn overrun_must_be_smaller_than_an_entry() {
        for (granted, violation) in [(1, false), (0, true)] {
            let mut verifier = Verifier::new(1, 1);
            let subscription = verifier.add_subscription("s", 0..1);
            let consumer = verifier.add_consumer(subscription);
            verifier.published(0, 10);
            verifier.granted(consumer, granted);
            verifier.delivered_entry(consumer, 10);
            // A later grant does not undo the overrun.
            verifier.granted(consumer, 1_000);
            let verdict = verifier.verdict();
            assert_eq!(verdict.permit_overrun_max, 10 - granted);
            let detected = verdict
                .violations()
                .iter()
                .any(|v| v.contains("beyond its permits"));
            assert_eq!(detected, violation);
        }
    }

    #[test]
    fn detects_unacked_messages() {
        let mut verifier = Verifier::new(1, 1);
        let subscription = verifier.add_subscription("s", 0..1);
        let consumer = verifier.add_consumer(subscription);
        verifier.published(0, 1);
        verifier.granted(consumer, 1);
        deliver(&mut verifier, consumer, 0, 0, 0);
        verifier.published(0, 1);
        verifier.delivered_entry(consumer, 1);
        assert_eq!(verifier.outstanding(), 1);
        let header = Header {
            producer: 0,
            key: 0,
            sequence: 1,
            intended_ns: 0,
        };
        assert_eq!(verifier.delivered(consumer, Some(header)), Outcome::InOrder);
        let violations = verifier.verdict().violations();
        assert!(
            violations
                .iter()
                .any(|v| v.contains("1 messages not acked")),
            "{violations:?}"
        );
    }

    #[test]
    fn detects_acks_dropped_by_the_engine() {
        let mut verifier = Verifier::new(1, 1);
        let subscription = verifier.add_subscription("s", 0..1);
        let consumer = verifier.add_consumer(subscription);
        verifier.granted(consumer, 3);
        for sequence in 0..3 {
            verifier.published(0, 1);
            deliver(&mut verifier, consumer, 0, 0, sequence);
        }
        verifier.engine_acked("another", 0);
        assert_eq!(verifier.verdict().violations(), Vec::<String>::new());
        verifier.engine_acked("s", 2);
        assert_eq!(
            verifier.verdict().violations(),
            ["1 messages not acked (worst: s)"]
        );
    }

    #[test]
    fn damaged_content_counts_as_lost() {
        let mut verifier = Verifier::new(1, 1);
        let subscription = verifier.add_subscription("s", 0..1);
        let consumer = verifier.add_consumer(subscription);
        verifier.published(0, 1);
        verifier.granted(consumer, 1);
        deliver(&mut verifier, consumer, 0, 0, 0);
        verifier.damaged(consumer);
        assert_eq!(verifier.verdict().lost, 1);
    }

    #[test]
    fn every_subscription_must_receive_every_message() {
        let mut verifier = Verifier::new(1, 1);
        let consumers: Vec<usize> = ["a", "b"]
            .into_iter()
            .map(|name| {
                let subscription = verifier.add_subscription(name, 0..1);
                verifier.add_consumer(subscription)
            })
            .collect();
        verifier.published(0, 1);
        consumers.iter().for_each(|&c| verifier.granted(c, 10));
        deliver(&mut verifier, consumers[0], 0, 0, 0);
        let verdict = verifier.verdict();
        assert_eq!(
            (verdict.expected, verdict.delivered, verdict.lost),
            (2, 1, 1)
        );
        assert_eq!(verdict.worst_subscription.as_deref(), Some("b"));
    }

    #[test]
    fn shared_subscription_is_ordered_per_consumer() {
        let mut verifier = Verifier::new(1, 1);
        let subscription = verifier.add_subscription("s", 0..1);
        let a = verifier.add_consumer(subscription);
        let b = verifier.add_consumer(subscription);
        (0..6).for_each(|_| verifier.published(0, 1));
        verifier.granted(a, 10);
        verifier.granted(b, 10);
        for (consumer, sequence) in [(a, 3), (b, 0), (b, 1), (a, 4), (b, 5)] {
            assert_eq!(
                deliver(&mut verifier, consumer, 0, 0, sequence),
                Outcome::InOrder
            );
        }
        assert_eq!(deliver(&mut verifier, a, 0, 0, 2), Outcome::OutOfOrder);
        assert_eq!(faults(&verifier.verdict()), (0, 0, 1));
    }

    #[test]
    fn order_is_checked_per_key() {
        let mut verifier = Verifier::new(1, 2);
        let subscription = verifier.add_subscription("s", 0..1);
        let consumer = verifier.add_consumer(subscription);
        (0..4).for_each(|_| verifier.published(0, 1));
        verifier.granted(consumer, 10);
        assert_eq!(deliver(&mut verifier, consumer, 0, 0, 2), Outcome::InOrder);
        assert_eq!(deliver(&mut verifier, consumer, 0, 1, 1), Outcome::InOrder);
        assert_eq!(
            deliver(&mut verifier, consumer, 0, 0, 0),
            Outcome::OutOfOrder
        );
        assert_eq!(deliver(&mut verifier, consumer, 0, 1, 3), Outcome::InOrder);
    }

    #[test]
    fn runs_match_individual_deliveries() {
        for seed in 1..300_u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut random = |below: u64| rng.u64(..below);
            let published = 1 + random(200);
            let new_verifier = || {
                let mut verifier = Verifier::new(1, 1);
                let subscription = verifier.add_subscription("s", 0..1);
                let consumer = verifier.add_consumer(subscription);
                verifier.published(0, published);
                verifier.granted(consumer, 1 << 40);
                verifier
            };
            let mut by_run = new_verifier();
            let mut one_by_one = new_verifier();
            let mut next = 0;
            for _ in 0..random(40) {
                // Usually continue in order; otherwise jump, possibly past the last published
                // message.
                let first = if random(4) > 0 {
                    next
                } else {
                    random(published + 5)
                };
                let count = 1 + random(30);
                next = first + count;
                let header = |sequence| Header {
                    producer: 0,
                    key: 0,
                    sequence,
                    intended_ns: 0,
                };
                for verifier in [&mut by_run, &mut one_by_one] {
                    verifier.delivered_entry(0, count);
                    verifier.acked(0, count);
                }
                by_run.delivered_run(0, header(first), count);
                (first..next).for_each(|s| _ = one_by_one.delivered(0, Some(header(s))));
            }
            assert_eq!(by_run.verdict(), one_by_one.verdict(), "seed {seed}");
        }
    }

    #[test]
    fn merge_keeps_the_violating_overrun() {
        let valid = Verdict {
            permit_overrun_max: 99,
            permit_overrun_allowed: 99,
            ..Verdict::default()
        };
        let broken = Verdict {
            permit_overrun_max: 1,
            permit_overrun_allowed: 0,
            ..Verdict::default()
        };
        for (mut first, second) in [(valid.clone(), broken.clone()), (broken, valid)] {
            first.merge(&second);
            assert_eq!(first.violations().len(), 1);
        }
    }
}

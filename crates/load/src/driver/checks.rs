//! Checks a workload for loss, duplicates, order and permit overruns, with one [`Verifier`] for
//! each partition.
//!
//! Order is checked per producer. A KeyShared subscription promises it per key, and a Shared one
//! only at each consumer. A nacked message may come late. When the protocol lets a server deliver
//! messages again, only those that it can have delivered by then are excused. A pool promises order
//! only with one job of a key at a time, but then also across retries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pelton::SubscriptionKind;

use crate::driver::content::{Destination, Received};
use crate::timeline::Totals;
use crate::verify::{Allowed, Outcome, Verdict, Verifier};
use crate::workload::payload::Header;
use crate::workload::spec::Workload;

/// The sequences of a producer that are excused on a subscription.
#[derive(Clone, Debug, Default)]
struct Excused {
    reorder: Range<u64>,
    repeat: Range<u64>,
}

/// Where a consumer is checked. Computed once, because divisions would slow down every delivery.
#[derive(Clone, Copy, Debug)]
struct Place {
    partition: usize,
    /// Its index in the partition's verifier.
    index: usize,
    /// The index under which its order is checked.
    order_index: usize,
}

#[derive(Debug)]
pub(crate) struct Checks {
    workload: Workload,
    is_pelton: bool,
    verifiers: Vec<Verifier>,
    /// By consumer.
    places: Vec<Place>,
    /// By subscription, numbered over all partitions, and producer.
    excused: BTreeMap<(usize, usize), Excused>,
    /// The sequence after the highest that has arrived, by subscription and then by producer.
    arrived: Vec<u64>,
    /// The subscription, producer and sequence of each entry that awaits redelivery after a nack.
    nacked: BTreeSet<(usize, u32, u64)>,
    totals: Totals,
    /// Excused duplicates.
    repeated: u64,
}

/// Returns the name of a topic's subscription.
pub(crate) fn subscription_name(index: usize) -> String {
    format!("sub-{index}")
}

impl Checks {
    pub(super) fn new<'a>(
        workload: &Workload,
        partitions: impl Iterator<Item = &'a str>,
        is_pelton: bool,
    ) -> Checks {
        let new_verifier = |partition| {
            let mut verifier = Verifier::new(
                workload.producers,
                workload.producers * ordered_keys(workload),
            );
            for index in 0..workload.subscriptions {
                let label = format!("{partition}/{}", subscription_name(index));
                verifier.add_subscription(label, 0..workload.producers);
                (0..workload.consumers).for_each(|_| _ = verifier.add_consumer(index));
            }
            verifier
        };
        let each = workload.topic_consumers();
        let place = |consumer: usize| {
            let index = consumer % each;
            Place {
                partition: consumer / each,
                index,
                // Unless the subscription is Shared, its consumers are checked as one.
                order_index: match workload.kind {
                    SubscriptionKind::Shared => index,
                    _ => index - index % workload.consumers,
                },
            }
        };
        Checks {
            workload: workload.clone(),
            places: (0..workload.all_partitions() * each).map(place).collect(),
            is_pelton,
            verifiers: partitions.map(new_verifier).collect(),
            excused: BTreeMap::new(),
            arrived: vec![
                0;
                workload.all_partitions() * workload.subscriptions * workload.producers
            ],
            nacked: BTreeSet::new(),
            totals: Totals {
                published: 0,
                backlog: 0,
            },
            repeated: 0,
        }
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the number of entries that a partition has got.
    pub(crate) fn entries(&self, partition: usize) -> u64 {
        self.verifiers[partition].published_total() / self.workload.batch as u64
    }

    pub(super) fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Returns the header of the next message to `to`.
    #[inline]
    pub(super) fn header(&self, to: Destination, intended_ns: u64) -> Header {
        let keys = ordered_keys(&self.workload);
        let key = if keys > 1 { to.key } else { 0 };
        // A job does not know its partition, so its worker tells that from the producer.
        let first = self
            .workload
            .workers
            .map_or(0, |_| to.partition * self.workload.producers);
        Header {
            producer: (first + to.producer) as u32,
            key: (to.producer * keys + key) as u32,
            sequence: self.verifiers[to.partition].next_sequence(to.producer),
            intended_ns,
        }
    }

    /// Records `entries` entries of `batch` messages.
    #[inline]
    pub(super) fn published(&mut self, to: Destination, entries: u64, batch: u64) {
        let verifier = &mut self.verifiers[to.partition];
        match batch {
            1 => verifier.published_each(to.producer, entries),
            _ => (0..entries).for_each(|_| verifier.published(to.producer, batch)),
        }
        self.totals.published += entries * batch;
        self.totals.backlog += entries * batch * self.workload.subscriptions as u64;
    }

    /// Returns the verifier of a consumer, and the consumer's index in it.
    fn verifier(&mut self, consumer: usize) -> (&mut Verifier, usize) {
        let place = self.places[consumer];
        (&mut self.verifiers[place.partition], place.index)
    }

    /// Returns the verifier of a consumer, and the index under which its order is checked.
    #[inline]
    pub(super) fn order_verifier(&mut self, consumer: usize) -> (&mut Verifier, usize) {
        let place = self.places[consumer];
        (&mut self.verifiers[place.partition], place.order_index)
    }

    pub(super) fn granted(&mut self, consumer: usize, messages: u32) {
        let (verifier, index) = self.verifier(consumer);
        verifier.granted(index, messages.into());
    }

    pub(super) fn revoke_permits(&mut self, consumer: usize) {
        let (verifier, index) = self.verifier(consumer);
        verifier.revoke_permits(index);
    }

    /// Charges an entry to the consumer's permits.
    pub(super) fn arrived(&mut self, consumer: usize, entry: &Received) {
        let (verifier, index) = self.verifier(consumer);
        verifier.delivered_entry(index, entry.messages.into());
        let producers = self.workload.producers;
        if let Some(first) = entry.first.filter(|it| (it.producer as usize) < producers) {
            let subscription = consumer / self.workload.consumers;
            let end = &mut self.arrived[subscription * producers + first.producer as usize];
            *end = first
                .sequence
                .saturating_add(entry.messages.into())
                .max(*end);
        }
    }

    pub(super) fn nacked(&mut self, consumer: usize, entry: &Received) {
        let subscription = consumer / self.workload.consumers;
        self.nacked.extend(
            entry
                .first
                .map(|it| (subscription, it.producer, it.sequence)),
        );
    }

    /// Checks an entry that is being acked. Returns how many of its messages are new.
    pub(super) fn acked(&mut self, consumer: usize, entry: &Received) -> u64 {
        let allowed = entry
            .first
            .map_or(Allowed::default(), |it| self.allowed(consumer, &it));
        let (verifier, index) = self.order_verifier(consumer);
        let mut new = 0;
        let mut repeated = 0;
        for offset in 0..u64::from(entry.messages.max(1)) {
            match verifier.delivered_allowing(index, entry.first.map(|it| it.nth(offset)), allowed)
            {
                Outcome::InOrder | Outcome::OutOfOrder => new += 1,
                Outcome::Repeated => repeated += 1,
                Outcome::Duplicate | Outcome::Foreign => {}
            }
        }
        if !entry.is_intact {
            (0..new).for_each(|_| verifier.damaged(index));
        }
        verifier.acked(index, new);
        self.totals.backlog -= new;
        self.repeated += repeated;
        new
    }

    /// Records a burst of `messages` that the verifier has seen, and that are acked. `new` of them
    /// were not delivered before.
    #[inline]
    pub(super) fn acked_burst(&mut self, consumer: usize, messages: u64, new: u64) {
        let (verifier, index) = self.verifier(consumer);
        verifier.delivered_entry(index, messages);
        verifier.acked(index, new);
        self.totals.backlog -= new;
    }

    fn allowed(&mut self, consumer: usize, first: &Header) -> Allowed {
        let subscription = consumer / self.workload.consumers;
        let excused = self.excused.get(&(subscription, first.producer as usize));
        let Excused { reorder, repeat } = excused.cloned().unwrap_or_default();
        let is_unordered = match self.workload.workers {
            Some(_) => self.workload.key_concurrency != Some(1),
            None => self.workload.kind == SubscriptionKind::Shared && !self.is_pelton,
        };
        let was_nacked = self
            .nacked
            .remove(&(subscription, first.producer, first.sequence));
        Allowed {
            reorder: is_unordered || was_nacked || reorder.contains(&first.sequence),
            repeat: repeat.contains(&first.sequence),
        }
    }

    /// Excuses what follows when a consumer leaves or joins after sending its acks.
    pub(super) fn consumer_changed(&mut self, consumer: usize) {
        // A Failover consumer that becomes inactive keeps the messages that the next one gets.
        let repeat =
            self.workload.kind == SubscriptionKind::Failover && self.workload.consumers > 1;
        self.excuse(consumer / self.workload.consumers, repeat);
    }

    /// Excuses the redeliveries after a server closed a consumer, whose last acks may be lost.
    pub(super) fn consumer_reattached(&mut self, consumer: usize) {
        self.excuse(consumer / self.workload.consumers, true);
        // The others can get what the server held for this consumer before it hears of the close.
        if self.workload.kind == SubscriptionKind::Shared {
            let (verifier, index) = self.verifier(consumer);
            verifier.excuse_reordered(index);
        }
    }

    /// Excuses duplicates of a producer's last `messages`.
    pub(super) fn resent(&mut self, producer: usize, messages: u64) {
        let partition = producer / self.workload.producers;
        let producer = producer % self.workload.producers;
        let end = self.verifiers[partition].next_sequence(producer);
        let first = partition * self.workload.subscriptions;
        for subscription in first..first + self.workload.subscriptions {
            let repeat = &mut self
                .excused
                .entry((subscription, producer))
                .or_default()
                .repeat;
            let earlier = if repeat.is_empty() { end } else { repeat.start };
            *repeat = earlier.min(end - messages)..end;
        }
    }

    fn excuse(&mut self, subscription: usize, repeat: bool) {
        let verifier = &self.verifiers[subscription / self.workload.subscriptions];
        // Each consumer can have its permits on their way, and less than an entry more.
        let each = u64::from(self.workload.window) + self.workload.batch as u64 - 1;
        let under_way = each * self.workload.consumers as u64;
        for producer in 0..self.workload.producers {
            let excused = self.excused.entry((subscription, producer)).or_default();
            let arrived = self.arrived[subscription * self.workload.producers + producer];
            let end = arrived
                .saturating_add(under_way)
                .min(verifier.next_sequence(producer));
            if repeat {
                // A resend may have excused later ones.
                excused.repeat = 0..end.max(excused.repeat.end);
            }
            // The other types keep the order of first deliveries, whatever happens.
            if self.workload.kind == SubscriptionKind::Shared {
                excused.reorder = 0..end;
            }
        }
    }

    /// See [`Verifier::engine_acked`].
    pub(super) fn engine_acked(&mut self, partition: usize, label: &str, messages: u64) {
        self.verifiers[partition].engine_acked(label, messages);
    }

    /// Returns the verdict, and a warning about an overrun that only Pelton rules out.
    pub(super) fn verdict(&self) -> (Verdict, Option<String>) {
        let mut all = Verdict::default();
        self.verifiers
            .iter()
            .for_each(|it| all.merge(&it.verdict()));
        let overrun = all.permit_overrun_max;
        if self.is_pelton || overrun <= all.permit_overrun_allowed {
            return (all, None);
        }
        all.permit_overrun_allowed = overrun;
        (
            all,
            Some(format!(
                "the server sent a consumer {overrun} messages beyond its permits"
            )),
        )
    }
}

/// Returns the number of a producer's keys that are ordered independently.
fn ordered_keys(workload: &Workload) -> usize {
    match workload.kind {
        SubscriptionKind::KeyShared => workload.keys,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Run {
        checks: Checks,
        sent: Vec<Received>,
    }

    impl Run {
        /// One subscription with two consumers.
        fn new(kind: SubscriptionKind) -> Run {
            let workload = Workload {
                kind,
                consumers: 2,
                keys: 2,
                ..Workload::default()
            };
            let checks = Checks::new(&workload, ["t"].into_iter(), true);
            Run {
                checks,
                sent: Vec::new(),
            }
        }

        fn send(&mut self, keys: &[usize]) -> &mut Run {
            for &key in keys {
                let to = Destination {
                    partition: 0,
                    producer: 0,
                    key,
                };
                self.sent.push(Received {
                    first: Some(self.checks.header(to, 0)),
                    messages: 1,
                    bytes: 0,
                    is_intact: true,
                });
                self.checks.published(to, 1, 1);
            }
            self
        }

        /// Acks (consumer, message) pairs. Returns the lost, duplicated and reordered so far.
        fn ack(&mut self, acks: &[(usize, usize)]) -> [u64; 3] {
            for &(consumer, message) in acks {
                self.checks.acked(consumer, &self.sent[message]);
            }
            let (verdict, _) = self.checks.verdict();
            [verdict.lost, verdict.duplicated, verdict.out_of_order]
        }
    }

    #[test]
    fn each_type_is_held_to_its_own_order() {
        use SubscriptionKind::{Failover, KeyShared, Shared};
        let across_consumers = [(0, 1), (1, 0)];
        assert_eq!(
            Run::new(Failover).send(&[0, 1]).ack(&across_consumers),
            [0, 0, 1]
        );
        assert_eq!(
            Run::new(KeyShared).send(&[0, 1]).ack(&across_consumers),
            [0, 0, 0]
        );
        assert_eq!(
            Run::new(KeyShared).send(&[1, 1]).ack(&across_consumers),
            [0, 0, 1]
        );
        assert_eq!(
            Run::new(Shared).send(&[0, 0]).ack(&across_consumers),
            [0, 0, 0]
        );
        assert_eq!(
            Run::new(Shared).send(&[0, 0]).ack(&[(0, 1), (0, 0)]),
            [0, 0, 1]
        );
    }

    #[test]
    fn only_the_nacked_message_may_be_late_and_it_must_come_once() {
        let mut run = Run::new(SubscriptionKind::Shared);
        run.send(&[0, 0, 0]);
        run.checks.nacked(0, &run.sent[0]);
        assert_eq!(run.ack(&[(0, 2)]), [2, 0, 0]);
        assert_eq!(run.ack(&[(0, 0)]), [1, 0, 0]);
        assert_eq!(run.ack(&[(0, 1), (0, 0)]), [0, 1, 1]);
    }

    #[test]
    fn a_redelivery_may_overtake_the_close_that_caused_it_on_shared_only() {
        use SubscriptionKind::{KeyShared, Shared};
        for (kind, reordered) in [(Shared, 0), (KeyShared, 1)] {
            let mut run = Run::new(kind);
            assert_eq!(run.send(&[0, 0]).ack(&[(0, 1), (0, 0)]), [0, 0, 1]);
            run.checks.consumer_reattached(1);
            assert_eq!(run.ack(&[]), [0, 0, reordered]);
            assert_eq!(
                run.send(&[0, 0]).ack(&[(0, 3), (0, 2)]),
                [0, 0, reordered + 1]
            );
        }
    }

    #[test]
    fn a_change_of_consumers_does_not_excuse_the_backlog() {
        use SubscriptionKind::{Failover, Shared};
        let changed = |kind| {
            let mut run = Run::new(kind);
            run.send(&[0; 3_000]);
            run.checks.granted(0, 1);
            run.checks.arrived(0, &run.sent[99]);
            run.checks.consumer_changed(0);
            run
        };
        // Two windows of 1,000 follow the 100 messages that have arrived.
        let mut run = changed(Shared);
        assert_eq!(run.ack(&[(1, 2_999), (1, 2_099)])[2], 0);
        assert_eq!(run.ack(&[(1, 2_100)])[2], 1);
        let mut run = changed(Failover);
        assert_eq!(run.ack(&[(0, 2_099), (1, 2_099)])[1], 0);
        assert_eq!(run.ack(&[(1, 2_100), (1, 2_100)])[1], 1);
    }

    #[test]
    fn a_resend_excuses_only_what_had_no_receipt() {
        let mut run = Run::new(SubscriptionKind::Failover);
        run.send(&[0, 0]).checks.resent(0, 1);
        assert_eq!(run.ack(&[(0, 0), (0, 1), (0, 1)]), [0, 0, 0]);
        assert_eq!(run.ack(&[(0, 0)]), [0, 1, 0]);
    }

    #[test]
    fn a_reattach_excuses_repeats_of_earlier_messages_only() {
        let mut run = Run::new(SubscriptionKind::KeyShared);
        run.send(&[0]).checks.consumer_reattached(1);
        assert_eq!(run.send(&[0]).ack(&[(0, 0), (0, 0), (0, 1)]), [0, 0, 0]);
        assert_eq!((run.checks.repeated(), run.checks.totals().backlog), (1, 0));
        run.checks.consumer_changed(1);
        assert_eq!(run.ack(&[(0, 1)]), [0, 1, 0]);
    }
}

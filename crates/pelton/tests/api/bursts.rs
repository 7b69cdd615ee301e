//! The memory that a burst has needed is returned afterwards.

use std::time::Duration;

use pelton::stats::MemoryStats;
use pelton::{Consumer, Delivery, Durability, Message, SubscriptionKind};

use crate::fixture::Fixture;

const ENTRIES: u32 = 10_000;

impl Fixture {
    fn memory(&mut self) -> MemoryStats {
        self.run_briefly();
        self.driver.run_until(self.engine.begin_memory()).unwrap()[0]
    }

    /// Sends entries with distinct keys, and receives all of them.
    fn burst(&mut self, consumer: &mut Consumer, entries: u32) -> Vec<Delivery> {
        let send_and_receive = |number: u32| {
            let key = number.to_le_bytes();
            let message = Message::new(&key).key(&key);
            self.producer.try_send(message).unwrap();
            self.driver.run_until(consumer.recv_async()).unwrap()
        };
        (0..entries).map(send_and_receive).collect()
    }

    /// Lets seconds pass, in each of which the shard is woken.
    fn pass_seconds(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.driver.run_for(Duration::from_secs(1));
            self.memory();
        }
    }
}

#[test]
fn a_subscription_returns_its_tracking_memory_when_its_consumer_closes() {
    let mut it = Fixture::new(Durability::Memory);
    let mut consumer = it.join(SubscriptionKind::Exclusive, |it| it);
    let held = it.burst(&mut consumer, ENTRIES);
    assert!(it.memory().tracking >= 8 * u64::from(ENTRIES));
    held.into_iter().for_each(Delivery::ack);
    it.run_briefly();
    drop(consumer);
    let memory = it.memory();
    assert!(memory.tracking <= 2_048, "{memory:?}");
}

#[test]
fn a_topic_and_an_attached_subscription_shrink_once_the_traffic_has_fallen() {
    for durability in [Durability::Memory, Durability::Written] {
        let mut it = Fixture::new(durability);
        let mut consumer = it.join(SubscriptionKind::KeyShared, |it| it);
        it.burst(&mut consumer, 10)
            .into_iter()
            .for_each(Delivery::ack);
        let before = it.memory();
        let mut held = it.burst(&mut consumer, ENTRIES);
        assert!(it.memory().topics > before.topics + 400_000);
        // Their keys stay busy while the states of the others are freed.
        let last = held.split_off(held.len() - 5);
        held.into_iter().for_each(Delivery::ack);
        it.pass_seconds(3);
        let after = it.memory();
        assert!(after.tracking <= 4_096, "{after:?}");
        assert!(
            after.topics <= before.topics + 16_384,
            "{before:?} {after:?}"
        );
        last.into_iter().for_each(Delivery::nack);
        assert_eq!(
            it.take(&mut consumer)
                .into_iter()
                .map(Delivery::ack)
                .count(),
            5
        );
        assert_eq!(it.stats().backlog_entries, 0);
    }
}

#[test]
fn the_report_counts_every_topic_although_a_turn_visits_only_some() {
    let mut it = Fixture::new(Durability::Memory);
    let sizes = [0, 1, 2].map(|group| {
        for number in 0..200 {
            let topic = it.engine.topic(format!("t-{group}-{number}"));
            it.driver.run_until(topic.begin()).unwrap();
        }
        it.memory().topics
    });
    assert!(sizes[1] - sizes[0] >= 200 * 1_024, "{sizes:?}");
    assert_eq!(sizes[2] - sizes[1], sizes[1] - sizes[0]);
}

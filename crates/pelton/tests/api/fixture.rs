//! One topic in a simulated engine, where a test can assert without waiting that nothing more
//! arrives.

use std::time::Duration;

use pelton::consumers::OnDrop;
use pelton::diagnostics::Why;
use pelton::simulation::Simulation;
use pelton::stats::SubscriptionStats;
use pelton::{
    Consumer, DeadLetter, Delivery, Driver, Durability, Engine, InitialPosition, Message, Policy,
    Position, Producer, SeekTo, SubscribeBuilder, SubscriptionKind, Topic,
};
use pelton_shard::broker::update;

use crate::snapshot::Stats;

/// Longer than any operation that does not wait for a timer.
const BRIEF_RUN: Duration = Duration::from_millis(50);

pub(crate) struct Fixture {
    pub(crate) producer: Producer,
    pub(crate) topic: Topic,
    pub(crate) driver: Driver,
    pub(crate) engine: Engine,
    pub(crate) world: Simulation,
}

impl Fixture {
    pub(crate) fn new(durability: Durability) -> Fixture {
        Fixture::open(Engine::simulated(1), durability)
    }

    pub(crate) fn open(world: Simulation, durability: Durability) -> Fixture {
        let (engine, mut driver) = world.open().unwrap();
        let topic = engine.topic("t").durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        let producer = driver.run_until(topic.producer().begin()).unwrap();
        Fixture {
            producer,
            topic,
            driver,
            engine,
            world,
        }
    }

    /// Opens a topic with the subscription "s", and a sender to it.
    pub(crate) fn destination(
        &mut self,
        name: &str,
        durability: Durability,
    ) -> (Topic, pelton::Sender) {
        let topic = self.engine.topic(name).durability(durability).begin();
        let topic = self.driver.run_until(topic).unwrap();
        let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
        self.driver.run_until(created).unwrap();
        let sender = self.driver.run_until(topic.sender().begin()).unwrap();
        (topic, sender)
    }

    pub(crate) fn after_power_cut(self) -> Fixture {
        self.world.cut_power(self.driver);
        Fixture::open(self.world, self.topic.durability())
    }

    pub(crate) fn after_kill(self) -> Fixture {
        self.world.kill(self.driver);
        Fixture::open(self.world, self.topic.durability())
    }

    pub(crate) fn after_shutdown(mut self) -> Fixture {
        assert!(self.driver.shutdown(Duration::from_secs(60)).unwrap().clean);
        self.after_kill()
    }

    pub(crate) fn limit_attempts(&mut self, max_deliveries: u32, max_redeliver_count: u32) {
        let dead_letter = Some(DeadLetter {
            max_deliveries,
            max_redeliver_count,
            ..DeadLetter::default()
        });
        self.set_policy(&update!(Policy {
            dead_letter,
            ..Policy::default()
        }));
    }

    /// Receives one entry, if one arrives without a timer.
    pub(crate) fn next(&mut self, consumer: &mut Consumer) -> Option<Delivery> {
        (0..4).find_map(|_| {
            consumer.try_recv().unwrap().or_else(|| {
                self.run_briefly();
                None
            })
        })
    }

    /// Returns the letters in the dead-letter topic.
    pub(crate) fn dead_letters(&mut self) -> String {
        self.run_briefly();
        let topic = self
            .engine
            .topic("t-s-DLQ")
            .durability(self.topic.durability())
            .begin();
        let reader = self
            .driver
            .run_until(topic)
            .unwrap()
            .subscribe("look")
            .non_durable();
        let reader = reader
            .initial(InitialPosition::Earliest)
            .on_drop(OnDrop::Keep)
            .begin();
        let mut reader = self.driver.run_until(reader).unwrap();
        self.read(&mut reader)
    }

    /// A consumer of subscription "s" that keeps the deliveries that are dropped.
    pub(crate) fn try_join(
        &mut self,
        kind: SubscriptionKind,
        with: impl FnOnce(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Result<Consumer, pelton::Error> {
        let subscribe = self.topic.subscribe("s").kind(kind).on_drop(OnDrop::Keep);
        self.driver.run_until(with(subscribe).begin())
    }

    pub(crate) fn join(
        &mut self,
        kind: SubscriptionKind,
        with: impl FnOnce(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Consumer {
        self.try_join(kind, with).unwrap()
    }

    /// Sends each letter as an entry keyed by that letter, one per turn.
    pub(crate) fn send(&mut self, letters: &str) -> Vec<Position> {
        let send = |letter| {
            let receipt = self.producer.send_message(Message::new(letter).key(letter));
            self.driver.run_until(receipt.unwrap()).unwrap()
        };
        letters.as_bytes().chunks(1).map(send).collect()
    }

    /// Sends one batch with a message per letter.
    pub(crate) fn send_batch(&mut self, letters: &str) -> Position {
        let messages = letters.as_bytes().chunks(1).map(Message::new);
        let receipt = self.producer.send_batch(messages).unwrap();
        self.driver.run_until(receipt).unwrap()
    }

    pub(crate) fn run_briefly(&mut self) {
        self.driver.run_for(BRIEF_RUN);
    }

    /// Receives all available entries.
    pub(crate) fn take(&mut self, consumer: &mut Consumer) -> Vec<Delivery> {
        let (mut all, mut quiet) = (Vec::new(), 0);
        // A seek's reset and the grant that follows may each need a round.
        while quiet < 3 {
            self.run_briefly();
            let before = (all.len(), consumer.resets());
            all.extend(std::iter::from_fn(|| consumer.try_recv().unwrap()));
            quiet += u32::from(before == (all.len(), consumer.resets()));
        }
        all
    }

    /// Receives all available entries and returns their letters.
    pub(crate) fn read(&mut self, consumer: &mut Consumer) -> String {
        letters(&self.take(consumer))
    }

    pub(crate) fn seek(&mut self, to: impl Into<SeekTo>) {
        self.driver
            .run_until(self.topic.begin_seek("s", to))
            .unwrap();
    }

    pub(crate) fn set_policy(&mut self, policy: &Policy) {
        self.driver
            .run_until(self.topic.update_policy_async(|it| it.clone_from(policy)))
            .unwrap();
    }

    pub(crate) fn stats(&mut self) -> SubscriptionStats {
        self.run_briefly();
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        stats.subscription("t", "s").unwrap().clone()
    }

    /// Returns the first reason reported by `explain`.
    pub(crate) fn why(&mut self) -> Why {
        let all = self.driver.run_until(self.engine.begin_explain()).unwrap();
        all[0].reasons[0].why.clone()
    }
}

pub(crate) fn letters(deliveries: &[Delivery]) -> String {
    let messages = deliveries.iter().flat_map(Delivery::messages);
    messages
        .map(|message| char::from(message.payload[0]))
        .collect()
}

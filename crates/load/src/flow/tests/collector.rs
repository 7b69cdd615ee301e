//! Records the dispatches of a simulated engine, which unlike the harness can have several shards.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::{
    Driver, Durability, Engine, HandlerGuard, InitialPosition, Message, Policy, Topic, Verdict,
};

use crate::error::LoadError;
use crate::flow::dispatches::Dispatch;
use crate::flow::legacy::Entry;

/// An engine, and the timestamped message counts of its subscriptions.
pub(super) struct Collector {
    driver: Driver,
    engine: Engine,
    start_ns: u64,
    sender: Sender<(usize, Dispatch)>,
    receiver: Receiver<(usize, Dispatch)>,
    guards: Vec<HandlerGuard>,
}

impl Collector {
    pub(super) fn open(shards: usize, rate: DispatchRate) -> Result<Collector, LoadError> {
        let opened = Engine::simulated(1).open_with_shards(shards);
        let (engine, driver) = opened.map_err(LoadError::engine)?;
        let (sender, receiver) = channel();
        let mut collector = Collector {
            start_ns: engine.clock().now_ns(),
            driver,
            engine,
            sender,
            receiver,
            guards: Vec::new(),
        };
        collector.wait(collector.engine.begin_set_dispatch_rate(rate))?;
        Ok(collector)
    }

    fn wait<T, E: std::fmt::Display>(
        &mut self,
        future: impl Future<Output = Result<T, E>>,
    ) -> Result<T, LoadError> {
        self.driver.run_until(future).map_err(LoadError::engine)
    }

    /// Opens an in-memory topic with `policy`.
    pub(super) fn topic(&mut self, name: &str, policy: &Policy) -> Result<Topic, LoadError> {
        let opening = self.engine.topic(name).durability(Durability::Memory);
        let topic = self.wait(opening.begin())?;
        self.wait(topic.update_policy_async(|it| it.clone_from(policy)))?;
        Ok(topic)
    }

    /// Attaches the next subscription.
    pub(super) fn subscribe(&mut self, topic: &Topic, name: &str) -> Result<(), LoadError> {
        let (subscription, start_ns) = (self.guards.len(), self.start_ns);
        let sender = self.sender.clone();
        let clock = self.engine.clock().clone();
        let subscribe = topic.subscribe(name).initial(InitialPosition::Earliest);
        let guard = self.wait(subscribe.begin_handler(move |entry| {
            let amount = u64::from(entry.message_count());
            let at_ns = clock.now_ns() - start_ns;
            // The receiver is dropped when the scene ends.
            let _ = sender.send((subscription, Dispatch { at_ns, amount }));
            Verdict::Ack
        }))?;
        self.guards.push(guard);
        Ok(())
    }

    /// Publishes `count` copies of `entry`.
    pub(super) fn publish(
        &mut self,
        topic: &Topic,
        entry: Entry,
        count: u64,
    ) -> Result<(), LoadError> {
        let mut producer = self.wait(topic.producer().queue(count as usize).begin())?;
        let payload = vec![0; (entry.bytes / entry.messages) as usize];
        for _ in 0..count {
            let messages = (0..entry.messages).map(|_| Message::new(&payload));
            producer.send_batch(messages).map_err(LoadError::engine)?;
        }
        self.wait(producer.flush_async())
    }

    /// Returns the mean size of the entries that a topic has stored.
    pub(super) fn entry_bytes(&mut self, name: &str) -> Result<u64, LoadError> {
        let metrics = self.wait(self.engine.begin_metrics())?;
        let topic = metrics.topic(name).cloned().unwrap_or_default();
        Ok(topic.bytes / topic.entries.max(1))
    }

    /// Runs the engine for `time_ns`, and returns the dispatches of each subscription since its start.
    pub(super) fn collect(mut self, time_ns: u64) -> Vec<Vec<Dispatch>> {
        self.driver.run_for(Duration::from_nanos(time_ns));
        let mut by_subscription = vec![Vec::new(); self.guards.len()];
        for (subscription, dispatched) in self.receiver.try_iter() {
            by_subscription[subscription].push(dispatched);
        }
        by_subscription
    }
}

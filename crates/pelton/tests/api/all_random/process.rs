//! One run of the engine, with the program's topics and producers.

use std::collections::VecDeque;
use std::time::Duration;

use pelton::{
    Driver, Engine, EngineStats, Explanation, Message, Pending, Producer, Receipt, ReceiptError,
    SendError, Simulation, Topic, TrySendError,
};

use super::ledger::{Ledger, Sent};
use super::plan::TopicPlan;

pub(super) const SHARDS: usize = 2;

/// Longer than any timer, delay and clock step together.
pub(super) const PATIENCE: Duration = Duration::from_secs(200);

pub(super) struct Process {
    pub(super) driver: Driver,
    pub(super) engine: Engine,
}

impl Process {
    pub(super) fn open(world: &Simulation) -> Process {
        let (engine, driver) = world.open_with_shards(SHARDS).unwrap();
        Process { driver, engine }
    }

    /// Like `Driver::run_until`, which would never return while a send is being retried.
    #[track_caller]
    pub(super) fn finish<T>(&mut self, mut request: Pending<T>) -> T {
        let mut step = Duration::from_micros(100);
        while step < PATIENCE {
            if let Some(reply) = request.try_take() {
                return reply;
            }
            self.driver.run_for(step);
            step *= 2;
        }
        panic!("a request is never answered: {:?}", self.explain());
    }

    pub(super) fn explain(&mut self) -> Vec<Explanation> {
        self.driver.run_until(self.engine.begin_explain()).unwrap()
    }

    pub(super) fn dead_letter_topics(&mut self) -> Vec<String> {
        let topics = self.driver.run_until(self.engine.begin_topics()).unwrap();
        let names = topics.into_iter().map(|it| it.name);
        names.filter(|it| it.ends_with("-DLQ")).collect()
    }

    pub(super) fn stats(&mut self) -> EngineStats {
        self.driver.run_until(self.engine.begin_stats()).unwrap()
    }
}

/// A topic with its two producers.
pub(super) struct OpenTopic {
    pub(super) topic: Topic,
    pub(super) senders: [Sender; 2],
}

impl OpenTopic {
    pub(super) fn open(plan: &TopicPlan, process: &mut Process) -> OpenTopic {
        let topic = process.engine.topic(&plan.name).durability(plan.durability);
        let topic = process.finish(topic.begin()).unwrap();
        let policy = topic.begin_set_policy(&plan.policy());
        process.finish(policy).unwrap();
        let compaction = topic.begin_set_compaction(plan.is_compacted);
        process.finish(compaction).unwrap();
        let handles = [
            Handle::Producer(Box::new(process.finish(topic.producer().begin()).unwrap())),
            Handle::Sender(process.finish(topic.sender().begin()).unwrap()),
        ];
        OpenTopic {
            senders: handles.map(|handle| Sender {
                handle,
                waiting: VecDeque::new(),
                stored: 0,
            }),
            topic,
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.senders.iter().any(|it| !it.waiting.is_empty())
    }
}

enum Handle {
    Producer(Box<Producer>),
    Sender(pelton::Sender),
}

pub(super) struct Sender {
    handle: Handle,
    /// The sends without an outcome.
    pub(super) waiting: VecDeque<(Receipt, Sent)>,
    pub(super) stored: usize,
}

impl Sender {
    /// Sends nothing if the queue or the disk is full.
    pub(super) fn send(&mut self, message: Message<'_>, sent: Sent) {
        match &mut self.handle {
            Handle::Producer(it) => {
                let outcome = it.try_send_message(message);
                self.enter(outcome, sent);
            }
            Handle::Sender(it) => {
                let outcome = it.try_send(message);
                self.enter(outcome, sent);
            }
        }
    }

    fn enter<T>(&mut self, outcome: Result<Receipt, TrySendError<T>>, sent: Sent) {
        match outcome {
            Ok(receipt) => self.waiting.push_back((receipt, sent)),
            Err(TrySendError::Full(_)) => {}
            Err(TrySendError::Failed {
                error: SendError::DiskFull { .. },
                ..
            }) => {}
            Err(error) => panic!("{error}"),
        }
    }

    pub(super) fn send_batch(&mut self, message: Message<'_>, sent: Sent) {
        let Handle::Producer(producer) = &mut self.handle else {
            return self.send(message, sent);
        };
        // This call would block if the queue had no room.
        if self.waiting.is_empty() {
            match producer.send_batch([message; 3]) {
                Ok(receipt) => self.waiting.push_back((receipt, sent)),
                Err(SendError::DiskFull { .. } | SendError::WouldBlock { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Enters the outcomes that have arrived.
    pub(super) fn collect(&mut self, ledger: &mut Ledger) {
        while let Some((receipt, sent)) = self.waiting.front()
            && let Some(outcome) = receipt.try_get()
        {
            match outcome {
                Ok(_) if receipt.is_duplicate() => {}
                Ok(position) => {
                    assert!(ledger.stored.insert(position, *sent).is_none());
                    self.stored += 1;
                }
                Err(ReceiptError::DiskFull | ReceiptError::ViewFull) => {}
                Err(error) => panic!("a send fails: {error}"),
            }
            self.waiting.pop_front();
        }
        if let Handle::Sender(sender) = &self.handle {
            let is_pending = sender.flush_timeout(Duration::ZERO) == Ok(false);
            assert_eq!(
                is_pending,
                !self.waiting.is_empty(),
                "a flush disagrees with the receipts"
            );
        }
    }
}

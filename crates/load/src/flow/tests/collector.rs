//! Records the dispatches of threaded engines in real time.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use pelton::threading::Clock;
use pelton::{HandlerGuard, InitialPosition, Message, Topic, Verdict};

use crate::error::LoadError;
use crate::flow::dispatches::Dispatch;
use crate::flow::legacy::Entry;

const SECOND: u64 = 1_000_000_000;
/// Length of the measurement after the initial burst.
const MEASURED_NS: u64 = 10 * SECOND;
/// The run fails after this long without a message.
const STALL: Duration = Duration::from_secs(5);

/// Collects timestamped message counts per subscription.
pub(super) struct Collector {
    clock: Clock,
    start_ns: u64,
    sender: Sender<(usize, Dispatch)>,
    receiver: Receiver<(usize, Dispatch)>,
    guards: Vec<HandlerGuard>,
}

impl Collector {
    pub(super) fn new() -> Collector {
        let (sender, receiver) = channel();
        let clock = Clock::new();
        Collector {
            start_ns: clock.now_ns(),
            clock,
            sender,
            receiver,
            guards: Vec::new(),
        }
    }

    /// Attaches the next subscription.
    pub(super) fn subscribe(&mut self, topic: &Topic, name: &str) -> Result<(), LoadError> {
        let subscription = self.guards.len();
        let sender = self.sender.clone();
        let clock = self.clock.clone();
        let subscribe = topic.subscribe(name).initial(InitialPosition::Earliest);
        let guard = subscribe.handler(move |entry| {
            let amount = u64::from(entry.message_count());
            let at_ns = clock.now_ns();
            // The receiver is dropped when the scene ends.
            let _ = sender.send((subscription, Dispatch { at_ns, amount }));
            Verdict::Ack
        });
        self.guards.push(guard.map_err(LoadError::engine)?);
        Ok(())
    }

    /// Collects for one second of warm-up and ten of measurement.
    pub(super) fn collect(self) -> Result<Collected, LoadError> {
        let from_ns = self.clock.now_ns() - self.start_ns + SECOND;
        let to_ns = from_ns + MEASURED_NS;
        let mut by_subscription = vec![Vec::new(); self.guards.len()];
        loop {
            let collected = self.receiver.recv_timeout(STALL);
            let stalled = |_| LoadError::Engine(format!("nothing was sent for {STALL:?}"));
            let (subscription, mut dispatched) = collected.map_err(stalled)?;
            dispatched.at_ns -= self.start_ns;
            if dispatched.at_ns >= to_ns {
                break;
            }
            by_subscription[subscription].push(dispatched);
        }
        Ok(Collected {
            by_subscription,
            from_ns,
            to_ns,
        })
    }
}

/// The dispatches of each subscription and the measurement interval.
pub(super) struct Collected {
    pub(super) by_subscription: Vec<Vec<Dispatch>>,
    pub(super) from_ns: u64,
    pub(super) to_ns: u64,
}

/// Publishes `count` copies of `entry`.
pub(super) fn publish(topic: &Topic, entry: Entry, count: u64) -> Result<(), LoadError> {
    let mut producer = topic.producer().open().map_err(LoadError::engine)?;
    let payload = vec![0; (entry.bytes / entry.messages) as usize];
    for _ in 0..count {
        let messages = (0..entry.messages).map(|_| Message::new(&payload));
        producer.send_batch(messages).map_err(LoadError::engine)?;
    }
    producer.flush().map_err(LoadError::engine)
}

//! Takes down what engines on threads of their own hand over, in real time.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use pelton::{Clock, HandlerGuard, InitialPosition, Message, Topic, Verdict};

use super::dispatches::Handed;
use super::legacy::Entry;
use crate::bench::Watch;
use crate::error::LoadError;

const SECOND: u64 = 1_000_000_000;
/// How long is measured, once the bursts are gone.
const MEASURED_NS: u64 = 10 * SECOND;
/// Without a message for so long a run has failed.
const STALL: Duration = Duration::from_secs(5);

/// Hears from every subscription what it is handed, in messages.
pub(super) struct Desk {
    clock: Clock,
    start_ns: u64,
    sender: Sender<(usize, Handed)>,
    receiver: Receiver<(usize, Handed)>,
    guards: Vec<HandlerGuard>,
}

impl Desk {
    pub(super) fn new() -> Desk {
        let (sender, receiver) = channel();
        let clock = Clock::new();
        Desk {
            start_ns: clock.now_ns(),
            clock,
            sender,
            receiver,
            guards: Vec::new(),
        }
    }

    /// Attaches the next subscription.
    pub(super) fn hear(&mut self, topic: &Topic, name: &str) -> Result<(), LoadError> {
        let (who, sender, clock) = (self.guards.len(), self.sender.clone(), self.clock.clone());
        let subscribe = topic.subscribe(name).initial(InitialPosition::Earliest);
        let guard = subscribe.handler(move |entry| {
            let amount = u64::from(entry.message_count());
            let at_ns = clock.now_ns();
            // Nobody hears it once the scene is over.
            let _ = sender.send((who, Handed { at_ns, amount }));
            Verdict::Ack
        });
        self.guards.push(guard.map_err(LoadError::engine)?);
        Ok(())
    }

    /// Lets a second pass, then ten that count. Ends early if the run is stopped.
    pub(super) fn listen(self, watch: &Watch<'_>, what: &str) -> Result<Heard, LoadError> {
        let from_ns = self.clock.now_ns() - self.start_ns + SECOND;
        let to_ns = from_ns + MEASURED_NS;
        let mut by_subscription = vec![Vec::new(); self.guards.len()];
        let mut told_s = u64::MAX;
        while !watch.stop.load(Ordering::Relaxed) {
            let heard = self.receiver.recv_timeout(STALL);
            let stalled = |_| LoadError::Engine(format!("{what}: nothing was sent for {STALL:?}"));
            let (who, mut handed) = heard.map_err(stalled)?;
            handed.at_ns -= self.start_ns;
            if handed.at_ns >= to_ns {
                break;
            }
            by_subscription[who].push(handed);
            let left_s = (to_ns - handed.at_ns) / SECOND;
            if left_s != told_s {
                told_s = left_s;
                (watch.progress)(&format!("{what}: {left_s} s left"));
            }
        }
        Ok(Heard {
            by_subscription,
            from_ns,
            to_ns,
        })
    }
}

/// What was handed over, with the time from which on and up to which it counts.
pub(super) struct Heard {
    pub(super) by_subscription: Vec<Vec<Handed>>,
    pub(super) from_ns: u64,
    pub(super) to_ns: u64,
}

/// Entries for a topic, each message `bytes / messages` long.
pub(super) fn publish(topic: &Topic, entry: Entry, count: u64) -> Result<(), LoadError> {
    let mut producer = topic.producer().open().map_err(LoadError::engine)?;
    let payload = vec![0; (entry.bytes / entry.messages) as usize];
    for _ in 0..count {
        let messages = (0..entry.messages).map(|_| Message::new(&payload));
        producer.send_batch(messages).map_err(LoadError::engine)?;
    }
    producer.flush().map_err(LoadError::engine)
}

//! Runs the core as a shard would.

use pelton_broker::{Event, Outcome, Reply, Request};

use super::clients::Arrival;
use crate::check::{Check, Violation, violation};
use crate::driver::Output;
use crate::scenario::{ROUNDS_MAX, advance};

use super::{World, shape};

impl World {
    /// Sends a request and runs until the reply arrives.
    pub(super) fn ask(&mut self, ask: Request) -> Result<Reply, Violation> {
        let what = format!("{ask:?}");
        self.core.ask(0, ask, self.now);
        for _ in 0..ROUNDS_MAX {
            self.pump()?;
            if let Some(reply) = self.reply.take() {
                return Ok(reply);
            }
            self.core.tick(self.now);
        }
        Err(violation("missing reply", what))
    }

    /// Releases the topic and adopts it again, as two shards would in a move.
    pub(super) fn move_topic(&mut self) -> Check {
        self.turn(0)?;
        let released = self.core.broker().release_topic("t");
        let released = released.map_err(|it| violation("refused", format!("{it:?}")))?;
        self.topic = self.core.broker().adopt(*released, self.now);
        self.model.end_ledger();
        self.totals.moves += 1;
        self.pump()
    }

    pub(super) fn notify_of_consumers(&mut self) -> Check {
        for consumer in self.consumers.iter_mut().flatten() {
            if std::mem::take(&mut consumer.has_granted) {
                self.core.granted(consumer.id, self.now);
            }
            if std::mem::take(&mut consumer.has_acked) {
                self.core.acked(consumer.id, self.now);
            }
        }
        self.pump()
    }

    /// Runs a turn. The bits of `races` select what clients do between its dispatch and its commit.
    pub(super) fn turn(&mut self, races: u8) -> Check {
        advance(&mut self.now, 1_000);
        for producer in &mut self.producers {
            if std::mem::take(&mut producer.has_appended) {
                let slot = producer.id.slot;
                self.core.event(Event::Appended { slot }, self.now);
            }
        }
        self.notify_of_consumers()?;
        self.core.broker().dispatch(self.now);
        self.pump()?;
        if races & 3 == 3 {
            self.append(1, shape(races), None)?;
            self.wake_readers(1);
        }
        for at in 0..self.consumers.len() {
            if races & 12 == 12 {
                self.receive_all(at)?;
            }
            if races & 48 == 48 {
                self.count_acks(at, usize::MAX)?;
            }
        }
        self.core.commit();
        self.pump()
    }

    /// Runs until the shard would sleep, and checks that nobody who sleeps has anything to do.
    pub(super) fn settle(&mut self) -> Check {
        (0..self.producers.len()).for_each(|at| self.wake_readers(at));
        for _ in 0..ROUNDS_MAX {
            self.turn(0)?;
            let is_due = (self.core.next_deadline()).is_some_and(|it| it <= self.now.mono_ns);
            let is_notified = self.producers.iter().any(|it| it.has_appended)
                || (self.consumers.iter().flatten()).any(|it| it.has_granted || it.has_acked);
            if !is_due && !is_notified && !self.core.has_work() {
                self.core.check_reasons()?;
                return self.check_served("lost wake-up", |it| it.sleep.is_set());
            }
        }
        Err(violation("idle", "the shard never sleeps".to_owned()))
    }

    /// Advances time, firing each timer at its deadline.
    pub(super) fn pass(&mut self, ns: u64) -> Check {
        let until_ns = self.now.mono_ns + ns;
        while self.now.mono_ns < until_ns {
            self.settle()?;
            let due_ns = self.core.next_deadline().unwrap_or(until_ns).min(until_ns);
            let ns = due_ns.saturating_sub(self.now.mono_ns);
            advance(&mut self.now, ns);
        }
        Ok(())
    }

    /// Executes and checks the broker's effects.
    pub(super) fn pump(&mut self) -> Check {
        for out in self.core.drain(&mut self.disk, &mut self.meta, self.now) {
            let id = match &out {
                Output::Delivery(run) => Some(run.consumer),
                Output::Lease(id, _) | Output::Wake(id) | Output::Reset(id, ..) => Some(*id),
                _ => None,
            };
            let consumer = (self.consumers.iter_mut().flatten()).find(|it| Some(it.id) == id);
            match (out, consumer) {
                (Output::Delivery(run), Some(consumer)) => {
                    self.model.deliver(consumer.sub, &run, consumer.permits())?;
                    consumer.delivered += u64::from(run.messages);
                    consumer.push(Arrival::Run(run));
                }
                (Output::Lease(_, reader), Some(consumer)) if consumer.accepts_leases => {
                    consumer.push(Arrival::Lease(reader));
                }
                (Output::Wake(_), Some(consumer)) => consumer.sleep.set(false),
                (Output::Reset(_, id, granter), Some(consumer)) => {
                    (consumer.id, consumer.granter, consumer.delivered) = (id, granter, 0);
                    consumer.ring.clear();
                    consumer.received.clear();
                    consumer.sleep.set(false);
                }
                (Output::Receipts(receipts), _) => {
                    let Outcome::Stored(first) = receipts.outcome else {
                        return Err(violation("refused", format!("{receipts:?}")));
                    };
                    let producer = &mut self.producers[receipts.producer.slot as usize];
                    for n in 0..u64::from(receipts.count) {
                        let ordinal = producer.pushed[(receipts.first_sequence + n) as usize];
                        self.model.check_position(ordinal, first.nth(n))?;
                        producer.receipts += 1;
                    }
                }
                (Output::Reply(_, reply), _) => {
                    self.reply = Some(reply.map_err(|it| violation("refused", it.to_string()))?);
                }
                (Output::Active(..) | Output::EndOfTopic(_) | Output::Terminated(_), _) => {}
                (other, _) => return Err(violation("nobody asked", format!("{other:?}"))),
            }
        }
        Ok(())
    }
}

//! Runs the core as a shard would.

use pelton_broker::storage::TopicSlot;
use pelton_broker::{Event, Reply, Request};

use super::clients::Arrival;
use crate::check::{Check, Violation, violation};
use crate::driver::Output;
use crate::model::holes::holes_of;
use crate::scenario::{ROUNDS_MAX, advance};

use super::World;
use super::rules::SUBS;

impl World {
    pub(super) fn advance(&mut self, ns: u64) {
        advance(&mut self.now, ns);
        self.model.set_time(self.now);
    }

    /// Sends a request and runs until the reply arrives.
    pub(super) fn ask(&mut self, ask: Request) -> Result<Reply, Violation> {
        let what = format!("{ask:?}");
        self.core.ask(0, ask, self.now);
        for _ in 0..ROUNDS_MAX {
            self.pump()?;
            if let Some(reply) = self.reply.take() {
                return Ok(reply);
            }
            self.core.broker().dispatch(self.now);
            self.note_holes()?;
            self.core.commit();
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
        self.advance(1_000);
        for producer in &mut self.producers {
            if std::mem::take(&mut producer.has_appended) {
                let slot = producer.id.slot;
                self.core.event(Event::Appended { slot }, self.now);
            }
        }
        self.notify_of_consumers()?;
        (self.model.subs.iter_mut().flatten()).for_each(|it| it.end_delays(self.now));
        self.core.broker().dispatch(self.now);
        self.note_holes()?;
        self.pump()?;
        if races & 3 == 3 {
            let draft = self.draft(1, 0, races);
            self.append(1, draft, None)?;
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

    /// Must follow each dispatch, which may have swept the topic.
    fn note_holes(&mut self) -> Check {
        // The only topic has the log's first slot, also after a move.
        if !self.model.entries.is_empty() {
            for ordinal in holes_of(self.core.broker().log(), TopicSlot(0)) {
                self.totals.freed += u64::from(self.model.note_hole(ordinal)?);
            }
        }
        Ok(())
    }

    /// Runs until the shard would sleep, and checks that nobody who sleeps has anything to do.
    pub(super) fn run_until_idle(&mut self) -> Check {
        (0..self.producers.len()).for_each(|at| self.wake_readers(at));
        for _ in 0..ROUNDS_MAX {
            self.turn(0)?;
            let is_due = (self.core.next_deadline()).is_some_and(|it| it <= self.now.mono_ns);
            let is_notified = self.producers.iter().any(|it| it.has_appended)
                || (self.consumers.iter().flatten()).any(|it| it.has_granted || it.has_acked);
            if !is_due && !is_notified && !self.core.has_work() {
                self.core.check_reasons()?;
                self.totals.expired += self.model.remove_overdue();
                let check = |sub| self.check_served("lost wake-up", sub, &self.members(sub));
                return (0..SUBS).try_for_each(check);
            }
        }
        Err(violation("idle", "the shard never sleeps".to_owned()))
    }

    /// Advances time, firing each timer at its deadline.
    pub(super) fn pass(&mut self, ns: u64) -> Check {
        let until_ns = self.now.mono_ns + ns;
        while self.now.mono_ns < until_ns {
            self.run_until_idle()?;
            let due_ns = self.core.next_deadline().unwrap_or(until_ns).min(until_ns);
            let ns = due_ns.saturating_sub(self.now.mono_ns);
            self.advance(ns);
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
                (Output::Delivery(run), Some(_)) => {
                    self.deliver(&run)?;
                    (self.consumer(run.consumer.slot as usize)).push(Arrival::Run(run));
                }
                (Output::Lease(_, reader), Some(consumer)) if consumer.accepts_leases => {
                    consumer.push(Arrival::Lease(reader));
                }
                (Output::Wake(_), Some(consumer)) => consumer.sleep.set(false),
                (Output::Reset(_, id, granter), Some(consumer)) => {
                    (consumer.id, consumer.granter, consumer.delivered) = (id, granter, 0);
                    consumer.ring.clear();
                    consumer.received.clear();
                    consumer.deliveries = Default::default();
                    consumer.sleep.set(false);
                }
                (Output::Receipts(receipts), _) => self.on_receipts(&receipts)?,
                (Output::Credit(id, opening), _) => {
                    self.producers[id.slot as usize].credit = opening;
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

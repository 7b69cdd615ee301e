//! Runs the core as a shard would.

use pelton_broker::storage::Appender;
use pelton_broker::{Event, Reply, Request};

use super::clients::Arrival;
use crate::check::{Check, Violation, ensure, violation};
use crate::driver::Output;
use crate::model::holes::holes_of;
use crate::scenario::{ROUNDS_MAX, advance};

use super::rules::SUBS;
use super::{SLOT, World};

/// The longest that a write waits for a timer, as in a burst.
pub(super) const LINGER_NS: u64 = 1_000_000;

impl World {
    pub(super) fn advance(&mut self, ns: u64) {
        advance(&mut self.now, ns);
        self.model.set_time(self.now);
    }

    /// Sends a request and runs until the reply arrives.
    pub(super) fn ask(&mut self, ask: Request) -> Result<Reply, Violation> {
        let what = format!("{ask:?}");
        self.core.ask(0, ask, self.now);
        if self.store.is_durable() {
            self.await_disk("missing reply", |it| it.reply.is_some())?;
        }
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

    /// Commits and completes operations until `is_done`. It runs no pass, because the model learns of a request's
    /// effect only with the reply.
    pub(super) fn await_disk(
        &mut self,
        rule: &'static str,
        is_done: impl Fn(&World) -> bool,
    ) -> Check {
        self.pump()?;
        for _ in 0..ROUNDS_MAX {
            if is_done(self) {
                return Ok(());
            }
            self.advance(1_000);
            self.complete(0)?;
            self.commit()?;
        }
        Err(violation(rule, "the disk does not bring it".to_owned()))
    }

    /// Runs turns and completes operations until `is_done`.
    pub(super) fn run_until(
        &mut self,
        rule: &'static str,
        is_done: impl Fn(&World) -> bool,
    ) -> Check {
        for _ in 0..ROUNDS_MAX {
            if is_done(self) {
                return Ok(());
            }
            self.complete(0)?;
            self.turn(0)?;
        }
        Err(violation(rule, "no turn brings it".to_owned()))
    }

    /// Completes one disk or metadata operation of a durable topic, if any is in flight.
    pub(super) fn complete(&mut self, pick: usize) -> Check {
        if !self.store.is_durable() {
            return Ok(());
        }
        self.has_follow_up |= self.machine.in_flight() > 0;
        self.machine.serve_order(&mut self.dice);
        self.machine.complete(pick, &mut self.core, self.now);
        self.pump()
    }

    /// Ends a turn.
    fn commit(&mut self) -> Check {
        self.core.commit();
        self.pump()?;
        self.core.broker().announce_watermarks();
        self.has_follow_up |= self.core.take_follow_up();
        self.collect_receipts();
        let misuse = self.machine.disk.misuse.take();
        misuse.map_or(Ok(()), |what| Err(violation("disk", what)))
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
        // A turn that leaves input in the rings is followed by another.
        self.has_follow_up = races >= 192 && self.store.is_durable();
        if self.has_follow_up {
            self.core.broker().expect_more_input();
        }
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
            match self.will_write() {
                true => self.append_and_write(1, draft, None)?,
                false => self.append(1, draft, None)?,
            };
            self.wake_readers(1);
        }
        if races & 6 != 0 {
            self.resume_writes()?;
        }
        for at in 0..self.consumers.len() {
            if races & 12 == 12 {
                self.receive_all(at)?;
            }
            if races & 48 == 48 {
                self.count_acks(at, usize::MAX)?;
            }
        }
        self.commit()
    }

    /// Must follow each dispatch, which may have swept the topic.
    fn note_holes(&mut self) -> Check {
        if !self.model.entries.is_empty() {
            for ordinal in holes_of(self.core.broker().log(), SLOT) {
                self.totals.freed += u64::from(self.model.note_hole(ordinal)?);
            }
        }
        Ok(())
    }

    /// Runs until the shard would sleep, and checks that nobody who sleeps has anything to do.
    pub(super) fn run_until_idle(&mut self) -> Check {
        (0..self.producers.len()).for_each(|at| self.wake_readers(at));
        self.release_notices()?;
        for _ in 0..ROUNDS_MAX {
            self.complete(0)?;
            self.turn(0)?;
            if self.store.is_durable() && (self.has_follow_up || self.machine.in_flight() > 0) {
                continue;
            }
            let due_ns = self.core.next_deadline().unwrap_or(u64::MAX);
            let is_due = due_ns <= self.now.mono_ns;
            let is_notified = self.producers.iter().any(|it| it.has_appended)
                || (self.consumers.iter().flatten()).any(|it| it.has_granted || it.has_acked);
            if !is_due && !is_notified && !self.core.has_work() {
                if self.owes_receipts_now() {
                    let wait_ns = due_ns - self.now.mono_ns;
                    ensure("receipts", wait_ns <= LINGER_NS, || {
                        "the shard sleeps while a send waits".to_owned()
                    })?;
                    self.advance(wait_ns);
                    continue;
                }
                self.core.check_reasons()?;
                if self.check_paused(due_ns)? {
                    return Ok(());
                }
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
        let are_stored = self.store.acks_stored_ns().is_some_and(|it| ns >= it);
        let acks = are_stored.then(|| self.model.acks());
        while self.now.mono_ns < until_ns {
            self.run_until_idle()?;
            let due_ns = self.core.next_deadline().unwrap_or(until_ns).min(until_ns);
            let ns = due_ns.saturating_sub(self.now.mono_ns);
            self.advance(ns);
        }
        self.model.note_acks_stored(acks.unwrap_or_default());
        Ok(())
    }

    /// Executes and checks the broker's effects.
    pub(super) fn pump(&mut self) -> Check {
        let (disk, meta) = (&mut self.machine.disk, &mut self.machine.meta);
        for out in self.core.drain(disk, meta, self.now) {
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
                (Output::Tail(id, tail), _) => {
                    self.producers[id.slot as usize].appender = Appender::new(tail);
                }
                (Output::Write(..), _) if self.store.is_durable() => {}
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

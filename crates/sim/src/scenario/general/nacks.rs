//! The steps that return entries. The server names an entry by its position. The library names one
//! delivery of it, which is ignored once it is stale.

use pelton_broker::flow::Received;
use pelton_broker::storage::Position;
use pelton_broker::{Delay, DeliveryOp, Settlement};

use crate::check::{Check, ensure};
use crate::scenario::general::World;

impl World {
    /// Nacks an entry. Only the library can name a delay.
    pub(super) fn nack(&mut self, consumer: usize, at: Position, delay_ms: Option<u32>) -> Check {
        if delay_ms.is_none() && at.entry.is_multiple_of(2) {
            return self.nack_as_server(consumer, &Settlement::Nack(at));
        }
        if !self.rewinds(consumer) {
            let op = delay_ms.map_or(DeliveryOp::Nack, |ms| DeliveryOp::NackLater(Delay(ms)));
            return self.give_back(consumer, at, op);
        }
        // These consumers follow Pulsar's rules, under which the nack returns all that they hold.
        match self.held_positions(consumer).contains(&at) {
            true => self.rewind(consumer, &Settlement::Redeliver(Received::ALL)),
            false => self.rewind(consumer, &Settlement::Rewind),
        }
    }

    /// Returns everything that a consumer holds. `pick` chooses how, and how much was prefetched.
    pub(super) fn nack_all(&mut self, consumer: usize, pick: u8) -> Check {
        let prefetched = match pick % 8 {
            0..3 => return self.nack_as_server(consumer, &Settlement::NackAll),
            3..6 => 0,
            _ => usize::from(pick / 32) + 1,
        };
        let received = self.consumers[consumer].deliveries.received(prefetched);
        self.rewind(consumer, &Settlement::Redeliver(received))
    }

    /// Applies `op` to the last delivery of an entry.
    pub(super) fn give_back(&mut self, consumer: usize, at: Position, op: DeliveryOp) -> Check {
        match self.consumers[consumer].deliveries.take_latest(at) {
            Some(delivery) => self.send(consumer, &delivery.with(op)),
            None => Ok(()),
        }
    }

    /// Nacks or releases a stale delivery of an entry that the consumer holds again, if it has one.
    pub(super) fn nack_stale(&mut self, consumer: usize, pick: u8) -> Check {
        let held = self.held_positions(consumer);
        let deliveries = &mut self.consumers[consumer].deliveries;
        let Some(stale) = held.into_iter().find_map(|at| deliveries.take_stale(at)) else {
            return Ok(());
        };
        self.totals.stale_nacks += 1;
        match pick % 3 {
            0 => self.send(consumer, &stale.with(DeliveryOp::Release)),
            _ if self.rewinds(consumer) => {
                self.send(consumer, &stale.with(DeliveryOp::Nack))?;
                self.rewind(consumer, &Settlement::Rewind)
            }
            1 => self.send(consumer, &stale.with(DeliveryOp::Nack)),
            _ => self.send(
                consumer,
                &stale.with(DeliveryOp::NackLater(Delay(pick.into()))),
            ),
        }
    }

    /// Has a consumer's entries delivered again, and then nacks their earlier deliveries in every
    /// way. Random steps rarely get that far.
    pub(super) fn redeliver_and_nack_stale(&mut self, consumer: usize) -> Check {
        if !self.consumers[consumer].attached {
            return Ok(());
        }
        let shard = self.oracle.topics[self.consumers[consumer].topic].shard;
        self.grant(consumer, 1 << 20);
        self.run_until_idle(shard)?;
        let received = self.consumers[consumer].deliveries.received(0);
        self.rewind(consumer, &Settlement::Redeliver(received))?;
        self.run_until_idle(shard)?;
        (0..3).try_for_each(|pick| self.nack_stale(consumer, pick))
    }

    /// Sends a nack that names no delivery.
    ///
    /// The broker marks nothing as stale for it, because a real consumer uses only one of the two
    /// vocabularies. This one uses both, so it gives up the deliveries that the nack returns.
    pub(super) fn nack_as_server(&mut self, consumer: usize, how: &Settlement) -> Check {
        let held = self.held_positions(consumer);
        let returned = match how {
            Settlement::Nack(at) if !held.contains(at) => Vec::new(),
            Settlement::Nack(at) if !self.rewinds(consumer) => vec![*at],
            _ => held,
        };
        for at in returned {
            self.consumers[consumer].deliveries.take_latest(at);
        }
        self.send(consumer, how)
    }

    /// Asks for a rewind. The library receives nothing until the answer, so there must be one.
    fn rewind(&mut self, consumer: usize, how: &Settlement) -> Check {
        let of = &self.consumers[consumer];
        let (id, before) = (of.id, of.answered_rewinds());
        let expected = before + u64::from(of.attached);
        self.send(consumer, how)?;
        self.totals.rewinds += 1;
        let of = &self.consumers[consumer];
        let answered = of.answered_rewinds();
        ensure("rewind answer", of.id != id || answered == expected, || {
            format!("consumer {consumer} has {answered} answers after {how:?}, not {expected}")
        })
    }

    /// Returns whether a nack rewinds the consumer's subscription.
    fn rewinds(&mut self, consumer: usize) -> bool {
        let sub = self.oracle.sub_of(&self.consumers[consumer]);
        sub.is_some_and(|(sub, _)| sub.kind.is_single())
    }

    fn held_positions(&mut self, consumer: usize) -> Vec<Position> {
        let held = self.holds(consumer);
        let life = &self.oracle.topics[self.consumers[consumer].topic].life;
        let position = |index| life.as_ref()?.position(index);
        held.into_iter().filter_map(position).collect()
    }
}

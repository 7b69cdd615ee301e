//! Sends, directly and through a ring.

use pelton_broker::storage::{Appender, SHARED_BODY_BYTES_MAX};
use pelton_broker::{Publish, Reply};

use super::clients::Producer;
use super::rules::body;
use crate::check::{Check, Violation, violation};
use crate::client::producer_request;

use super::{PRODUCERS, World, shape};

impl World {
    pub(super) fn open_producer(&mut self, at: usize) -> Result<Producer, Violation> {
        let reply = self.ask(producer_request(self.topic, at as u32))?;
        let (Reply::Producer(opened), Some(tail)) =
            (&reply, self.core.broker().share_tail(self.topic))
        else {
            return Err(violation("refused", format!("{reply:?} without a tail")));
        };
        Ok(Producer {
            id: opened.id,
            appender: Appender::new(tail),
            pushed: Vec::new(),
            receipts: 0,
            has_appended: false,
        })
    }

    /// Sends an entry. `how` selects the producer, the route and when the producer is preempted.
    pub(super) fn send(&mut self, how: u8, size: u8) -> Check {
        let (at, (messages, mut bytes)) = (usize::from(how) % PRODUCERS, shape(size));
        let meanwhile: Option<fn(&mut World) -> Check> = match how {
            0..2 => Some(|world| world.set_policy(world.model.policy.clone())),
            2..16 => Some(|world| world.turn(0)),
            16..24 => Some(|world| world.publish(0, (1, 8), 0)),
            _ => None,
        };
        if how < 220 {
            let is_appended = self.append(at, (messages, bytes), meanwhile)?;
            if !is_appended || how % 8 != 7 {
                self.wake_readers(at);
            }
            if is_appended {
                return Ok(());
            }
        }
        self.producers[at].appender.leave();
        if how > 250 && size.is_multiple_of(4) {
            bytes = SHARED_BODY_BYTES_MAX + 1;
        }
        // A topic that has had a deadline opens no tail again, so it must be rare.
        let deadline_ms = if how == 250 && size < 64 { u64::MAX } else { 0 };
        self.publish(at, (messages, bytes), deadline_ms)
    }

    /// Passes an entry from a producer's ring to the broker. One that is held is given up.
    pub(super) fn publish(
        &mut self,
        at: usize,
        (messages, bytes): (u32, usize),
        deadline_ms: u64,
    ) -> Check {
        if self.model.is_terminated {
            return Ok(());
        }
        let (ordinal, producer) = (self.model.entries.len(), &mut self.producers[at]);
        let entry = Publish {
            body: &body(ordinal, bytes),
            messages,
            sequence: producer.pushed.len() as u64,
            arrived_ns: self.now.mono_ns,
            deadline_ms,
            ..Publish::default()
        };
        if self.core.publish(producer.id, entry, self.now) {
            producer.pushed.push(ordinal);
            self.accept(messages, bytes, false);
        }
        // A ledger's first receipt gives the model its positions.
        if self.model.position(ordinal).is_none() {
            self.turn(0)
        } else {
            self.pump()
        }
    }

    pub(super) fn accept(&mut self, messages: u32, bytes: usize, is_direct: bool) {
        self.model.append(messages, bytes);
        self.totals.entries += 1;
        self.totals.appended += u64::from(is_direct);
        self.totals.switches += u64::from(self.was_direct != is_direct);
        self.was_direct = is_direct;
    }
}

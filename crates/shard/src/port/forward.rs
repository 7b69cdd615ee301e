//! Entries that handlers forward to other topics.
//!
//! The source entry is acked once all its forwards are stored, and redelivered if any is refused.
//! Body buffers return to the sender with the reply, so they are freed where they were allocated.

use std::collections::BTreeSet;
use std::mem;

use pelton_broker::storage::Position;
use pelton_broker::{ConsumerId, ProducerId};
use slab::Slab;

use super::{BODY_KEPT_MAX, Data, ForwardError, ForwardTo, Settlement};

/// Limit on forwards in flight to one shard, which bounds the queues there.
const FORWARDS_MAX: usize = 4_096;
/// Body buffers kept for reuse.
const SPARE_BODIES_MAX: usize = 64;

/// Identifies the source entry of a forward on the sending shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwardToken(pub(crate) u32);

/// An entry on its way to the shard that owns its topic.
#[derive(Debug)]
pub(crate) struct Forwarded {
    pub(crate) producer: ProducerId,
    pub(crate) messages: u32,
    pub(crate) key_hash: u32,
    pub(crate) arrived_ns: u64,
    pub(crate) origin: u32,
    pub(crate) token: ForwardToken,
    pub(crate) body: Vec<u8>,
}

/// The outcome of a forward, addressed to shard `origin`.
#[derive(Debug)]
pub(crate) struct ForwardReply {
    pub(crate) origin: u32,
    pub(crate) token: ForwardToken,
    pub(crate) stored: bool,
    pub(crate) body: Vec<u8>,
}

impl Forwarded {
    /// Returns the reply to this entry, initially a refusal.
    pub(crate) fn into_reply(self) -> ForwardReply {
        ForwardReply {
            origin: self.origin,
            token: self.token,
            stored: false,
            body: self.body,
        }
    }
}

/// The forwards of one shard's handlers. Each handler call ends in a commit or a rollback.
#[derive(Debug)]
pub(crate) struct Forwards {
    shard: u32,
    /// Unsent forwards with their target shard. Those from index `committed` on belong to the
    /// current handler call.
    staged: Vec<(u32, Forwarded)>,
    committed: usize,
    /// Committed forwards without a reply, by target shard.
    in_flight: Vec<usize>,
    pending_acks: Slab<PendingAck>,
    spare_bodies: Vec<Vec<u8>>,
    now_ns: u64,
}

#[derive(Debug)]
struct PendingAck {
    consumer: ConsumerId,
    position: Position,
    /// The other chunks of a chunked message.
    earlier: Vec<Position>,
    replies_left: usize,
    refused: bool,
}

impl Forwards {
    pub(crate) fn new(shard: u32, shards: usize) -> Forwards {
        Forwards {
            shard,
            staged: Vec::new(),
            committed: 0,
            in_flight: vec![0; shards],
            pending_acks: Slab::new(),
            spare_bodies: Vec::new(),
            now_ns: 0,
        }
    }

    /// Sets the arrival time given to the forwards of this turn.
    pub(crate) fn set_now(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
    }

    /// Stages a forward of the current handler call.
    pub(crate) fn forward(
        &mut self,
        to: &ForwardTo,
        body: &[u8],
        messages: u32,
        key_hash: u32,
    ) -> Result<(), ForwardError> {
        let Some(in_flight) = self.in_flight.get(to.shard as usize) else {
            return Err(ForwardError::NoShard(to.shard));
        };
        if in_flight + self.staged.len() - self.committed >= FORWARDS_MAX {
            return Err(ForwardError::Full(to.shard));
        }
        let mut buffer = self.spare_bodies.pop().unwrap_or_default();
        buffer.clear();
        buffer.extend_from_slice(body);
        let forwarded = Forwarded {
            producer: to.producer,
            messages,
            key_hash,
            arrived_ns: self.now_ns,
            origin: self.shard,
            token: ForwardToken(self.pending_acks.vacant_key() as u32),
            body: buffer,
        };
        self.staged.push((to.shard, forwarded));
        Ok(())
    }

    /// Commits the forwards of a call that acked `entries`. Returns false if there are none, in
    /// which case the entries can be acked immediately.
    #[inline]
    pub(crate) fn commit(&mut self, consumer: ConsumerId, entries: &[Position]) -> bool {
        let replies_left = self.staged.len() - self.committed;
        if replies_left == 0 {
            return false;
        }
        let Some((&position, earlier)) = entries.split_last() else {
            self.rollback();
            return false;
        };
        // Takes the vacant key that the staged forwards carry as their token.
        self.pending_acks.insert(PendingAck {
            consumer,
            position,
            earlier: earlier.to_vec(),
            replies_left,
            refused: false,
        });
        for (to, _) in &self.staged[self.committed..] {
            self.in_flight[*to as usize] += 1;
        }
        self.committed = self.staged.len();
        true
    }

    /// Discards the forwards of the current call.
    pub(crate) fn rollback(&mut self) {
        while self.staged.len() > self.committed
            && let Some((_, entry)) = self.staged.pop()
        {
            self.recycle(entry.body);
        }
    }

    /// Passes each committed forward and its target shard to `send`.
    #[inline]
    pub(crate) fn drain_committed(&mut self, mut send: impl FnMut(u32, Forwarded)) {
        if self.committed > 0 {
            for (to, entry) in self.staged.drain(..mem::take(&mut self.committed)) {
                send(to, entry);
            }
        }
    }

    /// Handles a reply from shard `from`. The last one for a source message returns the acks or nacks
    /// of its entries.
    pub(crate) fn on_reply(
        &mut self,
        from: u32,
        reply: ForwardReply,
    ) -> impl Iterator<Item = Data> + use<> {
        self.count_reply(from, reply).into_iter().flat_map(|done| {
            let (consumer, refused) = (done.consumer, done.refused);
            let entries = done.earlier.into_iter().chain([done.position]);
            entries.map(move |position| match refused {
                true => Data::new(consumer, Settlement::Nack(position)),
                false => Data::new(consumer, Settlement::Ack(position)),
            })
        })
    }

    fn count_reply(&mut self, from: u32, reply: ForwardReply) -> Option<PendingAck> {
        self.recycle(reply.body);
        self.in_flight[from as usize] -= 1;
        let key = reply.token.0 as usize;
        let pending = self.pending_acks.get_mut(key)?;
        pending.replies_left -= 1;
        pending.refused |= !reply.stored;
        (pending.replies_left == 0).then(|| self.pending_acks.remove(key))
    }

    /// Returns the slots of handlers that may have forwards in flight to a shard other than this
    /// one and `except`.
    pub(crate) fn handlers_in_flight(&self, except: u32) -> BTreeSet<u32> {
        let mut targets = (0..).zip(&self.in_flight);
        if !targets.any(|(to, &count)| to != self.shard && to != except && count > 0) {
            return BTreeSet::new();
        }
        self.pending_acks
            .iter()
            .map(|(_, ack)| ack.consumer.slot)
            .collect()
    }

    fn recycle(&mut self, body: Vec<u8>) {
        if self.spare_bodies.len() < SPARE_BODIES_MAX && body.capacity() <= BODY_KEPT_MAX {
            self.spare_bodies.push(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_keeps_earlier_commits_and_one_refusal_nacks_the_source() {
        let producer = ProducerId { slot: 0, serial: 1 };
        let consumer = ConsumerId { slot: 0, serial: 1 };
        let position = Position {
            ledger: 1,
            entry: 7,
        };
        let to = ForwardTo { shard: 1, producer };
        let mut forwards = Forwards::new(0, 2);
        forwards.forward(&to, b"a", 1, 0).unwrap();
        forwards.forward(&to, b"b", 1, 0).unwrap();
        assert!(forwards.commit(consumer, &[position]));
        forwards.forward(&to, b"c", 1, 0).unwrap();
        forwards.rollback();
        assert!(!forwards.commit(consumer, &[position]));

        let mut replies = Vec::new();
        forwards.drain_committed(|_, entry| replies.push(entry.into_reply()));
        let [a, mut b] = replies.try_into().unwrap();
        assert_eq!([&a.body, &b.body], [b"a", b"b"]);
        b.stored = true;
        assert_eq!(forwards.on_reply(1, a).next(), None);
        assert_eq!(
            forwards.on_reply(1, b).next(),
            Some(Data::new(consumer, Settlement::Nack(position)))
        );
        assert_eq!(forwards.in_flight, [0, 0]);
    }
}

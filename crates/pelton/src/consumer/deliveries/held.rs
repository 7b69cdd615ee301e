//! An entry that the application holds, and the ways to settle it.

use std::fmt;
use std::sync::Arc;

use super::acks::Acker;
use super::converted::Converted;
use super::entry::{Entry, Meta};
use crate::Position;
use crate::port::{Delay, DeliveryId, DeliveryOp, EntryBuf, Lender, Loan};

/// The part that a delivery and a message have in common. Dropping it settles nothing.
///
/// It is small and has no padding, so that a receive passes it in registers. A copy through memory
/// has to wait for the stores before it, which took a third of a consumer's time.
#[derive(Clone)]
pub(in crate::consumer) struct Held {
    /// The consumer's acker, and the entry's block unless it is converted.
    pub(in crate::consumer) loan: Loan<Acker, EntryBuf>,
    pub(in crate::consumer) converted: Option<Arc<Converted>>,
    /// The entry's number in its topic. For a chunked message, it is that of the last chunk.
    pub(in crate::consumer) ordinal: u64,
    pub(in crate::consumer) slot: u32,
    pub(in crate::consumer) redeliveries: u32,
    /// See [`DeliveryId::number`].
    pub(in crate::consumer) number: u32,
    pub(in crate::consumer) missed: u32,
}

impl Held {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn acker(&self) -> &Acker {
        self.loan.value()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn body(&self) -> &[u8] {
        match self.loan.item() {
            Some(block) => block.body(self.slot),
            None => &self.converted().entry.body,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn batch_messages(&self) -> u32 {
        match self.loan.item() {
            Some(block) => block.messages(self.slot),
            None => self.converted().entry.meta.messages,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn entry<'a>(&'a self, unacked: Option<&'a [u64]>) -> Entry<'a> {
        let meta = match self.loan.item() {
            Some(block) => Meta::InBlock(block, self.slot),
            None => {
                let entry = &self.converted().entry;
                Meta::Own(&entry.meta, &entry.annotations)
            }
        };
        let messages = self.batch_messages();
        Entry::new(self.body(), meta, messages, self.redeliveries, unacked)
            .after_missing(self.missed.into())
    }

    /// Replaces the block by a copy of the entry, so that the other entries' memory can be freed however long
    /// the application keeps this one. `acker` must be the lender of the delivery.
    #[cold]
    pub(in crate::consumer) fn isolate(&mut self, acker: &Lender<Acker, EntryBuf>) {
        if let Some(copy) = self.loan.item().and_then(|it| it.isolate(self.slot)) {
            (self.loan, self.slot) = (acker.lend(Some(Arc::new(copy))), 0);
        }
    }

    pub(in crate::consumer) fn id(&self) -> DeliveryId {
        DeliveryId {
            ordinal: self.ordinal,
            number: self.number,
        }
    }

    pub(in crate::consumer) fn position(&self) -> Position {
        self.entry(None).position()
    }

    pub(super) fn start_position(&self) -> Position {
        self.with_positions(|it| it[0])
    }

    /// Acks the entry. It is destructured first so that no call takes the address of `self`, which
    /// would force the whole value out of registers.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn ack(self) {
        let Held {
            loan,
            converted,
            ordinal,
            slot,
            ..
        } = self;
        match converted {
            Some(converted) => ack_converted(loan.value(), converted),
            None => {
                let block = loan.item().expect("an entry is converted or in a block");
                (loan.value()).ack_received(ordinal, 1, move |_| block.position(slot));
            }
        }
    }

    /// Acks the entry through the shard's data lane rather than the ack counter. The acks of its
    /// single messages went through the lane, and this one must not overtake them.
    pub(super) fn ack_by_position(&self) {
        self.with_positions(|all| all.iter().for_each(|&it| self.acker().ack(it)));
    }

    pub(in crate::consumer) fn nack(self, delay: Option<Delay>) {
        self.retry(delay.map_or(DeliveryOp::Nack, DeliveryOp::NackLater));
    }

    pub(in crate::consumer) fn postpone(self, delay: Delay) {
        self.retry(DeliveryOp::Postpone(delay));
    }

    pub(in crate::consumer) fn release(self) {
        self.retry(DeliveryOp::Release);
    }

    #[inline(never)]
    pub(super) fn retry(&self, op: DeliveryOp) {
        self.acker().retry(self.id_and_key(), op, self.is_alone());
    }

    /// Also returns the hash of the entry's key.
    pub(super) fn id_and_key(&self) -> (DeliveryId, u32) {
        (self.id(), self.entry(None).stored_hash())
    }

    pub(in crate::consumer) fn reject(self) {
        self.acker().apply(self.id(), DeliveryOp::Reject);
    }

    /// Applies the consumer's [`OnDrop`](crate::OnDrop) action.
    pub(super) fn abandon(self) {
        match self.acker().op_of_drop() {
            Some(op) => self.retry(op),
            None => self.acker().rewinds.record_kept(),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn converted(&self) -> &Converted {
        let converted = self.converted.as_ref();
        converted.expect("an entry is converted or in a block")
    }

    /// Returns whether the application holds no other delivery of the consumer.
    fn is_alone(&self) -> bool {
        self.loan.loans() <= 1
    }

    /// Calls `f` with the entries of the log that it stands for: several for a chunked message.
    pub(super) fn with_positions<T>(&self, f: impl FnOnce(&[Position]) -> T) -> T {
        match &self.converted {
            Some(it) if !it.entry.chunks.is_empty() => f(&it.entry.chunks),
            _ => f(&[self.position()]),
        }
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry(None).fmt(f)
    }
}

#[inline(never)]
fn ack_converted(acker: &Acker, converted: Arc<Converted>) {
    let entry = &converted.entry;
    match &*entry.chunks {
        [] => acker.ack_received(converted.ordinal, 1, |_| entry.meta.position),
        chunks => chunks.iter().for_each(|&chunk| acker.ack(chunk)),
    }
}

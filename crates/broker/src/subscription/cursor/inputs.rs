//! The entries that atomic writes ack.

use pelton_storage::AtomicAck;

use super::window::State;
use crate::api::DeliveryId;
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::{Return, Subscription};

impl Subscription {
    /// Adds the acks for a delivery: one, or one for each chunk. Returns false unless the consumer still
    /// holds all of it, which lets at most one write ack an entry.
    pub(crate) fn plan_input(
        &mut self,
        port: Port,
        delivery: DeliveryId,
        acks: &mut Vec<AtomicAck>,
        cx: &mut Ctx,
    ) -> bool {
        self.collect_acks(port, cx);
        let (chunks, whole) = (
            self.per_entry.chunks.entries_with(delivery.ordinal),
            [delivery.ordinal],
        );
        let (entries, slot, sub) = (
            chunks.as_deref().unwrap_or(&whole),
            self.slot(),
            self.info.key,
        );
        acks.extend(
            entries
                .iter()
                .map(|&ordinal| AtomicAck { slot, sub, ordinal }),
        );
        self.per_entry
            .deliveries
            .is_current(delivery, &cx.consumers[port], self.cursor.window())
            && entries
                .iter()
                .all(|&it| self.cursor.state(it) == State::Held(port))
    }

    /// Takes an input from its consumer once the log has accepted the write. It is not acked yet,
    /// because an ordinary ack, or the trimming that follows, could be stored ahead of the write.
    pub(crate) fn begin_commit(&mut self, ordinal: u64, cx: &mut Ctx) {
        self.has_writes = true;
        self.lease_state.on_atomic_write();
        if let State::Held(port) = self.cursor.state(ordinal) {
            let messages = self.cursor.begin_commit(ordinal);
            self.release_held(port, ordinal, messages.into(), cx);
            self.per_entry.history.on_returned(ordinal);
            self.per_entry.deliveries.end(ordinal);
            cx.consumers[port].count_ack(cx.now.mono_ns);
            self.wake_unblocked(cx);
        }
    }

    /// Acks an input whose write is synced, unless something has removed it meanwhile.
    pub(crate) fn end_commit(&mut self, ordinal: u64, cx: &mut Ctx) {
        if self.cursor.state(ordinal) == State::Committing {
            self.ack(ordinal..ordinal + 1, cx);
        }
    }

    /// Takes back an input of a write that has failed, unless the delivery is stale, and what would
    /// overtake it.
    pub(crate) fn return_input(
        &mut self,
        port: Port,
        delivery: DeliveryId,
        why: Return,
        cx: &mut Ctx,
    ) {
        if self
            .per_entry
            .deliveries
            .is_current(delivery, &cx.consumers[port], self.cursor.window())
        {
            let key_hash = cx.log.key_hash(self.slot(), delivery.ordinal);
            self.nack(port, delivery.ordinal, why, cx);
            // The consumer does not know of the failure, and so may ask for no rewind.
            cx.consumers[port].want_rewind(key_hash.unwrap_or(0));
            self.collect_acks(port, cx);
            self.rewind_for_retries(port, cx);
        }
    }
}

//! Counts the buffers that the slots of one producer keep.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::client::ClientMemory;

/// The sum of a producer's charges.
#[derive(Debug)]
pub(crate) struct SlotAccount {
    memory: Arc<ClientMemory>,
    held: AtomicU64,
}

/// Counts a buffer until its slot is dropped, as it is when the ring grows.
#[derive(Debug)]
pub(crate) struct SlotCharge {
    account: Arc<SlotAccount>,
    bytes: u64,
}

impl SlotAccount {
    pub(crate) fn new(memory: Arc<ClientMemory>) -> Arc<SlotAccount> {
        let held = AtomicU64::new(0);
        Arc::new(SlotAccount { memory, held })
    }

    /// Takes `old` and returns it raised to `bytes`, unless that would exceed the limit.
    pub(crate) fn raise(
        self: &Arc<Self>,
        old: &mut Option<SlotCharge>,
        bytes: u64,
    ) -> Option<SlotCharge> {
        let growth = bytes.saturating_sub(old.as_ref().map_or(0, |it| it.bytes));
        self.memory.try_add_slot_bytes(growth).then(|| {
            self.held.fetch_add(growth, Relaxed);
            let mut charge = old.take().unwrap_or_else(|| SlotCharge {
                account: Arc::clone(self),
                bytes: 0,
            });
            charge.bytes += growth;
            charge
        })
    }

    /// Ends all charges at once.
    pub(crate) fn close(&self) {
        self.memory.remove_slot_bytes(self.held.swap(0, Relaxed));
    }
}

impl Drop for SlotCharge {
    fn drop(&mut self) {
        let SlotAccount { memory, held } = &*self.account;
        let unless_closed = |held: u64| held.checked_sub(self.bytes);
        if held.try_update(Relaxed, Relaxed, unless_closed).is_ok() {
            memory.remove_slot_bytes(self.bytes);
        }
    }
}

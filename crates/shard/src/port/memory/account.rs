//! The bytes that one topic has on their way to the log.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use pelton_broker::storage::SharedBody;

use super::client::ClientMemory;

/// The reservations of one topic's producers. Topics share the limit as those of the backlog do, so one
/// that accepts nothing cannot use up the memory of the others.
#[derive(Debug)]
pub(super) struct Account {
    memory: Arc<ClientMemory>,
    held: AtomicU64,
    /// Whether the topic had only lossy subscriptions when a send last waited. Such a topic must not wait
    /// for the consumers of others, so it can always have one reservation.
    is_feed: AtomicBool,
}

/// What a reservation is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// An entry in a producer's ring.
    Queue,
    /// Bytes from a socket that are not in a ring yet.
    Input,
}

/// Bytes that count against an account until the reservation is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: Arc<Account>,
    bytes: u64,
    purpose: Purpose,
}

impl Account {
    pub(super) fn new(memory: Arc<ClientMemory>) -> Arc<Account> {
        Arc::new(Account {
            memory,
            held: AtomicU64::new(0),
            is_feed: AtomicBool::new(false),
        })
    }

    pub(super) fn memory(&self) -> &Arc<ClientMemory> {
        &self.memory
    }

    pub(super) fn held(&self) -> u64 {
        self.held.load(SeqCst)
    }

    /// Returns whether a reservation of `bytes` fits, if `used` are reserved from all accounts.
    pub(super) fn has_room(&self, used: u64, bytes: u64) -> bool {
        self.admits(used, self.held(), bytes)
    }

    fn admits(&self, used: u64, held: u64, bytes: u64) -> bool {
        self.memory.queue_limit().has_room(used, held, bytes)
            || (held == 0 && self.is_feed.load(SeqCst))
    }

    pub(super) fn set_feed(&self, is_feed: bool) {
        self.is_feed.store(is_feed, SeqCst);
    }

    pub(super) fn try_reserve(
        self: &Arc<Self>,
        bytes: u64,
        purpose: Purpose,
    ) -> Option<Reservation> {
        // Counted first, so that two producers cannot both pass as a topic that holds nothing.
        let held = self.held.fetch_add(bytes, SeqCst);
        let add = |used| self.admits(used, held, bytes).then_some(used + bytes);
        if self
            .memory
            .reserved
            .try_update(SeqCst, SeqCst, add)
            .is_err()
        {
            self.held.fetch_sub(bytes, SeqCst);
            return None;
        }
        if purpose == Purpose::Input {
            self.memory.input.fetch_add(bytes, Relaxed);
        }
        Some(Reservation {
            account: Arc::clone(self),
            bytes,
            purpose,
        })
    }

    /// Returns a reservation regardless of the limit.
    pub(super) fn reserve(self: &Arc<Self>, bytes: u64, purpose: Purpose) -> Reservation {
        let mut reservation = Reservation {
            account: Arc::clone(self),
            bytes: 0,
            purpose,
        };
        reservation.resize(bytes);
        reservation
    }
}

impl Reservation {
    /// Changes the size regardless of the limit.
    pub fn resize(&mut self, bytes: u64) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change == 0 {
            return;
        }
        let Account { memory, held, .. } = &*self.account;
        held.fetch_add(change, SeqCst);
        memory.reserved.fetch_add(change, SeqCst);
        if self.purpose == Purpose::Input {
            memory.input.fetch_add(change, Relaxed);
        }
    }

    /// Adds the bytes of another reservation of the same account and purpose.
    pub fn merge(&mut self, mut other: Reservation) {
        debug_assert!(Arc::ptr_eq(&self.account, &other.account) && self.purpose == other.purpose);
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Returns an empty buffer of the reservation's size.
    pub(super) fn buffer(&self) -> Vec<u8> {
        let memory = self.account.memory();
        memory.pool.take(self.bytes as usize, memory.pool_room())
    }

    /// Wraps its buffer, whose body begins at `start`. That returns to the pool with its last holder.
    pub(crate) fn share(&self, buffer: Vec<u8>, start: usize) -> SharedBody {
        self.account.memory.share(buffer, start)
    }

    /// Ends the reservation, and keeps its buffer for a later one.
    pub fn recycle(self, buffer: Vec<u8>) {
        self.account.memory.pool.put(buffer);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

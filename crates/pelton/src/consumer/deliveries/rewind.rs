//! Keeps the order of a subscription, or of a key, across a nack.
//!
//! A nack rewinds either, so entries that the consumer has prefetched will come again.
//! It therefore receives nothing until the shard has answered, and then discards them.
//!
//! While the application holds other deliveries, the rewind waits for its next receive. Those that it
//! acks until then are not redelivered. A batch is nacked with its last message, or at that receive if the
//! application still holds some of them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};

use super::tally::Tally;
use crate::port::DeliveryId;

/// A failure whose rewind waits for the next receive.
#[derive(Debug)]
pub(super) struct Deferred {
    /// The hash of the entry's key, if only that key is rewound.
    pub(super) key: Option<u32>,
    /// A batch that the shard has not got back yet.
    pub(super) batch: Option<(DeliveryId, Arc<Tally>)>,
}

/// The rewinds of one attachment, shared by the consumer and its deliveries.
#[derive(Debug, Default)]
pub(in crate::consumer) struct Rewinds {
    is_enabled: bool,
    /// Whether `deferred` has any.
    is_deferred: AtomicBool,
    #[expect(
        clippy::disallowed_types,
        reason = "locked only after a failure, and never by a shard"
    )]
    deferred: std::sync::Mutex<Vec<Deferred>>,
    requests: AtomicU64,
    /// Set once the application has kept an entry, which it may ack by position at any time.
    has_kept: AtomicBool,
}

impl Rewinds {
    pub(in crate::consumer) fn new(is_enabled: bool) -> Rewinds {
        Rewinds {
            is_enabled,
            ..Rewinds::default()
        }
    }

    pub(in crate::consumer) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(super) fn record_kept(&self) {
        self.has_kept.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_kept(&self) -> bool {
        self.has_kept.load(Ordering::Relaxed)
    }

    fn deferred(&self) -> MutexGuard<'_, Vec<Deferred>> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn defer(&self, failure: Deferred) {
        self.deferred().push(failure);
        self.is_deferred.store(true, Ordering::SeqCst);
    }

    pub(in crate::consumer) fn is_deferred(&self) -> bool {
        self.is_deferred.load(Ordering::SeqCst)
    }

    /// Returns whether a deferred rewind will take back the entries whose key has this hash.
    pub(super) fn will_take(&self, hash: u32) -> bool {
        let takes = |it: &Deferred| it.key.is_none_or(|key| key == hash && key != 0);
        self.is_deferred() && self.deferred().iter().any(takes)
    }

    pub(super) fn take_deferred(&self) -> Vec<Deferred> {
        match self.is_deferred() && self.is_deferred.swap(false, Ordering::SeqCst) {
            true => std::mem::take(&mut self.deferred()),
            false => Vec::new(),
        }
    }

    pub(in crate::consumer) fn requests(&self) -> u64 {
        self.requests.load(Ordering::SeqCst)
    }

    pub(super) fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::SeqCst);
    }
}

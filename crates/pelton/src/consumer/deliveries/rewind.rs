//! Keeps the order of a subscription, or of a key, across a nack.
//!
//! A nack rewinds either, so entries that the consumer has prefetched will come again.
//! It therefore receives nothing until the shard has answered, and then discards them.
//!
//! While the application holds other deliveries, the rewind waits for its next receive. Those that it
//! acks until then are not redelivered.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The rewinds of one attachment, shared by the consumer and its deliveries.
#[derive(Debug, Default)]
pub(in crate::consumer) struct Rewinds {
    is_enabled: bool,
    is_deferred: AtomicBool,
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

    pub(super) fn defer(&self) {
        self.is_deferred.store(true, Ordering::SeqCst);
    }

    pub(in crate::consumer) fn is_deferred(&self) -> bool {
        self.is_deferred.load(Ordering::SeqCst)
    }

    /// Returns once whether a rewind was deferred.
    pub(super) fn take_deferred(&self) -> bool {
        self.is_deferred() && self.is_deferred.swap(false, Ordering::SeqCst)
    }

    pub(in crate::consumer) fn requests(&self) -> u64 {
        self.requests.load(Ordering::SeqCst)
    }

    pub(super) fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::SeqCst);
    }
}

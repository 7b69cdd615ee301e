//! Keeps the order of an Exclusive or Failover subscription across a nack.
//!
//! A nack rewinds the subscription, so the entries that the consumer has prefetched will come again.
//! It therefore receives nothing until the shard has answered, and then discards them.
//!
//! While the application holds other deliveries, the rewind waits for its next receive. Those that it
//! acks until then are not redelivered.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{Consumer, Next};

/// The rewinds of one attachment, shared by the consumer and its deliveries.
#[derive(Debug, Default)]
pub(super) struct Rewinds {
    is_enabled: bool,
    /// Set after every change of the next two fields, and until the consumer has dealt with it.
    is_pending: AtomicBool,
    is_deferred: AtomicBool,
    requests: AtomicU64,
    /// Set once the application has kept an entry, which it may ack by position at any time.
    has_kept: AtomicBool,
}

impl Rewinds {
    pub(super) fn new(is_enabled: bool) -> Rewinds {
        Rewinds {
            is_enabled,
            ..Rewinds::default()
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    #[inline(always)]
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    pub(super) fn record_kept(&self) {
        self.has_kept.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_kept(&self) -> bool {
        self.has_kept.load(Ordering::Relaxed)
    }

    pub(super) fn defer(&self) {
        self.is_deferred.store(true, Ordering::SeqCst);
        self.is_pending.store(true, Ordering::SeqCst);
    }

    pub(super) fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::SeqCst);
        self.is_pending.store(true, Ordering::SeqCst);
    }
}

impl Consumer {
    /// Like [`Consumer::next_queued`], while a rewind is pending.
    #[cold]
    #[inline(never)]
    pub(super) fn next_after_rewind(&mut self) -> Option<Next> {
        if self.handle.is_reset_pending() {
            // The seek replaces the attachment, and its rewinds with it.
            return self.next_queued();
        }
        let rewinds = &self.acker.rewinds;
        if rewinds.is_deferred.swap(false, Ordering::SeqCst) {
            self.acker.rewind(false);
        }
        let requests = rewinds.requests.load(Ordering::SeqCst);
        if self.handle.granter().answered_rewinds() < requests {
            return None;
        }
        while self.handle.granter().is_next_stale() {
            let next = self.next_queued()?;
            if next == Next::Failure {
                return Some(next);
            }
            // Finding it may have passed the last stale chunks.
            if self.handle.granter().is_next_stale() {
                self.discard(next);
            }
        }
        let rewinds = &self.acker.rewinds;
        rewinds.is_pending.store(false, Ordering::SeqCst);
        let has_changed = rewinds.is_deferred.load(Ordering::SeqCst)
            || rewinds.requests.load(Ordering::SeqCst) > requests;
        if has_changed {
            // Another thread has nacked. Its wake-up may have come before the flag was cleared.
            rewinds.is_pending.store(true, Ordering::SeqCst);
            return self.next_after_rewind();
        }
        self.next_queued()
    }

    fn discard(&mut self, next: Next) {
        let Some(delivery) = self.take_next(next) else {
            return;
        };
        // The application's permits are for messages that it receives.
        if self.window.is_manual() {
            self.handle.grant(delivery.message_count());
        }
        // Unlike the delivery, its parts settle nothing when they are dropped.
        drop(delivery.into_parts());
    }
}

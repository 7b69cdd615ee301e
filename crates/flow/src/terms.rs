//! The limits within which the holder of a read lease takes entries without the shard.
//!
//! [`LeaseRules`] are fixed when the lease is granted. [`LeaseTerms`] are totals since then, which
//! the shard raises as permits, acks and rate tokens come in. Because they only grow, a consumer
//! that reads old values, or a mix of old and new ones, still stays within the limits.

use crate::sync::{AtomicU64, Ordering, fence};
use crate::{Amounts, Filter};

/// The conditions of a lease that never change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseRules {
    /// The entries that belong to the consumer.
    pub filter: Filter,
    /// The topic's age limit in milliseconds, or 0 if only the entries' own deadlines apply. It is
    /// `None` if no entry can expire.
    pub max_age_ms: Option<u64>,
    /// The topic's maximum delivery lag or 0, if an entry that is taken may have a deadline.
    pub max_lag_ms: Option<u64>,
    /// Whether the takes are paid with rate tokens.
    pub is_rated: bool,
}

impl LeaseRules {
    /// Returns whether only permits and [`LeaseTerms::received`] limit the consumer.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == LeaseRules::default()
    }
}

/// How far a consumer may go under its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTerms {
    /// The limit on unacked messages: the consumer takes nothing once it has received this many
    /// messages since it attached. As in a pass, the last entry may exceed it.
    pub received: u64,
    /// The first ordinal that it neither takes nor skips.
    pub end: u64,
    /// The most that it takes under this lease in all.
    pub totals: Amounts,
}

/// What a consumer that has stopped needs from the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// It has not stopped.
    #[default]
    Nothing = 0,
    /// Wider terms and a wake-up, or else a pass.
    Terms = 1,
    /// A pass, because no terms let it get past the next entry.
    Pass = 2,
}

/// [`LeaseTerms`] that the shard writes and the consumer reads, and the consumer's [`Need`].
///
/// A consumer that stops reports its need, notifies the shard and sleeps. The shard widens the
/// terms and then wakes it through [`SharedTerms::announce`].
#[derive(Debug, Default)]
pub struct SharedTerms {
    received: AtomicU64,
    end: AtomicU64,
    totals: [AtomicU64; 3],
    /// A bit for each [`Need`].
    needs: AtomicU64,
}

impl SharedTerms {
    /// Returns the terms.
    #[inline(always)]
    #[must_use]
    pub fn load(&self) -> LeaseTerms {
        let [entries, messages, bytes] = &self.totals;
        LeaseTerms {
            received: self.received(),
            end: self.end.load(Ordering::Relaxed),
            totals: Amounts {
                entries: entries.load(Ordering::Relaxed),
                messages: messages.load(Ordering::Relaxed),
                bytes: bytes.load(Ordering::Relaxed),
            },
        }
    }

    /// Returns [`LeaseTerms::received`].
    #[inline(always)]
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Publishes wider terms. Only the shard calls this.
    pub fn store(&self, terms: LeaseTerms) {
        let [entries, messages, bytes] = &self.totals;
        self.received.store(terms.received, Ordering::Relaxed);
        self.end.store(terms.end, Ordering::Relaxed);
        entries.store(terms.totals.entries, Ordering::Relaxed);
        messages.store(terms.totals.messages, Ordering::Relaxed);
        bytes.store(terms.totals.bytes, Ordering::Relaxed);
    }

    /// Calls `wake` for a consumer that has stopped at the terms before the last [`SharedTerms::store`].
    ///
    /// That consumer may be on its way to sleep, and `wake` does nothing unless it sees the consumer's
    /// [`WakeRequest`](crate::WakeRequest). The fence pairs with the one there: either `wake` sees the
    /// request, or the consumer's last check sees the wider terms.
    pub fn announce(&self, wake: impl FnOnce()) {
        fence(Ordering::SeqCst);
        wake();
    }

    /// Records a need. The consumer must notify the shard afterwards.
    pub fn report(&self, need: Need) {
        // Release: a shard that sees the need also sees the cursor at the entry that caused it.
        self.needs.fetch_or(need as u64, Ordering::Release);
    }

    /// Removes the reported needs, and returns the greatest.
    #[must_use]
    pub fn take_need(&self) -> Need {
        if self.needs.load(Ordering::Relaxed) == 0 {
            return Need::Nothing;
        }
        match self.needs.swap(0, Ordering::Acquire) & Need::Pass as u64 {
            0 => Need::Terms,
            _ => Need::Pass,
        }
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use loom::sync::Arc;

    use super::*;
    use crate::WakeRequest;

    #[test]
    fn a_consumer_sees_wider_terms_or_is_woken() {
        loom::model(|| {
            let shared = Arc::new((SharedTerms::default(), WakeRequest::default()));
            let (terms, request) = &*shared;
            let consumer = loom::thread::spawn({
                let shared = Arc::clone(&shared);
                move || {
                    let (terms, request) = &*shared;
                    request.raise();
                    terms.received()
                }
            });
            terms.store(LeaseTerms {
                received: 1,
                ..terms.load()
            });
            let mut is_woken = false;
            terms.announce(|| is_woken = request.take());
            let received = consumer.join().unwrap();
            assert!(is_woken || received == 1, "the wake-up was lost");
        });
    }
}

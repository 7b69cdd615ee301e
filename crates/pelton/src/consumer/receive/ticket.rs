//! Tells a [`Select`](crate::Select) whether a consumer still has its waker.

use std::sync::atomic::{AtomicU64, Ordering};

/// Identifies one registration of a waker among all in the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::consumer) struct Ticket(u64);

impl Ticket {
    /// Differs from every new ticket.
    pub(in crate::consumer) const NONE: Ticket = Ticket(0);

    pub(in crate::consumer) fn new() -> Ticket {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Ticket(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

//! Keeps a thread's requests in order while their topic moves.

use std::ops::Deref;
use std::sync::atomic::{Ordering, fence};

use super::{ShardHandle, Shared};

/// The owner of a topic, for as long as it takes to send it a request.
///
/// A thread can be preempted between the lookup and the push. If the topic moved meanwhile, the
/// thread's next request would go straight to the new owner, and overtake the one that is being
/// redirected. So a move away from this shard does not end until this is dropped, or has timed out.
#[derive(Debug)]
pub struct HeldOwner<'a>(&'a ShardHandle);

impl<'a> HeldOwner<'a> {
    /// Holds the shard that `owner` looks up.
    pub fn new(owner: impl Fn() -> &'a ShardHandle) -> HeldOwner<'a> {
        loop {
            let held = HeldOwner(owner());
            held.shared.holders.fetch_add(1, Ordering::Relaxed);
            // Pairs with the fence in `is_held`: either this sees the new owner, or the old one sees the count.
            fence(Ordering::SeqCst);
            if owner().index() == held.index() {
                return held;
            }
        }
    }
}

impl Deref for HeldOwner<'_> {
    type Target = ShardHandle;

    fn deref(&self) -> &ShardHandle {
        self.0
    }
}

impl Drop for HeldOwner<'_> {
    fn drop(&mut self) {
        self.shared.holders.fetch_sub(1, Ordering::Release);
    }
}

impl Shared {
    /// Returns whether a thread may still push a request for a topic that has already left.
    pub(crate) fn is_held(&self) -> bool {
        fence(Ordering::SeqCst);
        self.holders.load(Ordering::Acquire) > 0
    }
}

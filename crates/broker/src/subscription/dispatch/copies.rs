//! Has consumers copy what they receive, while deliveries keep much memory in use.
//!
//! A delivery shares the buffer of its entry, so a job of 1 kB that runs for an hour can keep 256 KiB for
//! that long. Its application may be reading the payload, so the shard cannot move it afterwards. Instead,
//! later deliveries get a buffer of their own. The handle makes that copy when the application receives the
//! entry, so the entries that consumers have only prefetched are still shared among them.

use crate::api::SubscriptionKind;
use crate::consumer::Consumer;
use crate::subscription::cursor::window::Window;

/// Asks a consumer to copy the entries of its next run, and those that it has prefetched.
#[cold]
#[inline(never)]
pub(super) fn request_copies(consumer: &Consumer, kind: SubscriptionKind, window: &Window) {
    // A sole consumer that acks in order holds whole buffers or nothing, so copies would only slow it down.
    let is_in_order = kind.is_single() && window.acked_entries() == 0;
    if consumer.is_handle() && !is_in_order {
        let account = consumer.account();
        let permits = account.available().max(1).cast_unsigned();
        (account.notices()).request_copies(account.delivered() + permits);
    }
}

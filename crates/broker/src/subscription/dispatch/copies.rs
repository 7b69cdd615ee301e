//! Has consumers copy what they receive, while deliveries keep much memory in use or are about to.
//!
//! A delivery shares the buffer of its entry, so a job of 1 kB that runs for an hour can keep 256 KiB for
//! that long. Its application may be reading the payload, so the shard cannot move it afterwards. Instead,
//! later deliveries get a buffer of their own. The handle makes that copy when the application receives the
//! entry, so the entries that consumers have only prefetched are still shared among them.

use pelton_storage::{Log, TopicSlot};

use crate::api::SubscriptionKind;
use crate::consumer::Consumer;
use crate::subscription::cursor::window::Window;

/// Returns whether the unacked entries among the acked ones of a memory topic may keep too many buffers in use.
///
/// A buffer counts as lent only once a sweep has released it, and the first sweep comes when the backlog is full.
/// Copies that began only then would leave nearly all of it with the earlier deliveries.
#[inline(always)]
pub(super) fn may_pin_backlog(window: &Window, slot: TopicSlot, log: &Log) -> bool {
    #[inline(never)]
    fn may_be_pinned(window: &Window, slot: TopicSlot, log: &Log) -> bool {
        log.shortage().may_be_pinned(window.acked_ranges(), || {
            let [all, unread] =
                [window.floor(), window.end()].map(|it| log.memory_bytes_from(slot, it));
            (all.saturating_sub(unread), all)
        })
    }
    window.acked_ranges() > 0 && may_be_pinned(window, slot, log)
}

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

//! Dispatch while unread deliveries fill their part of the memory budget.
//!
//! Small entries keep flowing in short passes. A handle gets a small share of them as a copy, and then nothing
//! until its application asks for more. Large ones wait, except that a consumer which has acked all that it can may
//! use a reserve. So stalled consumers do not stop those that work. An application that asks for an entry always
//! gets it: it may need more before it acks any.

use std::sync::Arc;

use pelton_storage::{EntryBuf, Overhead, TopicSlot};

use super::Pass;
use crate::api::{MemoryPart, Reason};
use crate::context::Ctx;
use crate::ids::Port;
use crate::subscription::info::TopicInfo;

/// The size of a pass, which bounds what one more stalled consumer can hold.
const PASS_BYTES_MAX: u64 = 64 << 10;

/// Returns whether deliveries exceed the limit that applies to this topic.
fn is_short(slot: TopicSlot, cx: &Ctx) -> bool {
    let (used, limit) = cx.log.delivery_memory(slot);
    used > limit
}

/// Replaces a handle's run of `count` entries with `bytes` by a copy if memory is short, and stops further
/// deliveries once that handle has its share.
#[cold]
#[inline(never)]
pub(super) fn ration(
    (slot, port): (TopicSlot, Port),
    (block, first_slot): (&mut Arc<EntryBuf>, &mut u32),
    (count, bytes): (u32, u64),
    cx: &mut Ctx,
) {
    if !is_short(slot, cx) || !cx.consumers[port].is_handle() {
        return;
    }
    if let Some(copy) = cx
        .log
        .shortage()
        .copy_run(block, *first_slot..*first_slot + count)
    {
        (*block, *first_slot) = (Arc::new(copy), 0);
    }
    let (consumer, bytes) = (
        &mut cx.consumers[port],
        Overhead::Adjacent.charge(count.into(), bytes),
    );
    if consumer.count_prefetched(bytes) >= cx.log.shortage().prefetch_share() {
        cx.effects.extend(consumer.await_demand());
    }
}

/// The entry that waits for memory, if any.
#[derive(Debug, Default)]
pub(crate) struct MemoryWait(Option<Withheld>);

#[derive(Clone, Copy, Debug)]
struct Withheld {
    ordinal: u64,
    since_ns: u64,
    retry_ns: u64,
}

impl MemoryWait {
    /// Returns whether the consumer at `port` may have this entry. If not, a timer schedules the
    /// next pass.
    #[cold]
    #[inline(never)]
    pub(crate) fn admit(
        &mut self,
        topic: &TopicInfo,
        ordinal: u64,
        port: Port,
        pass: &mut Pass,
        cx: &mut Ctx,
    ) -> bool {
        let (slot, now_ns, consumer) = (topic.slot, cx.now.mono_ns, &cx.consumers[port]);
        if !is_short(slot, cx) {
            self.0 = None;
            return true;
        }
        let is_working = consumer.capped_unacked() == 0 && consumer.last_active_ns().1 != 0;
        let earlier = self.0.take();
        if consumer.account().is_asking() || cx.log.admit_delivery(slot, ordinal, is_working) {
            pass.limit_bytes(PASS_BYTES_MAX);
            if consumer.is_handle() {
                let share = cx.log.shortage().prefetch_share();
                pass.limit_bytes(share);
                pass.entries_left = pass
                    .entries_left
                    .min(share / Overhead::Adjacent.per_entry());
            }
            return true;
        }
        // Nothing signals that a consumer has dropped a buffer.
        let retry_ns = cx.retry_soon(slot);
        let earlier = earlier.filter(|it| it.ordinal == ordinal);
        self.0 = Some(Withheld {
            ordinal,
            since_ns: earlier.map_or(now_ns, |it| it.since_ns),
            retry_ns,
        });
        false
    }

    /// Describes an entry that waits for memory and has a retry pending.
    pub(crate) fn reason(&self, slot: TopicSlot, ordinal: u64, cx: &Ctx) -> Option<Reason> {
        let withheld = self.0.filter(|it| it.ordinal == ordinal)?;
        let is_pending = cx.now.mono_ns < withheld.retry_ns || is_short(slot, cx);
        let why = MemoryPart::Deliveries.full(cx.log.delivery_memory(slot), (None, None));
        is_pending.then(|| cx.now.reason(withheld.since_ns, why))
    }
}

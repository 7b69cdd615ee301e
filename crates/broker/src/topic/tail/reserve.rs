//! A topic's reserve: memory that only its shared tail uses. The log keeps the blocks.

use pelton_storage::{Log, RESERVE_STEP_BYTES, ReserveBlocks};

use crate::api::{RequestError, Resource};
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topic;

const MEMORY_LIMIT: &str = "the reserves of a shard can have half of its memory_backlog_bytes, as far as \
    messages do not occupy that; ask for less, or raise memory_limit";
const MAPPED_LIMIT: &str = "the mapped topics of a shard can reserve 2 MiB together, and at most a \
    quarter of segment_bytes; ask for less, or use segments of at least 8 MiB";

impl Topic {
    /// Executes [`TopicOp::Reserve`](crate::TopicOp::Reserve), and returns the bytes that lack blocks.
    pub(crate) fn reserve(
        &mut self,
        asked: u64,
        blocks: ReserveBlocks,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Result<u64, RequestError> {
        let refuse = |why| {
            Err(RequestError::not_possible(
                Resource::Topic,
                &self.info.name,
                why,
            ))
        };
        if cx.scheduler.tails.is_disabled() {
            return refuse(
                "has no fast path, because the engine runs in an event loop or in a cluster, or is stopping",
            );
        }
        if !self.can_have_tail(&cx.log) {
            return refuse(
                "has no fast path: use a memory topic, or a Written one with a mapped tail; if mapped_tail is \
                 set, the warning tail_not_mapped says why the shard runs without it",
            );
        }
        let (slot, available) = (self.info.slot, cx.log.reserve_bytes_max(self.info.slot));
        if asked > available {
            let limit = if self.is_stored() {
                MAPPED_LIMIT
            } else {
                MEMORY_LIMIT
            };
            return Err(RequestError::ReserveTooLarge {
                asked,
                available,
                limit,
            });
        }
        let missing =
            (asked.next_multiple_of(RESERVE_STEP_BYTES)).saturating_sub(cx.log.reserve_bytes(slot));
        if missing == 0 || !(self.is_stored() || blocks.fit(missing)) {
            return Ok(missing);
        }
        self.close_tail(subs, cx);
        cx.log.grow_reserve(slot, missing, blocks);
        self.resume_tail(subs, cx);
        Ok(0)
    }

    /// Has the free blocks of its reserve offered to producers, even if none of them sends.
    pub(in crate::topic) fn offer_reserve(&mut self, cx: &mut Ctx) {
        if self.has_reserve(&cx.log) {
            self.queue_renewal(cx);
        }
    }

    pub(crate) fn has_reserve(&self, log: &Log) -> bool {
        log.reserve_bytes(self.info.slot) > 0
    }

    /// Returns whether its entries take none of the memory that topics share. Those of a compacted view
    /// are copied there.
    pub(in crate::topic) fn is_within_reserve(&self, subs: &Subscriptions, log: &Log) -> bool {
        let is_apart = || {
            log.memory_bytes_of(self.info.slot) == 0 && self.continuous_view(subs, log).is_none()
        };
        self.has_reserve(log) && (self.is_stored() || is_apart())
    }
}

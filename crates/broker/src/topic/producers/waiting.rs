//! Keeps a topic's [line](super::turns) and its producers' flags in step.

use pelton_storage::TopicSlot;

use super::producer::Producer;
use super::turns::Room;
use crate::api::Publish;
use crate::context::Ctx;
use crate::topic::Topic;
use crate::topic::shares::has_long_backlog;

/// The longest that a send waits for [ample room](lets_backlog_drain), counted from when it found none.
const DRAIN_NS_MAX: u64 = 10_000_000;

impl Topic {
    /// Returns what sends wait for, and since when in monotonic nanoseconds.
    pub(crate) fn shortage(&self) -> Option<(Room, u64)> {
        self.gate.turns.as_ref()?.shortage()
    }

    pub(in crate::topic) fn has_line(&self) -> bool {
        self.gate.turns.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// Records that there is no room for a producer's entry.
    pub(in crate::topic) fn wait_for(&mut self, room: Room, producer: &mut Producer, cx: &mut Ctx) {
        self.join_line(producer);
        (self.gate.turns.get_or_insert_default()).on_shortage(room, cx.now.mono_ns);
        cx.scheduler.full_topics.insert(self.info.id);
    }

    /// Returns what earlier producers wait for, if this one has to wait behind them. The first in line
    /// waits too while its [backlog drains](lets_backlog_drain).
    #[inline(always)]
    pub(in crate::topic) fn wait_for_turn(
        &mut self,
        producer: &mut Producer,
        entry: &Publish<'_>,
        cx: &Ctx,
    ) -> Option<Room> {
        let turns = self.gate.turns.as_ref()?;
        let drains =
            || lets_backlog_drain(turns.shortage()?, self.info.slot, cx).then_some(Room::Memory);
        let room = turns.is_behind(producer.id()).or_else(drains)?;
        let may_pass = match room {
            // The first in line may be waiting for the job that has sent this follow-up.
            _ if producer.passes_quota(entry) => true,
            Room::Quota => !producer.waits_at_quota(),
            // The first in line is too large for the headroom, and waits for the acks of another topic. This
            // entry may be the reply or the output that has to precede those acks.
            Room::Memory => self.is_empty(&cx.log),
            Room::View => true,
        };
        (!may_pass).then(|| {
            self.join_line(producer);
            room
        })
    }

    fn join_line(&mut self, producer: &mut Producer) {
        if !producer.set_waiting(true) {
            (self.gate.turns.get_or_insert_default()).join(producer.id());
            self.update_gate();
        }
    }

    /// Must be called once a producer's entry no longer waits for room, whatever has become of it.
    #[inline]
    pub(in crate::topic) fn leave_line(&mut self, producer: &mut Producer) {
        if producer.set_waiting(false)
            && let Some(turns) = &mut self.gate.turns
        {
            turns.leave(producer.id());
            self.update_gate();
        }
    }
}

/// Returns whether a topic that has run out of memory should wait for more than its next entry needs. It does so
/// only briefly, and while the shard is busy.
///
/// A stream that took each buffer as it is freed would never have room for a shared tail. The shard would append its
/// entries and wake its producer in every turn, and the stages that drain it would lose their tails too.
fn lets_backlog_drain((room, since_ns): (Room, u64), slot: TopicSlot, cx: &Ctx) -> bool {
    let limit = cx.log.backlog_max();
    room == Room::Memory
        && !cx.scheduler.is_idle()
        && cx.now.mono_ns < since_ns.saturating_add(DRAIN_NS_MAX)
        && has_long_backlog(slot, &cx.log)
        && cx.log.backlog_memory().0 + limit.headroom() >= limit.open()
}

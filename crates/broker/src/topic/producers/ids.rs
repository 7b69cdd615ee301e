//! Idempotent sends: recognizes ids that were sent before, and admits new ones to the shard's [room](crate::id_room).
//!
//! A send is a duplicate if the log remembers its id, and that id is still within the window's time. While a step of the
//! wall clock leaves ages in doubt, every remembered id counts. A new id is accepted only if it can be remembered too, since
//! its resend would otherwise be stored twice. So the send is refused if the topic is stored in a format without ids, or
//! if the room does not admit another. A topic that has as many ids as its window allows needs no room, because it
//! forgets one for each new one.
//!
//! The log holds the ids, and the room decides when they are forgotten. This file joins the two for one topic: it reports
//! each change to the room, and lets producers append ids without the shard only while the room gives credit.

use pelton_metrics::Warning;
use pelton_storage::{Durability, IdHash, Position, SentIds, TailSize};

use crate::api::{IdWindow, Refusal, RequestError};
use crate::context::Ctx;
use crate::id_room::ShareKey;
use crate::subscription::Subscriptions;
use crate::topic::Topic;
use crate::topic::tail::slot::TailSlot;

/// A topic's share of the room, from its first id on this shard on. Most topics never see an id.
#[derive(Debug, Default)]
pub(in crate::topic) struct Ids {
    key: Option<ShareKey>,
    /// It has left a shard just after a step of the wall clock, which the next has to settle.
    left_in_doubt: bool,
}

impl Ids {
    #[inline(always)]
    pub(in crate::topic) fn is_used(&self) -> bool {
        self.key.is_some()
    }

    /// Returns the share to the shard, which the topic is leaving.
    pub(in crate::topic) fn leave_shard(&mut self, cx: &mut Ctx) {
        if let Some(key) = self.key.take() {
            self.left_in_doubt = cx.ids.is_in_doubt(key);
            cx.change_ids(|room, at| room.leave(key, at));
        }
    }
}

impl Topic {
    pub(crate) fn check_id_window(&self, window: IdWindow, cx: &Ctx) -> Result<(), RequestError> {
        let why = if window.ids == Some(0) || window.millis == Some(0) {
            "the time and the count of a window for ids must be above zero"
        } else if window
            .ids
            .is_some_and(|it| u64::from(it) > cx.ids.ids_max())
        {
            "the window has more ids than the shard has memory for: lower the count, or raise memory_limit"
        } else {
            return Ok(());
        };
        let topic = self.info.name.to_string();
        Err(RequestError::InvalidPolicy { topic, why })
    }

    /// Returns the most ids that the topic remembers if producers may append ids without a check by the shard, or
    /// else 0. The tail of a durable topic has to store ids, which a mapped one cannot.
    pub(in crate::topic) fn id_credit(&self, cx: &Ctx) -> u32 {
        let has_place = !self.is_stored() || self.tail.has_watermark();
        match has_place && self.ids.key.is_some_and(|it| cx.ids.has_credit(it)) {
            true => self.policy.id_window.count_max(),
            false => 0,
        }
    }

    /// Returns the position of the entry that has this id, or `None` if the id is new and can be
    /// remembered.
    #[inline]
    pub(in crate::topic) fn check_id(
        &mut self,
        id: IdHash,
        cx: &mut Ctx,
    ) -> Result<Option<Position>, Refusal> {
        let (slot, window, key) = (self.info.slot, self.policy.id_window, self.ids.key);
        if let Some((position, publish_ms)) = cx.log.find_id(slot, id)
            && (cx.now.wall_ms < publish_ms.saturating_add(window.longest_ms())
                || key.is_some_and(|it| cx.ids.is_in_doubt(it)))
        {
            return Ok(Some(match self.info.durability {
                Durability::NonPersistent => Position::NOWHERE,
                _ => position,
            }));
        }
        if self.is_stored() && !cx.log.writes_format_5() {
            return Err(Refusal::IdUnsupported);
        }
        // A topic that has reached its count forgets one id for each new one.
        let has_count = cx.log.ids(slot).map_or(0, SentIds::count) >= u64::from(window.count_max());
        if has_count || cx.change_ids(|room, at| room.admit(key, at)) {
            return Ok(None);
        }
        cx.warn(Warning::IdMemoryFull, 1, (&self.info.name, None));
        Err(Refusal::IdMemoryFull)
    }

    /// Forgets the ids that have left the window. It follows any change of the ids or of the window.
    pub(in crate::topic) fn apply_id_window(&mut self, cx: &mut Ctx) {
        let (id, slot, window) = (self.info.id, self.info.slot, self.policy.id_window);
        if cx.log.ids(slot).is_some() {
            let join = || cx.ids.join(id, slot, self.ids.left_in_doubt);
            let key = *self.ids.key.get_or_insert_with(join);
            cx.change_ids(|room, at| room.apply(key, window, at));
        }
    }

    pub(in crate::topic) fn on_id_timer(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        let (slot, Some(key)) = (self.info.slot, self.ids.key) else {
            return;
        };
        if cx.log.tail_size(slot, cx.now.mono_ns) != TailSize::Grown {
            cx.log
                .ids_mut(slot)
                .into_iter()
                .for_each(SentIds::end_stream);
        }
        cx.change_ids(|room, at| room.on_timer(key, at));
        if self.has_open_tail() {
            self.update_credit(subs, cx);
        }
    }
}

//! Idempotent sends: recognizes ids that were sent before, and forgets them when they leave the window.

use pelton_metrics::Warning;
use pelton_storage::{ClockStep, Durability, IdHash, Position};

use crate::api::{IdWindow, Refusal, RequestError, TopicId};
use crate::context::Ctx;
use crate::scheduler::{Deadline, WallTimer};
use crate::subscription::{Subscriptions, TopicInfo};
use crate::topic::tail::slot::TailSlot;
use crate::topic::{Topic, Topics};
use crate::tracking::Charge;

/// The most old ids that are forgotten in one turn.
const EXPIRED_MAX: u64 = 4_096;

/// Old ids are forgotten in steps of this length. They count as forgotten from the exact time on.
const EXPIRY_STEP_MS: u64 = 1_000;

/// A topic's share of the shard's memory and timers for ids. The log has the ids themselves.
#[derive(Debug, Default)]
pub(in crate::topic) struct Ids {
    /// The ids that it remembers, which are at most those of its window.
    charged: u32,
    /// The size of the window, as the shard counts it. Most topics never see an id, so the default
    /// window counts only from the first one on.
    window: u32,
    deadline: Deadline,
    /// The wall clock has just stepped, so the times of the newest ids may be wrong, and none expires.
    is_in_doubt: bool,
}

impl Ids {
    #[cold]
    fn set_window(&mut self, ids: u32, topic: &str, cx: &mut Ctx) {
        let old = std::mem::replace(&mut self.window, ids);
        let did_fit = cx.tracking.do_windows_fit();
        if cx.tracking.replace_window(old, ids) {
            cx.warn(Warning::IdWindowsTooLarge, 1, (topic, None));
        }
        if did_fit && !cx.tracking.do_windows_fit() {
            // Every open tail loses its credit for ids at the end of this turn.
            cx.scheduler.tails.renew_all();
        }
    }

    /// Returns whether the topic has ever had an id, or a window of its own.
    #[inline(always)]
    pub(in crate::topic) fn is_used(&self) -> bool {
        self.window != 0
    }

    /// Returns the window within which producers may append ids without a check by the shard, or 0.
    ///
    /// Such an id cannot be refused for lack of memory, and no id is while the windows of all topics fit in it. The
    /// tail of a durable topic has to store ids, which a mapped one cannot.
    pub(in crate::topic) fn credit(
        &self,
        topic: &TopicInfo,
        tail: &impl TailSlot,
        cx: &Ctx,
    ) -> u32 {
        let has_place = !topic.durability.is_stored() || tail.has_watermark();
        match has_place && self.charged > 0 && cx.tracking.do_windows_fit() {
            true => self.window,
            false => 0,
        }
    }

    fn charge(&mut self, topic: TopicId, count: u64, expires_ms: u64, cx: &mut Ctx) {
        let old = u64::from(std::mem::replace(&mut self.charged, count as u32));
        // With a full window, most sends change neither.
        if old != count {
            cx.replace_charge(Charge::of_ids(old), Charge::of_ids(count));
        }
        if self.deadline.at() != expires_ms {
            let timer = WallTimer::Ids(topic);
            (cx.scheduler.wall_timers).set(timer, &mut self.deadline, expires_ms);
        }
    }
}

impl Topics {
    /// Keeps the steps of the wall clock from changing how long ids are remembered.
    pub(crate) fn step_ids(&mut self, steps: impl Iterator<Item = ClockStep>, cx: &mut Ctx) {
        let mut affected = Vec::new();
        for step in steps {
            // A topic that has arrived since the step has got its times from the shard that it has left.
            let is_affected = |it: &&Topic| match step.is_settled {
                true => it.ids.is_in_doubt,
                false => it.ids.charged > 0,
            };
            let first = affected.len();
            affected.extend(self.iter().filter(is_affected).map(|it| it.info.id));
            for &id in &affected[first..] {
                self[id].ids.is_in_doubt = !step.is_settled;
                cx.log.step_ids(self[id].info.slot, step);
            }
        }
        // The time is already that after the last step, so ids would look too old or too young after an earlier one.
        for id in affected {
            self[id].apply_id_window(cx);
        }
    }
}

impl Topic {
    pub(crate) fn check_id_window(&self, window: IdWindow, cx: &Ctx) -> Result<(), RequestError> {
        let why = if window.ids == 0 || window.millis == 0 {
            "the window for ids needs a time and a count above zero"
        } else if u64::from(window.ids) > cx.tracking.ids_max() {
            "the window has more ids than the shard has memory for: lower the count, or raise memory_limit"
        } else {
            return Ok(());
        };
        let topic = self.info.name.to_string();
        Err(RequestError::InvalidPolicy { topic, why })
    }

    /// Returns the position of the entry that has this id, or `None` if the id is new and can be
    /// remembered.
    #[inline]
    pub(in crate::topic) fn check_id(
        &mut self,
        id: IdHash,
        cx: &mut Ctx,
    ) -> Result<Option<Position>, Refusal> {
        let window = self.policy.id_window;
        if let Some((position, publish_ms)) = cx.log.find_id(self.info.slot, id)
            && (cx.now.wall_ms < publish_ms.saturating_add(window.millis) || self.ids.is_in_doubt)
        {
            return Ok(Some(match self.info.durability {
                Durability::NonPersistent => Position::NOWHERE,
                _ => position,
            }));
        }
        if self.is_stored() && !cx.log.writes_format_5() {
            return Err(Refusal::IdUnsupported);
        }
        // Forgetting an id early to make room would let its resend be stored twice.
        if self.ids.charged >= window.ids || cx.tracking.has_room_for_id(self.ids.charged.into()) {
            return Ok(None);
        }
        cx.warn(Warning::IdMemoryFull, 1, (&self.info.name, None));
        Err(Refusal::IdMemoryFull)
    }

    /// Forgets the ids that have left the window. It follows any change of the ids or of the window.
    pub(in crate::topic) fn apply_id_window(&mut self, cx: &mut Ctx) {
        let (slot, window) = (self.info.slot, self.policy.id_window);
        let (mut count_max, mut expired) = (window.ids.into(), 0);
        let (count, expires_ms) = loop {
            let Some((count, oldest_ms)) = cx.log.truncate_ids(slot, count_max) else {
                break (0, u64::MAX);
            };
            let expires_ms = oldest_ms.saturating_add(window.millis);
            if expires_ms > cx.now.wall_ms || expired == EXPIRED_MAX || self.ids.is_in_doubt {
                break (count, expires_ms);
            }
            (count_max, expired) = (count - 1, expired + 1);
        };
        let at_ms = expires_ms.checked_next_multiple_of(EXPIRY_STEP_MS);
        let at_ms = at_ms.unwrap_or(u64::MAX).max(cx.now.wall_ms + 1);
        self.ids.charge(self.info.id, count, at_ms, cx);
        if self.ids.window != window.ids
            && (self.ids.window > 0 || self.ids.charged > 0 || window != IdWindow::default())
        {
            self.ids.set_window(window.ids, &self.info.name, cx);
        }
    }

    pub(in crate::topic) fn on_id_timer(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        (cx.scheduler.wall_timers).cancel(WallTimer::Ids(self.info.id), &mut self.ids.deadline);
        self.apply_id_window(cx);
        if self.has_open_tail() {
            self.update_credit(true, subs, cx);
        }
    }

    /// Returns the memory and the timer to the shard, which the topic is leaving.
    pub(in crate::topic) fn refund_ids(&mut self, cx: &mut Ctx) {
        self.ids.charge(self.info.id, 0, u64::MAX, cx);
        self.ids.set_window(0, &self.info.name, cx);
    }
}

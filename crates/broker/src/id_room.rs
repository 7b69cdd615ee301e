//! The room for ids, which the topics of a shard share, and the times at which they forget their ids.
//!
//! The room is smaller than its limit while the backlog, deliveries or tracking have taken that memory.
//! Sizes are in ids. As the room fills, three things happen in turn:
//!
//! | Used | What happens |
//! |---|---|
//! | 59/64 | Ids are forgotten, the oldest first, if their topics have kept them for their least time. |
//! | 60/64 | The room is *full*. The shard checks each id, and refuses those of the topic that holds the most. |
//! | The rest | It is headroom for the other topics. The less of it is left, the less a topic may hold to use it. |
//!
//! Producers append ids to shared tails without a check until the room is full. Those that the shard has not seen by
//! then go into the headroom, and the memory of the tails' blocks limits their number.

use pelton_storage::{ClockStep, ID_MEMORY_BYTES, IdUpkeep, Log, TopicSlot};
use slab::Slab;

use crate::api::{IdWindow, TopicId};
use crate::scheduler::{Deadline, Scheduler, WallTimer};

/// The most ids that are forgotten at once for their age.
const EXPIRED_MAX: u64 = 4_096;

/// The most ids that are forgotten at once to make room.
const EVICTED_MAX: u64 = 16_384;

/// Old ids are forgotten in steps of this length. They count as forgotten from the exact time on.
const EXPIRY_STEP_MS: u64 = 1_000;

/// The ids that a timer copies to a topic's next table.
const TIMER_COPIES: u64 = 2_048;

/// The largest room, whose ids still get marks of 32 bits.
const ROOM_MAX: u64 = 1 << 30;

/// The parts of a shard that the room acts on.
pub(crate) struct Surroundings<'a> {
    pub(crate) log: &'a mut Log,
    pub(crate) scheduler: &'a mut Scheduler,
    pub(crate) now_ms: u64,
}

/// Identifies a topic that has had ids on this shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareKey(u32);

/// A topic's share of the room. The log has the ids themselves.
#[derive(Debug)]
struct Share {
    topic: TopicId,
    slot: TopicSlot,
    window: IdWindow,
    /// See [`pelton_storage::SentIds::weight`].
    held: u64,
    bytes: u64,
    /// From when its oldest id may be forgotten to make room.
    spare_ms: u64,
    deadline: Deadline,
    /// The wall clock has just stepped, so the times of the newest ids may be wrong, and none expires.
    is_in_doubt: bool,
}

#[derive(Debug)]
pub(crate) struct IdRoom {
    limit: u64,
    size: u64,
    shares: Slab<Share>,
    used: u64,
    bytes: u64,
    /// It stays set until the use is low enough to forget no id early, so that tails do not close and open all the time.
    is_full: bool,
    /// No share has an earlier `spare_ms`.
    spare_ms: u64,
    /// The most that a topic holds, if that is known.
    largest: Option<u64>,
    /// The shard has noticed a step of the wall clock, which has yet to settle.
    is_settling: bool,
    /// A topic has arrived in doubt, perhaps about a step that has already settled here.
    has_doubtful_arrival: bool,
}

impl IdRoom {
    pub(crate) fn new(bytes: u64) -> IdRoom {
        let limit = (bytes / ID_MEMORY_BYTES).min(ROOM_MAX);
        IdRoom {
            limit,
            size: limit,
            shares: Slab::new(),
            used: 0,
            bytes: 0,
            is_full: false,
            spare_ms: u64::MAX,
            largest: None,
            is_settling: false,
            has_doubtful_arrival: false,
        }
    }

    /// Returns the number of ids with which the largest room is full.
    pub(crate) fn ids_max(&self) -> u64 {
        self.limit * 60 / 64
    }

    fn full_from(&self) -> u64 {
        self.size * 60 / 64
    }

    fn ample_max(&self) -> u64 {
        self.size * 59 / 64
    }

    /// Returns the memory of all ids.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes that other uses must leave, so that the present ids do not fill the room.
    pub(crate) fn needed_bytes(&self) -> u64 {
        (self.needed_size().min(self.limit) * ID_MEMORY_BYTES).max(self.bytes)
    }

    fn needed_size(&self) -> u64 {
        (self.used * 64).div_ceil(59)
    }

    /// Sets the room to the `bytes` that other uses leave, without giving up any that the present ids need.
    pub(crate) fn set_room(&mut self, bytes: u64, scheduler: &mut Scheduler) {
        let kept = self.size.min(self.needed_size());
        self.size = (bytes / ID_MEMORY_BYTES).max(kept).min(self.limit);
        self.update_fullness(scheduler);
    }

    /// Returns whether producers may append a topic's ids without a check by the shard.
    pub(crate) fn has_credit(&self, key: ShareKey) -> bool {
        !self.is_full && self.share(key).held > 0
    }

    pub(crate) fn is_in_doubt(&self, key: ShareKey) -> bool {
        self.share(key).is_in_doubt
    }

    fn share(&self, ShareKey(key): ShareKey) -> &Share {
        &self.shares[key as usize]
    }

    /// Adds a topic. [`IdRoom::apply`] has to follow.
    pub(crate) fn join(&mut self, topic: TopicId, slot: TopicSlot, is_in_doubt: bool) -> ShareKey {
        self.has_doubtful_arrival |= is_in_doubt;
        ShareKey(self.shares.insert(Share {
            topic,
            slot,
            window: IdWindow::default(),
            held: 0,
            bytes: 0,
            spare_ms: u64::MAX,
            deadline: Deadline::default(),
            is_in_doubt,
        }) as u32)
    }

    /// Removes a topic that is leaving the shard.
    pub(crate) fn leave(&mut self, ShareKey(key): ShareKey, at: &mut Surroundings<'_>) {
        let mut share = self.shares.remove(key as usize);
        (at.scheduler.wall_timers).cancel(WallTimer::Ids(share.topic), &mut share.deadline);
        self.replace((share.held, share.bytes), (0, 0), at.scheduler);
    }

    /// Returns whether a topic may add an id. It has no key if it has had none.
    pub(crate) fn admit(&mut self, key: Option<ShareKey>, at: &mut Surroundings<'_>) -> bool {
        self.make_room(at);
        // Forgetting takes several steps if a restart has brought many ids back.
        if self.used < self.full_from() || self.spare_ms <= at.now_ms {
            return true;
        }
        let held = key.map_or(0, |it| self.share(it).held);
        let find_largest = || self.shares.iter().map(|it| it.1.held).max().unwrap_or(0);
        let largest = *self.largest.get_or_insert_with(find_largest);
        // If only the largest were refused, two large topics would take turns until the headroom is gone too.
        let (free, headroom) = (
            self.size.saturating_sub(self.used),
            self.size - self.full_from(),
        );
        held * headroom < largest * free
    }

    /// Forgets the ids that have left a topic's window. It has to follow any change of the ids or of the window.
    pub(crate) fn apply(&mut self, key: ShareKey, window: IdWindow, at: &mut Surroundings<'_>) {
        self.shares[key.0 as usize].window = window;
        self.expire(key.0 as usize, 0, at);
    }

    pub(crate) fn on_timer(&mut self, ShareKey(key): ShareKey, at: &mut Surroundings<'_>) {
        let share = &mut self.shares[key as usize];
        (at.scheduler.wall_timers).cancel(WallTimer::Ids(share.topic), &mut share.deadline);
        self.expire(key as usize, TIMER_COPIES, at);
    }

    /// Keeps the steps of the wall clock from changing how long ids are remembered.
    pub(crate) fn follow(
        &mut self,
        steps: impl Iterator<Item = ClockStep>,
        at: &mut Surroundings<'_>,
    ) {
        let mut affected = Vec::new();
        for step in steps {
            self.is_settling = !step.is_settled;
            for (key, share) in &mut self.shares {
                // A topic that has arrived since the step has got its times from the shard that it has left.
                if let Some(ids) = at.log.ids_mut(share.slot)
                    && (share.is_in_doubt || !step.is_settled && share.held > 0)
                {
                    share.is_in_doubt = !step.is_settled;
                    ids.follow(step);
                    affected.push(key);
                }
            }
        }
        // The shard has just read the clock, so it knows every step that another shard knew before.
        if !self.is_settling && std::mem::take(&mut self.has_doubtful_arrival) {
            for (key, share) in &mut self.shares {
                affected.extend(std::mem::take(&mut share.is_in_doubt).then_some(key));
            }
        }
        // The time is already that after the last step, so ids would look too old or too young after an earlier one.
        affected.iter().for_each(|&key| self.measure(key, 0, at));
        affected.iter().for_each(|&key| self.expire(key, 0, at));
    }

    fn expire(&mut self, key: usize, copies: u64, at: &mut Surroundings<'_>) {
        let share = &self.shares[key];
        if let Some(ids) = at.log.ids_mut(share.slot) {
            ids.truncate(share.window.count_max().into());
            if !share.is_in_doubt {
                let end_ms = (at.now_ms + 1).saturating_sub(share.window.longest_ms());
                ids.forget_before(end_ms, EXPIRED_MAX);
            }
        }
        self.measure(key, copies, at);
        self.make_room(at);
    }

    #[inline]
    fn make_room(&mut self, at: &mut Surroundings<'_>) {
        if self.used > self.ample_max() && self.spare_ms <= at.now_ms {
            self.evict(at);
        }
    }

    /// Forgets some of the oldest ids that have been kept for their least time. It takes a few more than
    /// necessary, because it visits all topics.
    #[cold]
    fn evict(&mut self, at: &mut Surroundings<'_>) {
        let earliest = |it: &IdRoom| it.shares.iter().map(|it| it.1.spare_ms).min();
        let last_ms = earliest(self).map_or(0, |it| it.saturating_add(EXPIRY_STEP_MS));
        let last_ms = last_ms.min(at.now_ms);
        let mut left = (self.used - self.ample_max() + self.size / 2_048).min(EVICTED_MAX);
        for key in 0..self.shares.capacity() {
            if let Some(share) =
                (self.shares.get(key)).filter(|it| it.spare_ms <= last_ms && left > 0)
                && let Some(ids) = at.log.ids_mut(share.slot)
            {
                left -= ids.forget_before(last_ms + 1 - share.window.least_ms(), left);
                self.measure(key, 0, at);
            }
        }
        self.spare_ms = earliest(self).unwrap_or(u64::MAX);
    }

    /// Updates a share and its timer after its ids have changed.
    fn measure(&mut self, key: usize, copies: u64, at: &mut Surroundings<'_>) {
        let share = &mut self.shares[key];
        let Some(ids) = at.log.ids_mut(share.slot) else {
            return;
        };
        let has_work = ids.tend(IdUpkeep {
            ids_max: self.size.min(share.window.count_max().into()),
            free_bytes: (self.size * ID_MEMORY_BYTES + share.bytes)
                .saturating_sub(self.bytes + ids.bytes()),
            copies,
        });
        let oldest_ms = ids.oldest_ms().unwrap_or(u64::MAX);
        share.spare_ms = match share.is_in_doubt {
            true => u64::MAX,
            false => oldest_ms.saturating_add(share.window.least_ms()),
        };
        self.spare_ms = self.spare_ms.min(share.spare_ms);
        let (old, new) = ((share.held, share.bytes), (ids.weight(), ids.bytes()));
        (share.held, share.bytes) = new;

        let is_overfull = self.used + new.0 - old.0 > self.size && share.spare_ms <= at.now_ms;
        let due_ms = match has_work || is_overfull {
            true => Some(0),
            false => (oldest_ms.saturating_add(share.window.longest_ms()))
                .checked_next_multiple_of(EXPIRY_STEP_MS),
        };
        let due_ms = due_ms.unwrap_or(u64::MAX).max(at.now_ms + 1);
        // A timer that is due already must not be put off by each send.
        if share.deadline.at() > at.now_ms || due_ms > at.now_ms + 1 {
            (at.scheduler.wall_timers).set(
                WallTimer::Ids(share.topic),
                &mut share.deadline,
                due_ms,
            );
        }
        self.replace(old, new, at.scheduler);
    }

    /// Replaces what a topic holds, and its bytes.
    fn replace(&mut self, old: (u64, u64), new: (u64, u64), scheduler: &mut Scheduler) {
        self.used = self.used + new.0 - old.0;
        self.bytes = self.bytes + new.1 - old.1;
        self.largest = (self.largest)
            .filter(|&it| new.0 >= old.0 || old.0 < it)
            .map(|it| it.max(new.0));
        self.update_fullness(scheduler);
    }

    fn update_fullness(&mut self, scheduler: &mut Scheduler) {
        let is_full = self.used >= self.full_from() || self.is_full && self.used > self.ample_max();
        if std::mem::replace(&mut self.is_full, is_full) != is_full {
            // Every open tail loses or regains its credit for ids at the end of this turn.
            scheduler.tails.renew_all();
        }
    }
}

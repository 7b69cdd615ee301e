//! The rules for which consumer gets an entry, and in what order.

use pelton_broker::SubscriptionKind;

use super::{Model, State, Sub};
use crate::check::{Check, ensure};
use crate::model::key_shared::look_ahead;

/// What the model needs to know of a consumer.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Member {
    pub(in super::super) slot: usize,
    pub(in super::super) priority: i32,
    pub(in super::super) permits: i64,
    /// Whether the shard has had every notice of its grants and acks.
    pub(in super::super) is_known: bool,
    /// Whether it receives nothing more unless it is woken.
    pub(in super::super) is_idle: bool,
}

fn permits_of<'a>(members: impl Iterator<Item = &'a Member>) -> usize {
    members.map(|it| it.permits.max(0) as usize).sum()
}

impl Model {
    /// Returns the entries before `end` that certainly wait for a consumer.
    fn waiting<'a>(&'a self, sub: &'a Sub, end: usize) -> impl Iterator<Item = (usize, State)> {
        let before = self.live(sub).take_while(move |it| it.0 < end);
        before.filter(|(_, state)| state.waits())
    }

    fn hash(&self, ordinal: usize) -> u16 {
        self.entries[ordinal].hash(ordinal)
    }

    pub(in super::super) fn look_ahead(&self) -> usize {
        // The limit of these runs does not depend on the number of consumers.
        look_ahead(1, &self.policy) as usize
    }

    /// Checks that `to`, which is one of `members`, may get the entry next.
    pub(in super::super) fn check_order(
        &self,
        sub: &Sub,
        ordinal: usize,
        to: &Member,
        members: &[Member],
    ) -> Check {
        match sub.kind {
            SubscriptionKind::KeyShared => self.check_key(sub, ordinal, to.slot),
            SubscriptionKind::Shared => self.check_turn(sub, ordinal, to, members),
            _ => {
                let earlier = self.waiting(sub, ordinal).next();
                ensure("delivered in order", earlier.is_none(), || {
                    format!("entry {ordinal} overtakes {earlier:?}")
                })
            }
        }
    }

    fn check_key(&self, sub: &Sub, ordinal: usize, slot: usize) -> Check {
        let hash = self.hash(ordinal);
        let what = || format!("entry {ordinal} with the hash {hash} to {slot}");
        ensure("key owner", sub.owner(hash) == Some(slot), what)?;
        let mut overtaken = 0;
        for (other, state) in self.live(sub) {
            overtaken += usize::from(other < ordinal && state == State::Unread);
            match state {
                _ if self.hash(other) != hash => {}
                State::Held(holder) => ensure("one holder of a key", holder == slot, what)?,
                _ => ensure("key order", other >= ordinal, what)?,
            }
        }
        ensure("look-ahead", overtaken < self.look_ahead(), what)
    }

    /// Shared consumers receive at their own pace. An entry that has a permit of one of them is as
    /// good as in its window, so the others may get later ones first.
    fn check_turn(&self, sub: &Sub, ordinal: usize, to: &Member, members: &[Member]) -> Check {
        let what = || format!("entry {ordinal} to {} of {members:?}", to.slot);
        let others = || members.iter().filter(|it| it.slot != to.slot);
        let mut overtaken = 0;
        for (other, state) in self.waiting(sub, ordinal) {
            ensure("redeliveries first", state == State::Unread, what)?;
            overtaken += usize::from(other >= sub.reassigned_end);
        }
        ensure("overtaken", overtaken <= permits_of(others()), what)?;
        let is_new = sub.states[ordinal] == State::Unread;
        let ascends = !is_new || ordinal < sub.reassigned_end || ordinal >= sub.fronts[to.slot];
        ensure("delivered in order", ascends, what)?;
        let is_better = |it: &Member| {
            it.priority < to.priority
                && it.is_known
                && it.permits > 0
                && self.has_room(sub, it.slot)
        };
        let is_in_window = is_new && ordinal < sub.permitted_end;
        ensure("priority", is_in_window || !others().any(is_better), what)
    }

    /// Records that a consumer joins `members`. They may keep the entries that they have permits for.
    pub(in super::super) fn join(&mut self, sub: usize, members: &[Member]) {
        let state = self.sub(sub);
        let waiting = state.unacked().filter(|(_, state)| state.waits());
        let last = waiting.take(permits_of(members.iter())).last();
        state.permitted_end = last.map_or(0, |(ordinal, _)| ordinal + 1);
    }

    /// Returns an idle member for which entries wait that no limit can be keeping from it.
    pub(in super::super) fn neglected(&self, sub: &Sub, members: &[Member]) -> Option<usize> {
        if sub.is_paused || !self.pace.is_ample() || !sub.pace.is_ample() {
            return None;
        }
        let is_ready = |it: &&Member| it.is_idle && it.permits > 0 && self.has_room(sub, it.slot);
        let busy = || members.iter().filter(|it| !it.is_idle);
        let waiting = self.waiting(sub, usize::MAX).count();
        let is_owed = |member: &&Member| match sub.kind {
            // One that waits at the look-ahead limit is not woken for each entry that the others take.
            SubscriptionKind::KeyShared if sub.is_at_look_ahead && busy().count() > 0 => false,
            SubscriptionKind::KeyShared => self.owes_key(sub, member.slot),
            SubscriptionKind::Shared => waiting > permits_of(busy()),
            // The model does not know which one is active.
            _ => members.iter().all(|it| is_ready(&it)),
        };
        let mut ready = members.iter().filter(|_| waiting > 0).filter(is_ready);
        ready.find(is_owed).map(|it| it.slot)
    }

    /// Returns whether an entry within the look-ahead limit waits only for its owner in `slot`.
    fn owes_key(&self, sub: &Sub, slot: usize) -> bool {
        let is_blocked = |hash: u16| {
            let blocks = |state: State| !state.waits() && state != State::Held(slot);
            (sub.unacked()).any(|(other, state)| blocks(state) && self.hash(other) == hash)
        };
        let waiting = sub.unacked().filter(|(_, state)| state.waits());
        waiting.take(self.look_ahead()).any(|(ordinal, state)| {
            let hash = self.hash(ordinal);
            self.is_live(state, ordinal) && sub.owner(hash) == Some(slot) && !is_blocked(hash)
        })
    }
}

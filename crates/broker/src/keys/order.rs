//! Per-key ordering.
//!
//! An entry can be delivered if its hash's owner is eligible, no other consumer holds entries of
//! that hash (otherwise the hash is *draining*), and no earlier entry of that hash is waiting.
//! Entries in replay or in a redelivery delay are tracked here; those with a future delivery time
//! are not.
//!
//! A waiting entry is kept in one of two places:
//!
//! - Most wait only because their owner had no permits when they were read. They join the end of
//!   that owner's *queue* and leave at its front, which takes constant time.
//! - Redeliveries, delays and drains need the order of each hash, and are kept in a *tree*. Each hash
//!   is listed under its owner by its oldest entry there.
//!
//! A hash's entries in the tree precede its queued ones, and a queue's front moves to the tree when
//! its hash is draining or delayed. An owner's next entry is thus the older of its queue's front and
//! the first in its list. Each eligible owner is listed by that entry, so finding the next one of all
//! never scans the blocked ones.

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::keys::lookup::{KnownOwners, Slots};
use crate::keys::queues::OwnerQueues;
use crate::keys::{AssignError, Change, KeyRange, Owners};

/// The owners, holders and waiting entries of one Key_Shared subscription.
///
/// A hash has a 64-byte state while it has held or waiting entries, found through a 128 KiB table.
/// States are recycled, so holding and releasing entries does not allocate in the steady state.
#[derive(Debug)]
pub struct KeyOrder {
    owners: Owners,
    known: KnownOwners,
    /// With `allowOutOfOrderDelivery`, an entry ignores holders and earlier entries.
    is_out_of_order: bool,
    /// The index into `states` plus one, by hash. Empty until the first state is added.
    index: Box<[u16]>,
    states: Vec<HashState>,
    free: Vec<u16>,
    queues: OwnerQueues,
    /// The waiting entries that are not queued, by hash and ordinal.
    tree: OrderedMap<(u16, u64), Wait>,
    /// Owner, ordinal and hash of those among them that wait only for their owner. In ordered mode,
    /// at most one per hash.
    ready: OrderedMap<(u32, u64, u16), ()>,
    /// The lowest ready ordinal of each eligible owner.
    fronts: OrderedSet<(u64, u32)>,
    eligible: Slots,
    in_replay: u64,
    in_delay: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct HashState {
    hash: u16,
    owner: Option<u32>,
    /// The consumer that holds the pending messages, if any.
    holder: u32,
    /// Messages held and not acked.
    pending: u64,
    /// The ordinal listed in `ready`, in ordered mode.
    listed: Option<u64>,
    /// Waiting entries, of both kinds.
    waiting: u32,
    replay: u32,
    /// Those in replay that are in the owner's queue.
    queued: u32,
    /// Entries blocked by the current drain.
    refused: u32,
    /// The owner does not change while this is positive.
    bindings: u32,
}

/// The wait state of an entry that has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    /// Its next delivery.
    Replay,
    /// The end of a redelivery delay, or the retry of a read.
    Delay,
}

/// Why an entry cannot be delivered now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// The hash has no owner.
    NoOwner,
    /// Another consumer still holds entries of the hash.
    Draining {
        /// The previous owner.
        holder: u32,
        /// The current owner.
        owner: u32,
    },
    /// An earlier entry of the hash is waiting.
    Behind {
        /// That entry.
        ordinal: u64,
    },
    /// An entry of the hash is in its owner's queue.
    Queued,
    /// Its owner is not eligible.
    Owner(u32),
}

/// A hash whose previous owner still holds entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Draining {
    /// The hash.
    pub hash: u16,
    /// The previous owner.
    pub holder: u32,
    /// The current owner, if any.
    pub owner: Option<u32>,
    /// Messages held.
    pub left: u64,
    /// Entries that wait for it.
    pub waiting: u32,
    /// Entries blocked by this drain.
    pub refused: u32,
}

/// The end of a drain: the hash is free for its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unblocked {
    /// The hash.
    pub hash: u16,
    /// The previous owner.
    pub holder: u32,
    /// The current owner, if any.
    pub owner: Option<u32>,
}

/// Returns how many entries may wait in replay before reading stops. Limits of 0 are ignored. If
/// both are 0, the unacked limit applies, or 200,000 if that is 0 too.
#[must_use]
pub fn look_ahead_limit(
    consumers: u64,
    per_consumer: u64,
    per_subscription: u64,
    unacked_limit: u64,
) -> u64 {
    let by_consumers = consumers.saturating_mul(per_consumer);
    match (per_consumer, per_subscription) {
        (0, 0) if unacked_limit == 0 => 200_000,
        (0, 0) => unacked_limit,
        (0, limit) => limit,
        (_, 0) => by_consumers,
        (_, limit) => by_consumers.min(limit),
    }
}

impl KeyOrder {
    /// Creates an empty state. `out_of_order` is `allowOutOfOrderDelivery`.
    #[must_use]
    pub fn new(owners: Owners, out_of_order: bool) -> Self {
        Self {
            owners,
            known: KnownOwners::default(),
            is_out_of_order: out_of_order,
            index: Box::default(),
            states: Vec::new(),
            free: Vec::new(),
            queues: OwnerQueues::default(),
            tree: OrderedMap::new(),
            ready: OrderedMap::new(),
            fronts: OrderedSet::new(),
            eligible: Slots::default(),
            in_replay: 0,
            in_delay: 0,
        }
    }

    /// Returns the hash assignment.
    #[must_use]
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Returns whether entries of a key may be reordered.
    #[must_use]
    pub fn is_out_of_order(&self) -> bool {
        self.is_out_of_order
    }

    /// Returns the memory of the tables by hash and of the hashes' states.
    pub(crate) fn table_bytes(&self) -> usize {
        size_of_val(&*self.index) + size_of_val(&*self.states) + self.known.bytes()
    }

    /// Frees the unused memory, if it is far more than `expected` entries need.
    pub(crate) fn shrink(&mut self, expected: usize) {
        self.queues.shrink(expected);
        self.tree.shrink(expected);
        self.ready.shrink(expected);
        let busy = self.states.len() - self.free.len();
        if self.states.capacity() / 4 <= expected.max(busy) {
            return;
        }
        let old = std::mem::replace(&mut self.states, Vec::with_capacity(expected.max(busy)));
        self.free = Vec::new();
        for (number, state) in (1..=u16::MAX).zip(old) {
            // A free state is not in the index, although its hash may have another one there.
            let indexed = &mut self.index[usize::from(state.hash)];
            if *indexed == number {
                self.states.push(state);
                *indexed = self.states.len() as u16;
            }
        }
    }

    // Membership.

    /// Adds an initially ineligible consumer. Hashes that move to it start draining if others hold
    /// them.
    ///
    /// # Errors
    /// See [`Owners::join`].
    pub fn join(
        &mut self,
        consumer: u32,
        name: &str,
        ranges: &[KeyRange],
    ) -> Result<(), AssignError> {
        let changes = self.owners.join(consumer, name, ranges)?;
        self.known.joined(&changes);
        self.apply(&changes);
        Ok(())
    }

    /// Removes a consumer. Its entries stay held until they are released.
    pub fn leave(&mut self, consumer: u32) {
        self.set_eligible(consumer, false);
        let changes = self.owners.leave(consumer);
        self.known.left(&changes);
        self.move_queue_to_tree(consumer);
        self.queues.forget(consumer);
        self.apply(&changes);
    }

    /// Sets whether a consumer can receive entries.
    pub fn set_eligible(&mut self, consumer: u32, eligible: bool) {
        let changed = self.eligible.set(consumer, eligible);
        let Some(front) = self.first_ready(consumer).filter(|_| changed) else {
            return;
        };
        if eligible {
            self.fronts.insert((front, consumer));
        } else {
            self.fronts.remove(&(front, consumer));
        }
    }

    /// Returns whether any consumer can receive entries.
    #[inline]
    pub(crate) fn has_eligible(&self) -> bool {
        !self.eligible.is_empty()
    }

    fn apply(&mut self, changes: &[Change]) {
        // Without busy hashes there is no state to update.
        let busy = self.states.len() > self.free.len();
        for change in changes.iter().filter(|_| busy) {
            for hash in change.range.first..=change.range.last {
                if let Some(at) = self.find(hash) {
                    self.reassign(at, change.new);
                }
            }
        }
    }

    fn reassign(&mut self, at: usize, owner: Option<u32>) {
        let HashState { hash, bindings, .. } = self.states[at];
        if bindings == 0 {
            if let Some(old) = self.states[at].queue().filter(|&old| Some(old) != owner) {
                self.move_queue_to_tree(old);
            }
            self.unlist_all(hash);
            self.states[at].owner = owner;
            self.list_all(hash);
        }
    }

    /// Keeps a hash with its owner until [`Self::unbind`], which must follow if that owner leaves.
    /// A consumer with a part of a chunked message could otherwise never drain the hash.
    pub(crate) fn bind(&mut self, hash: u16) {
        let at = self.find_or_add(hash);
        self.states[at].bindings += 1;
    }

    pub(crate) fn unbind(&mut self, hash: u16) {
        let at = self.find(hash).expect("a bound hash has a state");
        self.states[at].bindings -= 1;
        self.reassign(at, self.owners.owner(hash));
        self.drop_if_idle(hash);
    }

    // Per-entry operations.

    /// Returns the consumer for the entry at the read position. For waiting entries, use
    /// [`Self::next_ready`].
    ///
    /// # Errors
    /// Returns why the entry has to wait in replay.
    pub fn route(&mut self, ordinal: u64, hash: u16) -> Result<u32, Blocked> {
        let Some(at) = self.find(hash) else {
            let owner = self.known.owner(&self.owners, hash);
            return self.eligible_owner(owner);
        };
        if !self.is_out_of_order {
            let state = &mut self.states[at];
            if let Some((holder, owner)) = state.draining().then_some(state.holder).zip(state.owner)
            {
                state.refused += 1;
                return Err(Blocked::Draining { holder, owner });
            }
            if let Some(owner) = state.queue() {
                if self.queues.ends_before(owner, ordinal) {
                    return Err(Blocked::Queued);
                }
                // Only the tree can tell whether one of them precedes the entry.
                self.move_queue_to_tree(owner);
            }
            if let Some((lowest, _)) = self.lowest(hash).filter(|&(lowest, _)| lowest < ordinal) {
                return Err(Blocked::Behind { ordinal: lowest });
            }
        }
        self.eligible_owner(self.states[at].owner)
    }

    /// Returns the owner of a hash that is neither draining nor delayed.
    pub(crate) fn free_owner(&self, hash: u16) -> Option<u32> {
        let Some(state) = self.find(hash).map(|at| &self.states[at]) else {
            return self.owners.owner(hash);
        };
        let waits = state.draining() || matches!(self.lowest(hash), Some((_, Wait::Delay)));
        state.owner.filter(|_| self.is_out_of_order || !waits)
    }

    fn eligible_owner(&self, owner: Option<u32>) -> Result<u32, Blocked> {
        let owner = owner.ok_or(Blocked::NoOwner)?;
        let eligible = self.eligible.contains(owner);
        eligible.then_some(owner).ok_or(Blocked::Owner(owner))
    }

    /// Returns the ordinal, hash and owner of the oldest deliverable waiting entry, without
    /// removing it.
    #[must_use]
    pub fn next_ready(&self) -> Option<(u64, u16, u32)> {
        let &(ordinal, owner) = self.fronts.first()?;
        if let Some((_, hash)) = self.queues.front(owner).filter(|it| it.0 == ordinal) {
            return Some((ordinal, hash, owner));
        }
        let from = (owner, ordinal, 0);
        let (&(_, _, hash), ()) = self.ready.first_from(&from).expect("a front is ready");
        Some((ordinal, hash, owner))
    }

    /// Records a delivery. For a waiting entry, call [`Self::remove`] afterwards.
    pub fn hold(&mut self, hash: u16, consumer: u32, messages: u64) {
        if self.is_out_of_order || messages == 0 {
            return;
        }
        let at = self.find_or_add(hash);
        let state = &mut self.states[at];
        debug_assert!(
            state.pending == 0 || state.holder == consumer,
            "entries of hash {hash} are at one consumer"
        );
        state.holder = consumer;
        state.pending += messages;
        let held_up = state.queue().filter(|_| state.draining());
        self.relist(hash);
        if let Some(owner) = held_up {
            self.unblock_queue(owner);
        }
    }

    /// Releases messages that were acked or returned. Returns `Some` if this ends a drain.
    pub fn release(&mut self, hash: u16, messages: u64) -> Option<Unblocked> {
        if self.is_out_of_order || messages == 0 {
            return None;
        }
        let at = self.find(hash).expect("released hash was held");
        let state = &mut self.states[at];
        let was_draining = state.draining();
        state.pending -= messages;
        if state.pending > 0 {
            return None;
        }
        state.refused = 0;
        let (holder, owner) = (state.holder, state.owner);
        self.relist(hash);
        self.drop_if_idle(hash);
        was_draining.then_some(Unblocked {
            hash,
            holder,
            owner,
        })
    }

    /// Adds an entry to replay, ending its delay if it has one.
    pub fn insert_replay(&mut self, ordinal: u64, hash: u16) {
        let at = self.find_or_add(hash);
        let state = self.states[at];
        let is_newest = |&owner: &u32| {
            let later = || self.first_in_tree(hash, ordinal);
            self.queues.ends_before(owner, ordinal)
                && (state.waiting == state.queued || later().is_none())
        };
        let Some(owner) = (state.owner.filter(|_| !state.is_held_up())).filter(is_newest) else {
            return self.insert(ordinal, hash, Wait::Replay);
        };
        self.states[at].queued += 1;
        self.count(hash, Wait::Replay, true);
        if self.queues.push(owner, ordinal, hash) {
            self.move_front(owner, self.first_listed(owner));
        }
    }

    /// Adds an entry that blocks its hash until [`Self::insert_replay`] is called for it.
    pub fn insert_delayed(&mut self, ordinal: u64, hash: u16) {
        self.insert(ordinal, hash, Wait::Delay);
    }

    /// Removes an entry if it is waiting.
    pub fn remove(&mut self, ordinal: u64, hash: u16) {
        let Some(at) = self.find(hash).filter(|&at| self.states[at].waiting > 0) else {
            return;
        };
        if let Some(owner) = self.states[at].queue() {
            if self.queues.front(owner) == Some((ordinal, hash)) {
                self.pop_queue(owner, hash);
                self.drop_if_idle(hash);
                return self.unblock_queue(owner);
            }
            if self.queues.contains(owner, ordinal) {
                self.move_queue_to_tree(owner);
            }
        }
        let Some(wait) = self.tree.remove_keeping_room(&(hash, ordinal)) else {
            return;
        };
        self.count(hash, wait, false);
        if self.is_out_of_order {
            self.unlist(self.state(hash).owner, ordinal, hash);
        } else {
            self.relist(hash);
        }
        self.drop_if_idle(hash);
    }

    /// Adds an entry to the tree, or changes what it waits for.
    fn insert(&mut self, ordinal: u64, hash: u16, wait: Wait) {
        let at = self.find_or_add(hash);
        let queue = self.states[at].queue();
        if let Some(owner) = queue
            && self.queues.front(owner).is_some_and(|it| it.0 <= ordinal)
        {
            self.move_queue_to_tree(owner);
        }
        self.add_to_tree(ordinal, hash, wait);
        if let Some(owner) = queue {
            self.unblock_queue(owner);
        }
    }

    /// The entry must precede the queued ones of its hash.
    fn add_to_tree(&mut self, ordinal: u64, hash: u16, wait: Wait) {
        if let Some(before) = self.tree.insert((hash, ordinal), wait) {
            self.count(hash, before, false);
        }
        self.count(hash, wait, true);
        if !self.is_out_of_order {
            self.relist(hash);
        } else if wait == Wait::Replay {
            self.list(self.state(hash).owner, ordinal, hash);
        } else {
            self.unlist(self.state(hash).owner, ordinal, hash);
        }
    }

    fn count(&mut self, hash: u16, wait: Wait, more: bool) {
        let at = self.find(hash).expect("hash has a waiting entry");
        let state = &mut self.states[at];
        let add = |count: &mut u32| *count = if more { *count + 1 } else { *count - 1 };
        add(&mut state.waiting);
        let all = match wait {
            Wait::Replay => {
                add(&mut state.replay);
                &mut self.in_replay
            }
            Wait::Delay => &mut self.in_delay,
        };
        *all = if more { *all + 1 } else { *all - 1 };
    }

    // Queues.

    /// Removes the front of a queue, which has this hash.
    fn pop_queue(&mut self, owner: u32, hash: u16) {
        let before = self.first_ready(owner);
        self.queues.pop(owner);
        self.move_front(owner, before);
        let at = self.find(hash).expect("hash has a queued entry");
        self.states[at].queued -= 1;
        self.count(hash, Wait::Replay, false);
    }

    /// Moves the front of a queue to the tree for as long as the state of its hash `must_move`.
    #[inline]
    fn move_to_tree_while(&mut self, owner: u32, must_move: impl Fn(&HashState) -> bool) {
        while let Some((ordinal, hash)) = self.queues.front(owner)
            && must_move(self.state(hash))
        {
            self.pop_queue(owner, hash);
            self.add_to_tree(ordinal, hash, Wait::Replay);
        }
    }

    /// Keeps an entry that waits for more than its owner from blocking the rest of the queue.
    fn unblock_queue(&mut self, owner: u32) {
        self.move_to_tree_while(owner, HashState::is_held_up);
    }

    /// An entry moves at most once, so this adds a constant to the cost of each.
    #[cold]
    fn move_queue_to_tree(&mut self, owner: u32) {
        self.move_to_tree_while(owner, |_| true);
    }

    // Inspection.

    /// Returns the number of entries in replay.
    #[must_use]
    pub fn in_replay(&self) -> u64 {
        self.in_replay
    }

    /// Returns the number of entries in a redelivery delay.
    #[must_use]
    pub fn in_delay(&self) -> u64 {
        self.in_delay
    }

    /// Returns the draining hashes. Linear in the busy hashes.
    pub fn draining(&self) -> impl Iterator<Item = Draining> {
        let draining = |state: &HashState| {
            state.draining().then_some(Draining {
                hash: state.hash,
                holder: state.holder,
                owner: state.owner,
                left: state.pending,
                waiting: state.waiting,
                refused: state.refused,
            })
        };
        self.busy().filter_map(draining)
    }

    /// Returns the lowest hash with the most entries in replay, and their number. Linear in the
    /// busy hashes.
    #[must_use]
    pub fn hottest(&self) -> Option<(u16, u32)> {
        let in_replay = self.busy().filter(|state| state.replay > 0);
        let hottest = in_replay.max_by_key(|state| (state.replay, std::cmp::Reverse(state.hash)));
        hottest.map(|state| (state.hash, state.replay))
    }

    /// Returns the unowned hashes that have waiting entries. Linear in the busy hashes.
    pub fn without_owner(&self) -> impl Iterator<Item = u16> {
        let waits = |state: &&HashState| state.waiting > 0 && state.owner.is_none();
        self.busy().filter(waits).map(|state| state.hash)
    }

    /// Returns the holder of a hash and the number of messages held.
    #[must_use]
    pub fn held(&self, hash: u16) -> Option<(u32, u64)> {
        let state = &self.states[self.find(hash)?];
        (state.pending > 0).then_some((state.holder, state.pending))
    }

    fn busy(&self) -> impl Iterator<Item = &HashState> {
        let is_busy = |state: &&HashState| state.pending > 0 || state.waiting > 0;
        self.states.iter().filter(is_busy)
    }

    // Hash states.

    fn find(&self, hash: u16) -> Option<usize> {
        usize::from(*self.index.get(usize::from(hash))?).checked_sub(1)
    }

    fn state(&self, hash: u16) -> &HashState {
        &self.states[self.find(hash).expect("hash has a state")]
    }

    fn find_or_add(&mut self, hash: u16) -> usize {
        debug_assert_ne!(hash, 0, "no key has the hash 0");
        if let Some(at) = self.find(hash) {
            return at;
        }
        let state = HashState {
            hash,
            owner: self.known.owner(&self.owners, hash),
            ..HashState::default()
        };
        let number = self.free.pop().unwrap_or_else(|| {
            if self.index.is_empty() {
                self.index = vec![0; 1 << 16].into_boxed_slice();
            }
            self.states.push(state);
            u16::try_from(self.states.len()).expect("hashes are 1 to 65,535")
        });
        self.index[usize::from(hash)] = number;
        let at = usize::from(number) - 1;
        self.states[at] = state;
        at
    }

    fn drop_if_idle(&mut self, hash: u16) {
        let state = self.state(hash);
        if state.pending == 0 && state.waiting == 0 && state.bindings == 0 {
            self.free
                .push(std::mem::take(&mut self.index[usize::from(hash)]));
        }
    }

    /// Returns the oldest entry of a hash in the tree.
    fn lowest(&self, hash: u16) -> Option<(u64, Wait)> {
        if self.tree.is_empty() {
            return None;
        }
        self.first_in_tree(hash, 0)
    }

    fn first_in_tree(&self, hash: u16, from: u64) -> Option<(u64, Wait)> {
        let (&(found, ordinal), &wait) = self.tree.first_from(&(hash, from))?;
        (found == hash).then_some((ordinal, wait))
    }

    // Ready lists.

    /// Lists a hash under its oldest entry in the tree.
    fn relist(&mut self, hash: u16) {
        let at = self.find(hash).expect("hash has a state");
        let state = self.states[at];
        let is_ready = state.waiting > state.queued && !state.draining();
        let next = match is_ready.then(|| self.lowest(hash)).flatten() {
            Some((ordinal, Wait::Replay)) => Some(ordinal),
            _ => None,
        };
        if next == state.listed {
            return;
        }
        self.states[at].listed = next;
        if let Some(ordinal) = state.listed {
            self.unlist(state.owner, ordinal, hash);
        }
        if let Some(ordinal) = next {
            self.list(state.owner, ordinal, hash);
        }
    }

    /// Call before changing a hash's owner, and `list_all` afterwards.
    fn unlist_all(&mut self, hash: u16) {
        let at = self.find(hash).expect("hash has a state");
        let owner = self.states[at].owner;
        if let Some(ordinal) = self.states[at].listed.take() {
            self.unlist(owner, ordinal, hash);
        }
        if self.is_out_of_order {
            for ordinal in self.replay_of(hash) {
                self.unlist(owner, ordinal, hash);
            }
        }
    }

    fn list_all(&mut self, hash: u16) {
        if !self.is_out_of_order {
            self.relist(hash);
            return;
        }
        let owner = self.state(hash).owner;
        for ordinal in self.replay_of(hash) {
            self.list(owner, ordinal, hash);
        }
    }

    fn replay_of(&self, hash: u16) -> Vec<u64> {
        let all = std::iter::successors(self.lowest(hash), |it| self.first_in_tree(hash, it.0 + 1));
        let replay = all.filter(|&(_, wait)| wait == Wait::Replay);
        replay.map(|(ordinal, _)| ordinal).collect()
    }

    fn list(&mut self, owner: Option<u32>, ordinal: u64, hash: u16) {
        let Some(owner) = owner else {
            return;
        };
        let before = self.first_ready(owner);
        self.ready.insert((owner, ordinal, hash), ());
        self.move_front(owner, before);
    }

    fn unlist(&mut self, owner: Option<u32>, ordinal: u64, hash: u16) {
        let Some(owner) = owner else {
            return;
        };
        let before = self.first_ready(owner);
        self.ready.remove_keeping_room(&(owner, ordinal, hash));
        self.move_front(owner, before);
    }

    fn move_front(&mut self, owner: u32, before: Option<u64>) {
        let now = self.first_ready(owner);
        if now == before || !self.eligible.contains(owner) {
            return;
        }
        if let Some(ordinal) = before {
            self.fronts.remove(&(ordinal, owner));
        }
        if let Some(ordinal) = now {
            self.fronts.insert((ordinal, owner));
        }
    }

    /// Returns the oldest entry that waits only for this owner.
    #[must_use]
    pub fn first_ready(&self, owner: u32) -> Option<u64> {
        let queued = self.queues.front(owner).map(|(ordinal, _)| ordinal);
        queued.into_iter().chain(self.first_listed(owner)).min()
    }

    #[inline]
    fn first_listed(&self, owner: u32) -> Option<u64> {
        if self.ready.is_empty() {
            return None;
        }
        let (&(found, ordinal, _), ()) = self.ready.first_from(&(owner, 0, 0))?;
        (found == owner).then_some(ordinal)
    }
}

impl HashState {
    fn draining(&self) -> bool {
        self.pending > 0 && self.owner != Some(self.holder)
    }

    /// Returns whether the hash waits for a holder or a delay, which no permit would end.
    fn is_held_up(&self) -> bool {
        self.draining() || self.waiting > self.replay
    }

    /// Returns the owner, if its queue has entries of the hash.
    fn queue(&self) -> Option<u32> {
        self.owner.filter(|_| self.queued > 0)
    }
}

#[cfg(test)]
impl KeyOrder {
    pub(super) fn free_states(&self) -> usize {
        self.free.len()
    }

    pub(super) fn all_states(&self) -> usize {
        self.states.len()
    }
}

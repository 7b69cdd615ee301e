//! The topics of a shard, and the maintenance that runs across them.

use std::ops::{Bound, Index, IndexMut};
use std::sync::Arc;

use pelton_ordered::OrderedMap;
use pelton_storage::{Durability, Log, TailSize, TopicKey, TopicSlot};

use super::Topic;
use super::backlog::retention::Trimmer;
use super::backlog::sweeper::Sweeper;
use super::shares::state::Shares;
use crate::api::{Options, Paged, Policy, RequestError, Resource, SendFallback, TopicId};
use crate::context::Ctx;
use crate::ids::IdMap;
use crate::scheduler::WallTimer;
use crate::subscription::{Subscription, Subscriptions, TopicInfo};

/// Topics, subscriptions and consumers after which a page ends. A topic is never split, so that its
/// figures are those of one instant.
const PAGE_OBJECTS: usize = 128;

/// Topics by id, name and log slot. The three indices always list the same topics.
///
/// This is not a slab: clients hold topic ids, so the id of a deleted topic is never reused.
#[derive(Debug)]
pub(crate) struct Topics {
    /// Boxed, so that each id that was ever used costs a pointer and not a topic.
    by_id: IdMap<TopicId, Box<Topic>>,
    by_name: OrderedMap<Arc<str>, TopicId>,
    by_slot: IdMap<TopicSlot, TopicId>,
    /// The ids of topics that migrated away. Only arriving topics reuse them.
    vacated: Vec<TopicId>,
    default_policy: Arc<Policy>,
    trimmer: Trimmer,
    sweeper: Sweeper,
    pub(super) shares: Shares,
    /// The time of the latest expiry sweep, to detect a backward step of the wall clock.
    swept_ms: u64,
}

impl Topics {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            by_id: IdMap::default(),
            by_name: OrderedMap::new(),
            by_slot: IdMap::default(),
            vacated: Vec::new(),
            default_policy: Arc::default(),
            trimmer: Trimmer::new(options),
            sweeper: Sweeper::default(),
            shares: Shares::default(),
            swept_ms: 0,
        }
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        Some(self.by_id.get_mut(id)?)
    }

    pub(crate) fn get(&self, id: TopicId) -> Option<&Topic> {
        Some(self.by_id.get(id)?)
    }

    pub(crate) fn find(&self, id: TopicId) -> Result<&Topic, RequestError> {
        self.get(id).ok_or_else(|| Self::not_found(id))
    }

    pub(crate) fn find_mut(&mut self, id: TopicId) -> Result<&mut Topic, RequestError> {
        self.get_mut(id).ok_or_else(|| Self::not_found(id))
    }

    fn not_found(id: TopicId) -> RequestError {
        RequestError::not_found(Resource::Topic, format!("#{}", id.0))
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Topic> {
        self.get(*self.by_name.get(name)?)
    }

    pub(crate) fn named_mut(&mut self, name: &str) -> Option<&mut Topic> {
        self.get_mut(*self.by_name.get(name)?)
    }

    #[inline]
    pub(crate) fn at_slot(&mut self, slot: TopicSlot) -> Option<&mut Topic> {
        self.get_mut(*self.by_slot.get(slot)?)
    }

    pub(crate) fn of_slot(&self, slot: TopicSlot) -> Option<&Topic> {
        self.get(*self.by_slot.get(slot)?)
    }

    /// Iterates in name order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.by_name.values().map(|&id| &self[id])
    }

    /// Iterates over the topics whose names sort after `name`. No name is empty.
    pub(crate) fn after(&self, name: &str) -> impl Iterator<Item = &Topic> + use<'_> {
        let names = (Bound::Excluded(name), Bound::Unbounded);
        self.by_name
            .range::<str, _>(names)
            .map(|(_, &id)| &self[id])
    }

    pub(super) fn unused_id(&self) -> TopicId {
        TopicId(u32::try_from(self.by_id.end()).expect("fewer than 2^32 topics"))
    }

    pub(crate) fn create(
        &mut self,
        name: &str,
        key: TopicKey,
        durability: Durability,
        log: &mut Log,
    ) -> &mut Topic {
        let info = TopicInfo {
            id: self.unused_id(),
            name: name.into(),
            slot: log.open_topic(key, durability),
            durability,
        };
        self.insert(Topic::new(info, key, Arc::clone(&self.default_policy)))
    }

    fn insert(&mut self, topic: Topic) -> &mut Topic {
        self.by_slot.insert(topic.info.slot, topic.info.id);
        self.by_name
            .insert(Arc::clone(&topic.info.name), topic.info.id);
        self.by_id.insert(topic.info.id, Box::new(topic))
    }

    /// Removes a topic from the indices and cancels its timers and queued work.
    fn remove(&mut self, id: TopicId, cx: &mut Ctx) -> Topic {
        let mut topic = *self.by_id.remove(id).expect("stale topic id");
        self.by_name.remove(&topic.info.name);
        self.by_slot.remove(topic.info.slot);
        self.trimmer.remove(&mut topic, cx);
        self.sweeper.remove(id, cx);
        topic.cancel_sweep(cx);
        topic.cancel_eviction(cx);
        topic.ids.leave_shard(cx);
        topic.unclaimed.leave_shard(cx);
        topic.names.set_timer(topic.info.id, u64::MAX, cx);
        topic.load.leave_shard(id, cx);
        topic.entries.wake_queued = false;
        topic.unschedule_tail(cx);
        topic
    }

    /// Deletes a topic with its subscriptions and entries.
    pub(crate) fn delete(&mut self, id: TopicId, subs: &mut Subscriptions, cx: &mut Ctx) {
        let topic = self.remove(id, cx);
        for &sub in &topic.subs {
            subs.delete(sub, cx);
        }
        cx.log.drop_topic(topic.info.slot);
    }

    /// Takes out a topic and its subscriptions for migration.
    pub(crate) fn release(
        &mut self,
        id: TopicId,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> (Topic, Vec<Subscription>) {
        let mut topic = self.remove(id, cx);
        cx.scheduler.forget_topic(id);
        self.vacated.push(id);
        topic.gate.export = None;
        topic.update_gate();
        let released = topic.subs.drain(..).map(|id| subs.remove(id, cx)).collect();
        (topic, released)
    }

    /// Adds a migrated topic, whose entries are at `slot`, and its subscriptions.
    pub(crate) fn adopt(
        &mut self,
        mut topic: Topic,
        slot: TopicSlot,
        arrived: Vec<Subscription>,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> &Topic {
        topic.info.id = self.vacated.pop().unwrap_or(self.unused_id());
        topic.info.slot = slot;
        for mut sub in arrived {
            sub.rebind(subs.next_id(), topic.info.clone(), &cx.log);
            topic.subs.push(sub.info().id);
            subs.insert(sub);
        }
        self.swept_ms = self.swept_ms.max(topic.last_sweep_ms());
        topic.arm_next_sweep(subs, cx);
        // Report the load from the old shard now, so that no later window includes it.
        topic.mark_active(cx);
        topic.schedule_trim(cx);
        topic.recheck_quota(subs, cx);
        topic.apply_id_window(cx);
        topic.forget_names(cx);
        self.insert(topic)
    }

    /// Trims the topics queued in this turn.
    #[inline(always)]
    pub(crate) fn trim(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        while let Some(id) = cx.scheduler.to_trim.pop() {
            self.refresh_tails(cx);
            if let Some(topic) = self.by_id.get_mut(id) {
                self.trimmer.trim(topic, subs, cx);
            }
        }
    }

    /// Trims a topic whose publishes have all been scheduled for dispatch.
    pub(crate) fn trim_one(&mut self, id: TopicId, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.trimmer.trim(&mut self.by_id[id], subs, cx);
    }

    /// Closes the shared tails, which frees their spare blocks. One that lives within its reserve stays open, and
    /// so does one with a stream if it `spares_streams`.
    pub(super) fn close_tails(
        &mut self,
        spares_streams: bool,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        for id in Vec::from_iter(cx.scheduler.tails.open.iter().copied()) {
            let is_spared = spares_streams
                && cx.log.tail_size(self[id].info.slot, cx.now.mono_ns) == TailSize::Grown;
            if !is_spared && !self[id].is_within_reserve(subs, &cx.log) {
                self[id].close_tail_for(SendFallback::Memory, subs, cx);
            }
        }
    }

    #[inline(always)]
    pub(crate) fn refresh_tails(&mut self, cx: &mut Ctx) {
        if self.trimmer.keeps_tails() {
            self.trimmer.refresh_tails(&mut self.by_id, cx);
        }
    }

    /// Drops the acked entries of in-memory topics, to make room for new ones.
    #[cold]
    pub(super) fn reclaim_memory(&mut self, subs: &Subscriptions, cx: &mut Ctx) {
        self.trimmer.reclaim_memory(&mut self.by_id, subs, cx);
    }

    /// Records whether sends are refused for lack of space on the disk.
    #[cold]
    pub(crate) fn set_disk_short(&mut self, is_short: bool, cx: &mut Ctx) {
        self.trimmer.set_disk_short(is_short);
        for topic in self.by_id.values_mut() {
            if is_short && topic.is_stored() && topic.unclaimed.is_active() {
                topic.schedule_trim(cx);
            }
        }
    }

    /// Has the acked entries behind unacked ones freed, because a send to `waiting` lacks memory.
    pub(super) fn request_sweeps(
        &mut self,
        waiting: TopicId,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let (by_id, by_name) = (&self.by_id, &self.by_name);
        let after = |name: &str| {
            let names = (Bound::Excluded(name), Bound::Unbounded);
            by_name.range::<str, _>(names).map(|(_, &id)| &*by_id[id])
        };
        self.sweeper.on_shortage(&by_id[waiting], after, subs, cx);
    }

    pub(crate) fn on_sweep_timer(&mut self, id: TopicId, subs: &mut Subscriptions, cx: &mut Ctx) {
        if let Some(topic) = self.by_id.get(id) {
            self.sweeper.on_timer(topic, subs, cx);
        }
    }

    #[cold]
    pub(crate) fn evict(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        for id in cx.scheduler.to_evict.take() {
            if let Some(topic) = self.get_mut(id) {
                topic.evict(subs, cx);
            }
        }
    }

    #[cold]
    pub(crate) fn fire_wall_timers(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if cx.now.wall_ms < self.swept_ms {
            self.swept_ms = 0;
            for topic in self.by_id.values_mut() {
                topic.on_clock_set_back(subs, cx);
            }
        }
        while let Some(timer) = cx.scheduler.wall_timers.pop_due(cx.now.wall_ms) {
            self.on_wall_timer(timer, subs, cx);
        }
    }

    /// Does nothing, and returns `None`, if the timer's owner is gone.
    fn on_wall_timer(
        &mut self,
        timer: WallTimer,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Option<()> {
        match timer {
            WallTimer::DelayedDelivery(id) => subs.get_mut(id)?.on_delivery_timer(cx),
            WallTimer::Expiry(id) => {
                self.swept_ms = cx.now.wall_ms;
                self.get_mut(id)?.sweep(subs, cx);
            }
            WallTimer::Retention(id) => self.get_mut(id)?.on_retention_timer(cx),
            WallTimer::IdleNames(id) => self.get_mut(id)?.forget_names(cx),
            WallTimer::Ids(id) => self.get_mut(id)?.on_id_timer(subs, cx),
            WallTimer::Quota(id) => self.get_mut(id)?.on_quota_timer(cx),
        }
        Some(())
    }

    pub(crate) fn page(&self, after: &str, cost: impl Fn(&Topic) -> usize) -> Paged<Vec<&Topic>> {
        let mut topics = self.after(after);
        let (mut content, mut spent) = (Vec::new(), 0);
        while spent < PAGE_OBJECTS
            && let Some(topic) = topics.next()
        {
            spent += cost(topic);
            content.push(topic);
        }
        let last = topics.next().and(content.last());
        let next = last.map(|topic| topic.info().name.to_string());
        Paged { content, next }
    }
}

impl Index<TopicId> for Topics {
    type Output = Topic;
    #[inline(always)]
    fn index(&self, id: TopicId) -> &Topic {
        &self.by_id[id]
    }
}

impl IndexMut<TopicId> for Topics {
    #[inline(always)]
    fn index_mut(&mut self, id: TopicId) -> &mut Topic {
        &mut self.by_id[id]
    }
}

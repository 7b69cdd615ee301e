//! Dispatch rate limits of the engine, topics and subscriptions.
//!
//! A pass opens an [`Allowance`], spends from it and closes it. Tokens are debited in the turn that
//! delivers, so a pending read neither holds nor accumulates any. Read leases get their tokens
//! in advance, and a pool gets back those of the jobs that it never starts. The
//! arithmetic is in `pelton_flow`.

mod bottleneck;
mod lease_tokens;
mod refunds;
mod shared;
mod stats;

use std::sync::Arc;

use pelton_flow::{
    Allowance, Bottleneck, DispatchRate, LeaseTokens, Limiter, Limits, PublishRate, Scope,
    Throttle, Unit, Wake,
};
use pelton_ordered::OrderedMap;
use pelton_storage::Durability;

use self::shared::SharedRates;
use crate::api::{LimitKey, LimitMessage, Options, TopicId};
use crate::context::Ctx;
use crate::ids::{IdMap, LimitId, SubId};
use crate::subscription::{Pass, Subscriptions};
use crate::topic::{Topic, Topics};

/// The interval at which a topic's publish rate is sampled.
const SAMPLE_NS: u64 = 1_000_000_000;

/// The token buckets of a shard.
///
/// A subscription gets an entry when a limit first applies to it, and its topic gets one too.
/// Entries last as long as their owners, so debt and counters survive rate changes.
#[derive(Debug)]
pub(crate) struct RateLimits {
    engine_rate: DispatchRate,
    shared: SharedRates,
    topics: IdMap<TopicId, Box<TopicLimit>>,
    subs: IdMap<SubId, Box<SubLimit>>,
    /// The tokens of the subscriptions that have read leases.
    reserved: OrderedMap<SubId, LeaseTokens>,
}

/// The buckets of one topic or subscription.
#[derive(Debug, Default)]
struct LocalLimit {
    /// Charged even while `shared` applies instead, so the debt is right when they apply again.
    scope: Scope,
    /// The limit shared with the other partitions. `None` during a migration.
    shared: Option<LimitId>,
    /// True if `shared` is set, or was on the previous shard.
    is_shared: bool,
}

#[derive(Debug)]
struct SubLimit {
    topic: TopicId,
    local: LocalLimit,
    throttle: Throttle,
    bottleneck: Bottleneck,
}

#[derive(Debug, Default)]
struct TopicLimit {
    local: LocalLimit,
    /// True if a rate of the topic or its subscriptions is relative to the publish rate.
    is_relative: bool,
    /// Messages and bytes published per second.
    published: (u64, u64),
    samples: (PublishRate, PublishRate),
    next_sample_ns: u64,
}

/// The limits of a topic and its subscriptions during a migration.
#[derive(Debug)]
pub(crate) struct DetachedLimits {
    topic: Option<Box<TopicLimit>>,
    subs: Vec<Option<Box<SubLimit>>>,
}

impl RateLimits {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            engine_rate: DispatchRate::default(),
            shared: SharedRates::new(options),
            topics: IdMap::default(),
            subs: IdMap::default(),
            reserved: OrderedMap::new(),
        }
    }

    pub(crate) fn engine_rate(&self) -> DispatchRate {
        self.engine_rate
    }

    /// Sets the engine's rate on this shard.
    pub(crate) fn set_engine_rate(
        &mut self,
        rate: DispatchRate,
        topics: &Topics,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let limits = rate.limits((0, 0));
        self.engine_rate = rate;
        if limits == Limits::default() && !self.shared.scope(LimitId::ENGINE).is_on() {
            return;
        }
        self.apply_pending(cx);
        self.shared.set_engine_limits(limits, cx);
        self.wake_shared(subs, cx);
        for topic in topics.iter() {
            self.configure(topic, subs, cx);
        }
    }

    /// Applies the current rates of a topic and its subscriptions. This neither forgives debt nor
    /// grants a burst.
    pub(crate) fn configure(&mut self, topic: &Topic, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.apply_pending(cx);
        let rate = topic.policy().dispatch_rate;
        if self.topics.get(topic.info().id).is_some() || rate.limits((0, 0)) != Limits::default() {
            let limit = self.topics.entry(topic.info().id).get_or_insert_default();
            limit.is_relative = rate.relative_to_publish_rate;
            self.set_rate(topic, None, rate, subs, cx);
        }
        for &id in topic.subs() {
            self.configure_sub(id, topic, subs, cx);
        }
        if let Some(limit) = self.topics.get_mut(topic.info().id)
            && !limit.is_relative
        {
            (limit.published, limit.samples) = Default::default();
        }
    }

    pub(crate) fn configure_sub(
        &mut self,
        id: SubId,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let sub = &mut subs[id];
        let rate = sub
            .rate()
            .own()
            .unwrap_or(topic.policy().subscription_dispatch_rate);
        let of_topic = self.topics.get(topic.info().id);
        let applies = sub.rate().is_limited()
            || rate.limits(of_topic.map_or((0, 0), |it| it.published)) != Limits::default()
            || of_topic.is_some_and(|it| it.local.scope.is_on())
            || self.shared.scope(LimitId::ENGINE).is_on();
        if !applies {
            return;
        }
        self.apply_pending(cx);
        sub.rate_mut().enable_limits();
        let of_topic = self.topics.entry(topic.info().id).get_or_insert_default();
        of_topic.is_relative |= rate.relative_to_publish_rate;
        self.subs.entry(id).get_or_insert_with(|| {
            Box::new(SubLimit {
                topic: topic.info().id,
                local: LocalLimit::default(),
                throttle: Throttle::default(),
                bottleneck: Bottleneck::default(),
            })
        });
        self.set_rate(topic, Some(id), rate, subs, cx);
        let published = self.topics[topic.info().id].published;
        let strictest = (self.engine_rate.limits((0, 0)))
            .strictest(topic.policy().dispatch_rate.limits(published))
            .strictest(rate.limits(published));
        subs[id].set_pool_rate(strictest, cx);
        if topic.info().durability == Durability::NonPersistent {
            self.shared
                .add_non_persistent(self.shared_ids(id), topic.info().id);
        }
    }

    /// Sets the rate of a topic or of one subscription, either alone or shared with the other
    /// partitions.
    fn set_rate(
        &mut self,
        topic: &Topic,
        sub: Option<SubId>,
        rate: DispatchRate,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        let topic_id = topic.info().id;
        let limits = rate.limits(self.topics[topic_id].published);
        let is_shared = rate.whole_topic && limits != Limits::default();
        let partition = topic.info().partition().filter(|_| is_shared);
        let sub_name = sub.map(|id| &*subs[id].info().name);
        let name = partition.map(|(parent, _)| Arc::new(LimitKey::new(parent, sub_name)));
        let shared = name.clone().map(|name| self.shared.named(Some(name)));
        if shared != self.local(topic_id, sub).shared {
            // Subscriptions leave the queue of the old limit before they join the new one.
            let affected = sub.as_ref().map_or(topic.subs(), std::slice::from_ref);
            affected.iter().for_each(|&id| self.leave(id, subs, cx));
            let old = std::mem::replace(&mut self.local(topic_id, sub).shared, shared);
            self.shared.leave(old, topic_id, cx);
            self.wake_shared(subs, cx);
            affected.iter().for_each(|&id| subs[id].schedule(cx));
            self.apply_pending(cx);
        }
        let local = self.local(topic_id, sub);
        local.scope.set(cx.now.mono_ns, limits);
        let was_shared = std::mem::replace(&mut local.is_shared, shared.is_some());
        let Some((name, shared)) = name.zip(shared) else {
            if let Some(wake) = local.scope.wake() {
                self.wake(wake, subs, cx);
            }
            return;
        };
        let levels = Unit::ALL.map(|unit| (unit, local.scope.bucket(unit).tokens()));
        self.shared.set_partition(shared, topic_id, limits, cx);
        self.wake_shared(subs, cx);
        if !was_shared {
            // Carry the token level over, so that the switch grants no burst.
            for (unit, tokens) in levels {
                self.shared
                    .send(0, LimitMessage::Level(Arc::clone(&name), unit, tokens), cx);
            }
        }
    }

    fn local(&mut self, topic: TopicId, sub: Option<SubId>) -> &mut LocalLimit {
        match sub {
            Some(id) => &mut self.subs[id].local,
            None => &mut self.topics[topic].local,
        }
    }

    /// Returns the shared limits that apply to a subscription, indexed by
    /// [`pelton_flow::ScopeKind`].
    #[inline]
    fn shared_ids(&self, id: SubId) -> [Option<LimitId>; 3] {
        let limit = &self.subs[id];
        [
            Some(LimitId::ENGINE),
            self.topics[limit.topic].local.shared,
            limit.local.shared,
        ]
    }

    #[inline(always)]
    fn limiter(&mut self, id: SubId) -> Option<Limiter<'_>> {
        let limit = &mut **self.subs.get_mut(id)?;
        let (topic, sub) = (&mut self.topics[limit.topic].local, &mut limit.local);
        let (shared, engine) = (&mut self.shared, LimitId::ENGINE);
        let scopes = match (topic.shared, sub.shared) {
            (None, None) => [shared.scope_mut(engine), &mut topic.scope, &mut sub.scope],
            (Some(topic), None) => {
                let [engine, topic] = shared.scopes_mut([engine, topic]);
                [engine, topic, &mut sub.scope]
            }
            (None, Some(sub)) => {
                let [engine, sub] = shared.scopes_mut([engine, sub]);
                [engine, &mut topic.scope, sub]
            }
            (Some(topic), Some(sub)) => shared.scopes_mut([engine, topic, sub]),
        };
        Some(Limiter {
            dispatcher: id.index,
            scopes,
            throttle: &mut limit.throttle,
        })
    }

    /// Registers newly scheduled subscriptions as contenders, since several contenders share a limit
    /// in small steps, and takes back the tokens of read leases that have ended. Must precede
    /// anything that reads or changes contenders or buckets.
    #[inline]
    pub(crate) fn apply_pending(&mut self, cx: &mut Ctx) {
        while let Some(id) = cx.scheduler.contenders.pop() {
            self.contend(id);
        }
        if !cx.scheduler.ended_leases.is_empty() {
            self.release_ended(cx);
        }
    }

    #[inline(never)]
    fn contend(&mut self, id: SubId) {
        if let Some(mut limiter) = self.limiter(id) {
            limiter.contend();
        }
    }

    /// Returns the tokens available to a pass.
    pub(crate) fn open(
        &mut self,
        id: SubId,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Option<Allowance> {
        self.sample_publish_rate(topic, subs, cx);
        self.apply_pending(cx);
        self.apply_refunds(id, subs[id].pools_mut(), cx);
        Some(
            self.limiter(id)?
                .open(cx.now.mono_ns, subs[id].rate_terms(cx)),
        )
    }

    /// Debits what a pass delivered, counts what it withheld, and sets the timer of the longest
    /// waiter.
    pub(crate) fn close(&mut self, id: SubId, pass: &Pass, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.apply_pending(cx);
        let (Some(allowance), Some(mut limiter)) = (&pass.allowance, self.limiter(id)) else {
            return;
        };
        let now_ns = cx.now.mono_ns;
        let closed = limiter.close(now_ns, allowance, pass.refused);
        limiter.spent(now_ns, closed.reservation);
        if subs[id].is_scheduled() {
            // The pass used up its budget and continues in the next turn.
            limiter.contend();
        }
        let limit = &mut *self.subs[id];
        for local in [&mut limit.local, &mut self.topics[limit.topic].local] {
            if local.shared.is_some() {
                allowance.charge(now_ns, &mut local.scope);
            }
        }
        self.rearm(id, subs, cx);
        if closed.again {
            subs[id].schedule(cx);
        }
    }

    /// Withdraws a subscription that cannot use tokens now, so that it does not delay others.
    pub(crate) fn leave(&mut self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.apply_pending(cx);
        self.apply_refunds(id, subs[id].pools_mut(), cx);
        if let Some(mut limiter) = self.limiter(id) {
            limiter.leave();
            self.rearm(id, subs, cx);
            self.apply_pending(cx);
        }
    }

    /// Resets the throttle timers after the limits around a subscription have changed.
    fn rearm(&mut self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        let Some(limiter) = self.limiter(id) else {
            return;
        };
        let wakes = limiter.scopes.each_ref().map(|scope| scope.wake());
        subs[id].reset_throttle(limiter.throttle.waits_at().is_some(), cx);
        for &wake in wakes.iter().flatten() {
            self.wake(wake, subs, cx);
        }
        self.shared.touch(self.shared_ids(id));
    }

    /// Schedules a subscription for the moment its bucket has a token.
    fn wake(&self, Wake { dispatcher, at_ns }: Wake, subs: &mut Subscriptions, cx: &mut Ctx) {
        if at_ns == u64::MAX {
            return;
        }
        let Some(sub) = subs.at(dispatcher) else {
            return;
        };
        if at_ns <= cx.now.mono_ns {
            return sub.schedule(cx);
        }
        // A relative rate may rise with the next sample.
        let sample_ns = self
            .topics
            .get(sub.info().topic.id)
            .filter(|it| it.is_relative && it.next_sample_ns > cx.now.mono_ns)
            .map_or(u64::MAX, |it| it.next_sample_ns);
        sub.throttle_until(at_ns.min(sample_ns), cx);
    }

    fn wake_shared(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        while let Some(wake) = self.shared.pop_wake() {
            self.wake(wake, subs, cx);
        }
    }

    fn sample_publish_rate(&mut self, topic: &Topic, subs: &mut Subscriptions, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        let Some(limits) = self
            .topics
            .get_mut(topic.info().id)
            .filter(|limits| limits.is_relative)
        else {
            return;
        };
        if now_ns < limits.next_sample_ns {
            return;
        }
        limits.next_sample_ns = now_ns + SAMPLE_NS;
        let (messages, bytes) = cx.log.appended(topic.info().slot);
        let samples = &mut limits.samples;
        let published = (
            samples.0.sample(now_ns, messages),
            samples.1.sample(now_ns, bytes),
        );
        if std::mem::replace(&mut limits.published, published) != published {
            self.configure(topic, subs, cx);
        }
    }

    pub(crate) fn receive(
        &mut self,
        from: u32,
        message: LimitMessage,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        self.shared.receive(from, message, cx);
        self.wake_shared(subs, cx);
    }

    pub(crate) fn on_timer(&mut self, id: LimitId, cx: &mut Ctx) {
        self.shared.on_timer(id, cx);
    }

    #[inline]
    pub(crate) fn needs_renewal(&self) -> bool {
        self.shared.is_dirty()
    }

    /// Requests and grants allotments. Runs once per turn, after the passes.
    #[cold]
    pub(crate) fn renew_allotments(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.apply_pending(cx);
        self.shared.renew_dirty(cx);
        self.wake_shared(subs, cx);
    }

    pub(crate) fn remove_sub(&mut self, id: SubId, subs: &mut Subscriptions, cx: &mut Ctx) {
        self.leave(id, subs, cx);
        self.detach_sub(id, cx);
        self.wake_shared(subs, cx);
    }

    fn detach_sub(&mut self, id: SubId, cx: &mut Ctx) -> Option<Box<SubLimit>> {
        let mut limit = self.subs.remove(id)?;
        self.shared
            .leave(limit.local.shared.take(), limit.topic, cx);
        Some(limit)
    }

    /// Removes the limits of a topic that is about to be deleted or migrated.
    pub(crate) fn detach(
        &mut self,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> DetachedLimits {
        // All leave before any is removed, because leaving wakes the next in line.
        for &id in topic.subs() {
            self.leave(id, subs, cx);
        }
        let mut of_topic = self.topics.remove(topic.info().id);
        if let Some(limit) = &mut of_topic {
            self.shared
                .leave(limit.local.shared.take(), topic.info().id, cx);
            self.shared
                .leave(Some(LimitId::ENGINE), topic.info().id, cx);
        }
        let of_subs = topic.subs().iter().map(|&id| self.detach_sub(id, cx));
        let detached = DetachedLimits {
            topic: of_topic,
            subs: of_subs.collect(),
        };
        self.wake_shared(subs, cx);
        detached
    }

    /// Installs the limits of a migrated topic.
    pub(crate) fn attach(
        &mut self,
        limits: DetachedLimits,
        topic: &Topic,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) {
        *self.topics.entry(topic.info().id) = limits.topic;
        for (&id, limit) in topic.subs().iter().zip(limits.subs) {
            if let Some(limit) = limit {
                self.subs.insert(id, limit).topic = topic.info().id;
            }
        }
        self.configure(topic, subs, cx);
    }
}

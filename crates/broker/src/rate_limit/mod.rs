//! Rate limits around dispatchers: what a pass may take, and who is woken when (rules D39 to D56).
//!
//! A subscription that some limit concerns, its own, its topic's or the engine's, has [`SubLimits`];
//! all others have none and pay one look at that. A pass opens an [`Allowance`], charges what it
//! hands over, and closes it: everything it took is debited in the turn that sends it, so a read on
//! its way holds no tokens and banks none. The arithmetic is `pelton_flow`'s; limits on several
//! shards are in `leases.rs`, those of several partitions in `whole.rs`.

use pelton_flow::{
    Allowance, Budget, Bytes, DispatchRate, Entries, Limiter, Limits, Messages, PublishRate, Terms,
    Throttle, Wake, Withheld, is_exempt,
};
use pelton_storage::{Durability, Log};

use crate::broker::SubIndex;
use crate::change::{Answer, Change};
use crate::leases::SpanId;
use crate::subscription::Subscription;
use crate::topic::Topic;
use crate::whole::Part;
use crate::window::State;
use crate::{Broker, RequestError, RequestId, TopicId};

/// How fast a topic is published to is looked at so often.
const SAMPLE_NS: u64 = 1_000_000_000;

/// What limits one subscription, and what that did to it. Never taken away again: its counters and
/// debts last as long as the subscription.
#[derive(Debug, Default)]
pub(crate) struct SubLimits {
    /// Its own rate; none: what the topic's policy has for each subscription.
    pub(crate) own: Option<DispatchRate>,
    pub(crate) part: Part,
    pub(crate) throttle: Throttle,
    /// Its throttle timer, monotonic nanoseconds.
    pub(crate) wake_ns: Option<u64>,
}

impl SubLimits {
    /// Of a subscription with a rate of its own.
    pub(crate) fn of(own: DispatchRate) -> Self {
        Self {
            own: Some(own),
            ..Self::default()
        }
    }
}

/// What limits all subscriptions of a topic together.
#[derive(Debug, Default)]
pub(crate) struct TopicLimits {
    pub(crate) part: Part,
    /// A rate of the topic or of a subscription is relative to how fast it is published to.
    follows: bool,
    /// Messages and bytes published to it each second, as last sampled.
    published: (u64, u64),
    samples: (PublishRate, PublishRate),
    /// No sample before this, monotonic nanoseconds.
    rests_until_ns: u64,
}

impl Broker {
    /// The limits of a topic and its subscriptions are from now on what its policy and their own
    /// rates say. That neither forgives debt nor grants a burst (rule D48).
    pub(crate) fn apply_limits(&mut self, index: u32) {
        let topic = self.topic_mut(index);
        let rate = topic.policy.dispatch_rate;
        let limits = rate.limits(topic.published());
        if topic.limits.is_some() || limits != Limits::default() {
            let place = topic.limits.get_or_insert_default();
            place.follows = rate.relative_to_publish_rate;
            self.limit_part(index, None, rate);
        }
        for sub in self.topic_at(index).subs.clone() {
            self.limit_sub(sub);
        }
        // Only now is it known whether any rate follows the publishers.
        if let Some(limits) = &mut self.topic_mut(index).limits
            && !limits.follows
        {
            (limits.published, limits.samples) = Default::default();
        }
    }

    /// The same of one subscription, which may be new.
    pub(crate) fn limit_sub(&mut self, index: SubIndex) {
        let sub = self.subs[index.0 as usize].as_mut().expect("in use");
        let topic = self.topics[sub.topic as usize]
            .as_mut()
            .expect("it has a topic");
        let own = sub.limits.as_ref().and_then(|limits| limits.own);
        let rate = own.unwrap_or(topic.policy.subscription_dispatch_rate);
        let limits = rate.limits(topic.published());
        let of_topic = topic.limits.as_ref();
        let is_concerned = sub.limits.is_some()
            || limits != Limits::default()
            || of_topic.is_some_and(|of_topic| of_topic.part.scope.is_on())
            || self.spans[SpanId::ENGINE].scope.is_on();
        if !is_concerned {
            return;
        }
        topic.limits.get_or_insert_default().follows |= rate.relative_to_publish_rate;
        let (at_once, topic) = (topic.durability == Durability::NonPersistent, sub.topic);
        self.limit_part(topic, Some(index), rate);
        if at_once {
            for id in self.spans_of(self.sub(index)).into_iter().flatten() {
                self.spans[id].at_once.insert(topic);
            }
            self.stir_leases(index);
        }
    }

    /// Those of the limits around a dispatcher that may span shards, by [`pelton_flow::ScopeKind`].
    pub(crate) fn spans_of(&self, sub: &Subscription) -> [Option<SpanId>; 3] {
        let of_topic = self.topic_at(sub.topic).limits.as_ref();
        [
            Some(SpanId::ENGINE),
            of_topic.and_then(|limits| limits.part.span),
            sub.limits.as_ref().and_then(|limits| limits.part.span),
        ]
    }

    /// What the dispatcher took or wants may call for a lease.
    #[inline]
    fn stir_leases(&mut self, index: SubIndex) {
        if self.options.shards == 1 {
            return;
        }
        for id in self.spans_of(self.sub(index)).into_iter().flatten() {
            if self.spans[id].scope.is_on() {
                self.spans.stir(id);
            }
        }
    }

    /// Changes the rate of one subscription, or gives it back to the topic's policy.
    pub(crate) fn set_subscription_rate(
        &mut self,
        id: RequestId,
        topic: TopicId,
        name: &str,
        rate: Option<DispatchRate>,
    ) -> Answer {
        let Some(index) = self.find_sub(topic, name)? else {
            return Err(RequestError::NotFound {
                what: "subscription",
                name: name.to_owned(),
            });
        };
        if let Err(why) = rate.unwrap_or_default().check() {
            let topic = self.topic_at(topic.0).name.to_string();
            return Err(RequestError::InvalidPolicy { topic, why });
        }
        let (key, durable) = (self.sub(index).key, self.sub(index).durable);
        let is_stored = self.topic_at(topic.0).durability.is_stored() && durable;
        let change = Change::SubscriptionRate(index, rate);
        self.change(id, (topic, is_stored), change, |record| {
            let of_sub = record.subscriptions.iter_mut().find(|sub| sub.key == key.0);
            if let Some(of_sub) = of_sub {
                of_sub.dispatch_rate = rate;
            }
        })
    }

    pub(crate) fn use_subscription_rate(&mut self, index: SubIndex, rate: Option<DispatchRate>) {
        let sub = self.sub_mut(index);
        let topic = sub.topic;
        if rate.is_some() || sub.limits.is_some() {
            sub.limits.get_or_insert_default().own = rate;
            self.apply_limits(topic);
        }
    }

    /// The dispatcher wants a pass: from two on they share a limit in small steps (rule D45).
    #[cold]
    pub(crate) fn claim_tokens(&mut self, index: SubIndex) {
        if let Some(mut limiter) = self.limiter(index) {
            limiter.claim();
        }
    }

    /// What a pass may take; `None` if nothing ever limited its subscription.
    #[inline]
    pub(crate) fn open_limits(&mut self, index: SubIndex) -> Option<Allowance> {
        self.sub(index).limits.as_ref()?;
        self.open_allowance(index)
    }

    #[cold]
    fn open_allowance(&mut self, index: SubIndex) -> Option<Allowance> {
        let now_ns = self.now.mono_ns;
        self.follow_publishers(self.sub(index).topic);
        let terms = self.terms(self.sub(index));
        Some(self.limiter(index)?.open(now_ns, terms))
    }

    /// Ends a pass: debits what it handed over, counts what it was refused, and arms the timer of
    /// whoever waits longest.
    #[cold]
    pub(crate) fn close_limits(
        &mut self,
        index: SubIndex,
        allowance: &Allowance,
        refused: Option<Withheld>,
    ) {
        let now_ns = self.now.mono_ns;
        let wanted = self.sub(index).wanted;
        let Some(mut limiter) = self.limiter(index) else {
            return;
        };
        let closed = limiter.close(now_ns, allowance, refused);
        limiter.spent(now_ns, closed.reservation);
        if wanted {
            limiter.claim(); // the pass had enough and goes on in the next turn
        }
        self.charge_parts(index, allowance);
        self.wait_again(index);
        if closed.again {
            self.want(index);
        }
    }

    /// Buckets of a partition keep count while it goes by those of the whole topic.
    fn charge_parts(&mut self, index: SubIndex, allowance: &Allowance) {
        let now_ns = self.now.mono_ns;
        let charge = |part: Option<&mut Part>| {
            if let Some(part) = part.filter(|part| part.span.is_some()) {
                allowance.charge(now_ns, &mut part.scope);
            }
        };
        let sub = self.sub_mut(index);
        let topic = sub.topic;
        charge(sub.limits.as_mut().map(|it| &mut it.part));
        charge(self.topic_mut(topic).limits.as_mut().map(|it| &mut it.part));
    }

    /// The dispatcher has no use for tokens now: it stands in nobody's way.
    pub(crate) fn leave_limits(&mut self, index: SubIndex) {
        if let Some(mut limiter) = self.limiter(index) {
            limiter.leave();
            self.wait_again(index);
        }
    }

    /// Arms the throttle timers anew after a change of the three scopes around a dispatcher.
    fn wait_again(&mut self, index: SubIndex) {
        let Some(limiter) = self.limiter(index) else {
            return;
        };
        let wakes = limiter.scopes.each_ref().map(|scope| scope.wake());
        if let Some(limits) = &mut self.sub_mut(index).limits
            && limits.wake_ns.take().is_some()
        {
            self.arm(index);
        }
        wakes.into_iter().for_each(|wake| self.heed(wake));
        self.stir_leases(index);
    }

    /// Wakes a dispatcher when its bucket has a token, at the computed instant (rule D44).
    pub(crate) fn heed(&mut self, wake: Option<Wake>) {
        let Some(Wake { dispatcher, at_ns }) = wake.filter(|wake| wake.at_ns != u64::MAX) else {
            return;
        };
        let index = SubIndex(dispatcher);
        if at_ns <= self.now.mono_ns {
            return self.want(index);
        }
        // A rate that follows the publishers may rise before that.
        let of_topic = self.topic_at(self.sub(index).topic).limits.as_ref();
        let sample_ns = of_topic
            .filter(|limits| limits.follows && limits.rests_until_ns > self.now.mono_ns)
            .map_or(u64::MAX, |limits| limits.rests_until_ns);
        let at_ns = at_ns.min(sample_ns);
        let limits = self.sub_mut(index).limits.as_mut();
        if limits.is_some_and(|limits| limits.wake_ns.replace(at_ns) != Some(at_ns)) {
            self.arm(index);
        }
    }

    /// The throttle timer has rung, if it was that.
    pub(crate) fn end_throttle(&mut self, index: SubIndex) {
        let now_ns = self.now.mono_ns;
        if let Some(limits) = &mut self.sub_mut(index).limits {
            limits.wake_ns = limits.wake_ns.filter(|&at_ns| at_ns > now_ns);
        }
    }

    /// Samples how fast a topic is published to, if a rate is relative to that (rule D46).
    fn follow_publishers(&mut self, index: u32) {
        let now_ns = self.now.mono_ns;
        let topic = self.topics[index as usize].as_mut().expect("in use");
        let Some(limits) = topic.limits.as_mut().filter(|limits| limits.follows) else {
            return;
        };
        if now_ns < limits.rests_until_ns {
            return;
        }
        limits.rests_until_ns = now_ns + SAMPLE_NS;
        let (messages, bytes) = self.log.appended(topic.slot);
        let samples = &mut limits.samples;
        let published = (
            samples.0.sample(now_ns, messages),
            samples.1.sample(now_ns, bytes),
        );
        if std::mem::replace(&mut limits.published, published) != published {
            self.apply_limits(index);
        }
    }

    fn terms(&self, sub: &Subscription) -> Terms {
        let policy = &self.topic_at(sub.topic).policy;
        let threshold = policy.managed_ledger_cursor_backlogged_threshold;
        let throttles_all = policy.dispatch_throttling_on_non_backlog_consumer_enabled;
        // Counted only as far as it matters, and only if it does.
        let backlog = if throttles_all {
            0
        } else {
            sub.backlog_entries(self.log.end(sub.slot), threshold.saturating_add(1))
        };
        Terms {
            at_once: self.topic_at(sub.topic).durability == Durability::NonPersistent,
            exempt: is_exempt(throttles_all, Entries(backlog), Entries(threshold)),
            per_entry: policy.dispatch_throttling_on_batch_message_enabled,
        }
    }

    fn limiter(&mut self, index: SubIndex) -> Option<Limiter<'_>> {
        let sub = self.subs[index.0 as usize].as_mut()?;
        let of_sub = sub.limits.as_deref_mut()?;
        let topic = self.topics[sub.topic as usize].as_mut()?;
        let of_topic = topic.limits.as_deref_mut()?;
        Some(Limiter {
            dispatcher: index.0,
            scopes: self.spans.around(&mut of_topic.part, &mut of_sub.part),
            throttle: &mut of_sub.throttle,
        })
    }
}

impl Topic {
    pub(crate) fn published(&self) -> (u64, u64) {
        self.limits
            .as_ref()
            .map_or((0, 0), |limits| limits.published)
    }
}

impl Subscription {
    /// Entries that are not acked, of a log that ends at `end`; counted up to `most`.
    fn backlog_entries(&self, end: u64, most: u64) -> u64 {
        let known = self.window.end().min(end);
        let unread = (end - known).min(most);
        let open = (self.window.floor()..known).filter(|&at| self.window.get(at) != State::Acked);
        unread + open.take((most - unread) as usize).count() as u64
    }

    /// Messages and bytes that handing over an entry costs (rule D7), from the index.
    pub(crate) fn cost(&self, log: &Log, ordinal: u64) -> (Messages, Bytes) {
        let part = self.partial.get(&ordinal).map(|set| set.left());
        let messages = part.or_else(|| log.messages(self.slot, ordinal));
        let bytes = log.bytes(self.slot, ordinal);
        (
            Messages(messages.unwrap_or(1).into()),
            Bytes(bytes.unwrap_or(0).into()),
        )
    }

    /// Whether rate limits let this entry go now.
    #[cold]
    pub(crate) fn is_allowed(&self, log: &Log, ordinal: u64, allowance: &Allowance) -> bool {
        let (messages, bytes) = self.cost(log, ordinal);
        let mut alone = Budget::new(1, Entries(1), Bytes(1)).with_tokens(allowance);
        alone.admit(messages, bytes).is_ok()
    }
}

//! One rate limit for all partitions of a topic (`wholeTopic`, rule D143).
//!
//! Each partition stores the rate as its own, and takes its tokens from the [`Span`] of the topic's
//! name on whatever shard it is. Where their rates differ, as while a change goes round, the strictest
//! holds: that depends on no order of starts or moves. The buckets of the partition are charged all the
//! while, so it has its debt when it goes by them again.

use std::sync::Arc;

use pelton_flow::{DispatchRate, Limits, Scope, ScopeKind, Unit};

use crate::broker::SubIndex;
use crate::leases::{Span, SpanId, Spans};
use crate::{Broker, LimitNews};

/// A limit without partitions is kept so much longer than it takes to fill: debt may be on its way.
const LINGER_NS: u64 = 1_000_000_000;

/// Names a limit of all partitions of a topic.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Whole {
    /// Without `-partition-N`.
    topic: Box<str>,
    /// None: all subscriptions together.
    subscription: Option<Box<str>>,
}

impl Whole {
    pub(crate) fn kind(&self) -> ScopeKind {
        match self.subscription {
            Some(_) => ScopeKind::Subscription,
            None => ScopeKind::Topic,
        }
    }
}

/// The limit of one topic or subscription.
#[derive(Debug, Default)]
pub(crate) struct Part {
    /// Its own buckets.
    pub(crate) scope: Scope,
    /// What it goes by instead; none between two shards.
    pub(crate) span: Option<SpanId>,
    /// It has a span, or had one on the shard that it comes from.
    is_of_whole: bool,
}

impl Spans {
    /// What a dispatcher goes by, in the order of [`pelton_flow::ScopeKind::ALL`].
    #[inline]
    pub(crate) fn around<'a>(
        &'a mut self,
        topic: &'a mut Part,
        sub: &'a mut Part,
    ) -> [&'a mut Scope; 3] {
        let engine = SpanId::ENGINE;
        match (topic.span, sub.span) {
            (None, None) => [&mut self[engine].scope, &mut topic.scope, &mut sub.scope],
            (Some(topic), None) => {
                let [engine, topic] = self.scopes([engine, topic]);
                [engine, topic, &mut sub.scope]
            }
            (None, Some(sub)) => {
                let [engine, sub] = self.scopes([engine, sub]);
                [engine, &mut topic.scope, sub]
            }
            (Some(topic), Some(sub)) => self.scopes([engine, topic, sub]),
        }
    }
}

impl Span {
    /// If no partition goes by it: from when on a new one would be the same; monotonic nanoseconds.
    pub(crate) fn over_ns(&self) -> Option<u64> {
        let is_used = self.name.is_none() || !self.parts.is_empty() || !self.shards.is_empty();
        if is_used || Unit::ALL.iter().any(|&unit| self.asked_ns(unit).is_some()) {
            return None;
        }
        let [messages_ns, bytes_ns] = Unit::ALL.map(|unit| match &self.leases {
            Some(leases) => leases.coordinators[unit as usize].full_at_ns(),
            None => self.scope.bucket(unit).full_at_ns(),
        });
        messages_ns.max(bytes_ns).checked_add(LINGER_NS)
    }
}

impl Broker {
    /// A topic, or this subscription of it, goes by a rate from now on: alone, or with the other
    /// partitions.
    pub(crate) fn limit_part(&mut self, topic: u32, sub: Option<SubIndex>, rate: DispatchRate) {
        let now_ns = self.now.mono_ns;
        let state = self.topic_at(topic);
        let limits = rate.limits(state.published());
        let is_for_all = rate.whole_topic && limits != Limits::default();
        let name = state.parent().filter(|_| is_for_all).map(|parent| {
            Arc::new(Whole {
                topic: parent.into(),
                subscription: sub.map(|sub| self.sub(sub).name.clone()),
            })
        });
        let span = name.clone().map(|name| self.spans.named(Some(name)));
        if span != self.part(topic, sub).span {
            self.change_span(topic, sub, span);
        }
        let part = self.part(topic, sub);
        part.scope.set(now_ns, limits);
        let was_of_whole = std::mem::replace(&mut part.is_of_whole, span.is_some());
        let Some((name, span)) = name.zip(span) else {
            let wake = part.scope.wake();
            return self.heed(wake);
        };
        if self.spans[span].parts.insert(topic, limits) != Some(limits) {
            self.parts_changed(span);
        }
        // It brings its level along (rule D48).
        for unit in Unit::ALL.into_iter().filter(|_| !was_of_whole) {
            let tokens = self.part(topic, sub).scope.bucket(unit).tokens();
            self.tell_of_limit(0, LimitNews::Level(Arc::clone(&name), unit, tokens));
        }
    }

    fn part(&mut self, topic: u32, sub: Option<SubIndex>) -> &mut Part {
        match sub {
            Some(sub) => &mut self.sub_mut(sub).limits.get_or_insert_default().part,
            None => &mut self.topic_mut(topic).limits.get_or_insert_default().part,
        }
    }

    /// Its dispatchers leave the line at one scope before they come to the other.
    fn change_span(&mut self, topic: u32, sub: Option<SubIndex>, span: Option<SpanId>) {
        let subs = sub.map_or_else(|| self.topic_at(topic).subs.clone(), |sub| vec![sub]);
        subs.iter().for_each(|&sub| self.leave_limits(sub));
        let old = std::mem::replace(&mut self.part(topic, sub).span, span);
        self.leave_span(topic, old);
        subs.iter().for_each(|&sub| self.want(sub));
    }

    /// What the topic has spent stays with the span, and reaches shard 0 from there.
    pub(crate) fn leave_span(&mut self, topic: u32, span: Option<SpanId>) {
        let Some(id) = span else { return };
        if self.spans[id].at_once.remove(&topic) {
            self.spans.stir(id);
        }
        if self.spans[id].parts.remove(&topic).is_some() {
            self.parts_changed(id);
        }
    }

    /// Without partitions the last rate stays, here and on shard 0: debt is worked off by it.
    fn parts_changed(&mut self, id: SpanId) {
        let span = &self.spans[id];
        let name = span.name.clone().expect("the engine has no parts");
        let limits = span.parts.values().copied().reduce(Limits::strictest);
        self.tell_of_limit(0, LimitNews::Parts(name, limits.map(Box::new)));
        if let Some(limits) = limits {
            self.limit_span(id, limits);
        }
        self.spans.stir(id);
    }

    pub(crate) fn hear_of_parts(&mut self, from: u32, name: Arc<Whole>, limits: Option<Limits>) {
        let id = self.spans.named(Some(name));
        let shards = &mut self.spans[id].shards;
        match limits {
            Some(limits) => shards.insert(from, limits),
            None => shards.remove(&from),
        };
        if let Some(limits) = shards.values().copied().reduce(Limits::strictest) {
            self.coordinate(id, limits);
        }
        self.spans.stir(id);
    }

    pub(crate) fn hear_of_level(&mut self, name: Arc<Whole>, unit: Unit, tokens: i64) {
        let now_ns = self.now.mono_ns;
        let id = self.spans.named(Some(name));
        let Span { scope, leases, .. } = &mut self.spans[id];
        match leases {
            Some(leases) => leases.coordinators[unit as usize].lower_to(now_ns, tokens),
            None => scope.bucket_mut(unit).lower_to(now_ns, tokens),
        }
        self.spans.stir(id);
    }
}

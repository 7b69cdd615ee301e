//! Limits that may span shards: the engine's, and those of `whole.rs` (rules D51 and D52).
//!
//! With one shard such a limit is a bucket like any other. With several, shard 0 keeps the time and
//! all lease tokens from it, by messages between passes; the bound is that of
//! [`pelton_flow::Coordinator`]. Shard 0 knows of a rate before it is asked for tokens of it: it tells
//! the others the engine's, and is told those of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use pelton_flow::{Ask, Coordinator, DispatchRate, Lease, Lessee, Limits, Scope, Unit};

use crate::alarms::Alarm;
use crate::change::{Answer, Change, ENGINE};
use crate::whole::Whole;
use crate::{Broker, Effect, RequestId};

/// Of a limit that spans shards, what one lease is for (`limitLeaseMillis`).
const LEASE_MS: u32 = 20;

/// Key of the engine's rate in the metadata.
pub(crate) const DISPATCH_RATE_KEY: &str = "dispatch-rate";

/// What shards tell each other about limits, in order. Where no [`Whole`] is named it is the engine's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LimitNews {
    /// From shard 0: this holds for the engine from now on.
    Rate(DispatchRate),
    /// To shard 0: what the partitions of the sender have set; none if it has none any more.
    Parts(Arc<Whole>, Option<Box<Limits>>),
    /// To shard 0: a partition that went by a bucket of its own had no more tokens than these.
    Level(Arc<Whole>, Unit, i64),
    /// To shard 0: tokens are wanted, or not any more.
    Ask(Option<Arc<Whole>>, Unit, Ask),
    /// From shard 0, the answer.
    Lease(Option<Arc<Whole>>, Unit, Lease),
    /// From any shard to all others: its term of the sum of unacked messages (rule D106).
    Unacked(i64),
}

/// Index of a [`Span`] on its shard; reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SpanId(u32);

impl SpanId {
    pub(crate) const ENGINE: Self = Self(0);
}

/// The limits that may span shards, as far as this one has to do with them.
#[derive(Debug)]
pub(crate) struct Spans {
    all: Vec<Span>,
    by_name: BTreeMap<Arc<Whole>, SpanId>,
    free: Vec<SpanId>,
    /// To be looked at behind the passes: a turn pays for none of the others.
    stirred: Vec<SpanId>,
    pub(crate) engine_rate: DispatchRate,
}

/// One of them.
#[derive(Debug, Default)]
pub(crate) struct Span {
    /// None: the engine's.
    pub(crate) name: Option<Arc<Whole>>,
    /// What dispatchers of this shard take their tokens from.
    pub(crate) scope: Scope,
    /// Once it was on, if there are several shards.
    pub(crate) leases: Option<Box<Leases>>,
    /// What each partition here has set, by index of its topic.
    pub(crate) parts: BTreeMap<u32, Limits>,
    /// On shard 0: the strictest of those, by shard.
    pub(crate) shards: BTreeMap<u32, Limits>,
    /// Non-persistent topics under it. Their entries cannot wait for a lease, so one is kept in hand.
    pub(crate) at_once: BTreeSet<u32>,
    is_stirred: bool,
    /// Its alarm, monotonic nanoseconds.
    armed_ns: Option<u64>,
}

/// By unit.
#[derive(Debug)]
pub(crate) struct Leases {
    lessees: [Lessee; 2],
    /// Used on shard 0.
    pub(crate) coordinators: [Coordinator; 2],
    /// Since when a question has no answer, monotonic nanoseconds.
    asked: [Option<u64>; 2],
}

impl Default for Spans {
    fn default() -> Self {
        Self {
            all: vec![Span::default()],
            by_name: BTreeMap::new(),
            free: Vec::new(),
            stirred: Vec::new(),
            engine_rate: DispatchRate::default(),
        }
    }
}

impl Index<SpanId> for Spans {
    type Output = Span;

    fn index(&self, id: SpanId) -> &Span {
        &self.all[id.0 as usize]
    }
}

impl IndexMut<SpanId> for Spans {
    fn index_mut(&mut self, id: SpanId) -> &mut Span {
        &mut self.all[id.0 as usize]
    }
}

impl Spans {
    /// The span of a name, new if there is none; without a name the engine's.
    pub(crate) fn named(&mut self, name: Option<Arc<Whole>>) -> SpanId {
        let Some(name) = name else {
            return SpanId::ENGINE;
        };
        if let Some(&id) = self.by_name.get(&name) {
            return id;
        }
        let id = self.free.pop().unwrap_or_else(|| {
            self.all.push(Span::default());
            SpanId(self.all.len() as u32 - 1)
        });
        self[id].name = Some(Arc::clone(&name));
        self.by_name.insert(name, id);
        id
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Span> {
        self.all.iter()
    }

    fn forget(&mut self, id: SpanId) {
        if let Some(name) = std::mem::take(&mut self[id]).name {
            self.by_name.remove(&name);
            self.free.push(id);
        }
    }

    #[cfg(test)]
    pub(crate) fn wholes(&self) -> usize {
        self.by_name.len()
    }

    /// Something has happened to it.
    pub(crate) fn stir(&mut self, id: SpanId) {
        if !std::mem::replace(&mut self[id].is_stirred, true) {
            self.stirred.push(id);
        }
    }

    #[inline]
    pub(crate) fn any_stirred(&self) -> bool {
        !self.stirred.is_empty()
    }

    pub(crate) fn ring(&mut self, id: SpanId) {
        self[id].armed_ns = None;
        self.stir(id);
    }

    /// The scopes of some, all different.
    #[inline]
    pub(crate) fn scopes<const N: usize>(&mut self, ids: [SpanId; N]) -> [&mut Scope; N] {
        let spans = self.all.get_disjoint_mut(ids.map(|id| id.0 as usize));
        spans.expect("in use").map(|span| &mut span.scope)
    }
}

impl Span {
    pub(crate) fn leases(&mut self, shards: u32) -> &mut Leases {
        self.leases.get_or_insert_with(|| {
            Box::new(Leases {
                lessees: Default::default(),
                coordinators: Unit::ALL.map(|_| Coordinator::new(shards as usize, LEASE_MS)),
                asked: [None; 2],
            })
        })
    }

    /// Since when shard 0 has not answered for this unit, monotonic nanoseconds.
    pub(crate) fn asked_ns(&self, unit: Unit) -> Option<u64> {
        self.leases.as_ref()?.asked[unit as usize]
    }

    /// When leases are to be granted or go back though nothing happens, monotonic nanoseconds.
    fn next_due_ns(&self) -> Option<u64> {
        let leases = self.leases.as_ref()?;
        let returns = Unit::ALL
            .into_iter()
            .filter(|&unit| self.scope.bucket(unit).is_on() && self.at_once.is_empty())
            .map(|unit| leases.lessees[unit as usize].next_deadline_ns());
        let grants = leases
            .coordinators
            .iter()
            .map(Coordinator::next_deadline_ns);
        returns
            .chain(grants)
            .min()
            .filter(|&at_ns| at_ns != u64::MAX)
    }
}

impl Broker {
    /// Changes the engine's limit; asked of shard 0.
    pub(crate) fn set_dispatch_rate(&mut self, id: RequestId, rate: DispatchRate) -> Answer {
        let change = Change::DispatchRate(rate);
        if !self.options.durable {
            return self.make(id, change);
        }
        let value = serde_json::to_vec(&rate).expect("numbers are always JSON");
        let writes = vec![(DISPATCH_RATE_KEY.to_owned(), Some(value))];
        self.write_meta(id, ENGINE.to_owned(), writes, change);
        Ok(None)
    }

    /// It holds from now on, on every shard.
    pub(crate) fn use_dispatch_rate(&mut self, rate: DispatchRate) {
        self.limit_engine(rate);
        for to in 1..self.options.shards {
            self.tell_of_limit(to, LimitNews::Rate(rate));
        }
    }

    /// The same on this shard alone. The rate is not relative to anything.
    pub(crate) fn limit_engine(&mut self, rate: DispatchRate) {
        let limits = rate.limits((0, 0));
        self.spans.engine_rate = rate;
        if limits == Limits::default() && !self.spans[SpanId::ENGINE].scope.is_on() {
            return;
        }
        self.coordinate(SpanId::ENGINE, limits);
        self.limit_span(SpanId::ENGINE, limits);
        for topic in self.names.values().copied().collect::<Vec<_>>() {
            self.apply_limits(topic);
        }
    }

    /// What leases are granted by from now on, if there are any.
    pub(crate) fn coordinate(&mut self, id: SpanId, limits: Limits) {
        if self.options.shards > 1 {
            let [messages, bytes] = &mut self.spans[id].leases(self.options.shards).coordinators;
            messages.set(self.now.mono_ns, limits.messages);
            bytes.set(self.now.mono_ns, limits.bytes);
        }
    }

    /// What dispatchers of this shard go by from now on.
    pub(crate) fn limit_span(&mut self, id: SpanId, mut limits: Limits) {
        if self.options.shards > 1 {
            self.spans[id].leases(self.options.shards);
            self.spans.stir(id);
            limits = limits.leased();
        }
        self.spans[id].scope.set(self.now.mono_ns, limits);
        self.heed(self.spans[id].scope.wake());
    }

    /// Another shard, or this one, has something to say about a limit.
    pub(crate) fn hear_of_limit(&mut self, from: u32, news: LimitNews) {
        let now_ns = self.now.mono_ns;
        let shards = self.options.shards;
        match news {
            LimitNews::Unacked(unacked) => self.hear_of_unacked(from, unacked),
            LimitNews::Rate(rate) => self.limit_engine(rate),
            LimitNews::Parts(name, limits) => self.hear_of_parts(from, name, limits.map(|it| *it)),
            LimitNews::Level(name, unit, tokens) => self.hear_of_level(name, unit, tokens),
            LimitNews::Ask(name, unit, ask) => {
                let id = self.spans.named(name);
                let leases = self.spans[id].leases(shards);
                leases.coordinators[unit as usize].on_ask(now_ns, from, ask);
                self.spans.stir(id);
            }
            LimitNews::Lease(name, unit, lease) => {
                let id = self.spans.named(name);
                let Span { scope, leases, .. } = &mut self.spans[id];
                if let Some(leases) = leases {
                    leases.asked[unit as usize] = None;
                    leases.lessees[unit as usize].on_lease(scope.bucket_mut(unit), lease);
                }
                self.spans.stir(id);
                self.heed(self.spans[id].scope.wake());
            }
        }
    }

    /// Once a turn, behind the passes: asks for leases, and grants them.
    #[inline]
    pub(crate) fn renew_leases(&mut self) {
        if self.spans.any_stirred() {
            self.renew_stirred();
        }
    }

    #[cold]
    fn renew_stirred(&mut self) {
        while let Some(id) = self.spans.stirred.pop() {
            self.spans[id].is_stirred = false;
            for unit in Unit::ALL {
                self.renew(id, unit);
            }
            // What shard 0 has told itself stirs it once more.
            if !self.spans[id].is_stirred {
                self.rest(id);
            }
        }
    }

    fn renew(&mut self, id: SpanId, unit: Unit) {
        let now_ns = self.now.mono_ns;
        let span = &mut self.spans[id];
        let Some(leases) = &mut span.leases else {
            return;
        };
        let claimants = span.scope.claimants().max(span.at_once.len() as u32);
        let lessee = &mut leases.lessees[unit as usize];
        if let Some(ask) = lessee.poll(now_ns, span.scope.bucket_mut(unit), claimants) {
            leases.asked[unit as usize] = Some(now_ns);
            let name = span.name.clone();
            self.tell_of_limit(0, LimitNews::Ask(name, unit, ask));
        }
        while let Some(leases) = &mut self.spans[id].leases
            && let Some((to, lease)) = leases.coordinators[unit as usize].poll(now_ns)
        {
            let name = self.spans[id].name.clone();
            self.tell_of_limit(to, LimitNews::Lease(name, unit, lease));
        }
    }

    /// Sets its alarm, or forgets it if it is over.
    fn rest(&mut self, id: SpanId) {
        let span = &mut self.spans[id];
        let lease_ns = span.next_due_ns();
        let over_ns = span.over_ns().filter(|_| lease_ns.is_none());
        let is_over = over_ns.is_some_and(|at_ns| at_ns <= self.now.mono_ns);
        let due_ns = lease_ns.or(over_ns).filter(|_| !is_over);
        let armed_ns = std::mem::replace(&mut span.armed_ns, due_ns);
        self.move_alarm(Alarm::Span(id), armed_ns, due_ns);
        if is_over {
            self.spans.forget(id);
        }
    }

    pub(crate) fn tell_of_limit(&mut self, to: u32, news: LimitNews) {
        if to == self.options.shard {
            self.hear_of_limit(to, news);
        } else {
            self.effects.push_back(Effect::Limit { to, news });
        }
    }
}

//! Rate limits that may span shards: the engine's, and those shared by the partitions of a topic.
//!
//! With one shard such a limit is an ordinary token bucket. With several, shard 0 owns the bucket
//! and every shard is allotted tokens from it; [`pelton_flow::Coordinator`] states the bound. Shard 0
//! always knows a rate before it is asked for tokens: it announces the engine's, and is sent those
//! of partitions.
//!
//! Each partition stores the rate as its own. While they differ, the strictest applies, which is
//! independent of the order of restarts and migrations.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_flow::{Coordinator, Limits, Refund, Requester, Scope, ScopeKind, Unit, Wake};
use pelton_ordered::{OrderedMap, OrderedSet};
use slab::Slab;

use crate::api::{Effect, LimitKey, LimitMessage, Options, TopicId};
use crate::context::Ctx;
use crate::ids::LimitId;
use crate::scheduler::{Deadline, Timer, WorkList};

/// The period that one allotment covers.
const ALLOTMENT_MS: u32 = 20;
/// A limit without partitions is kept this long after its bucket refills, since debt may be in
/// transit.
const LINGER_NS: u64 = 1_000_000_000;

/// The shared limits that involve this shard. [`LimitId::ENGINE`] always exists.
#[derive(Debug)]
pub(super) struct SharedRates {
    shard: u32,
    shards: u32,
    all: Slab<SharedRate>,
    by_name: OrderedMap<Arc<LimitKey>, LimitId>,
    /// Limits whose allotments are renewed at the end of the turn. The others cost nothing.
    dirty: WorkList<LimitId>,
    /// Subscriptions to wake because a rate changed or an allotment arrived.
    wakes: VecDeque<Wake>,
}

#[derive(Debug, Default)]
struct SharedRate {
    /// `None` for the engine's limit.
    name: Option<Arc<LimitKey>>,
    /// The buckets that this shard's subscriptions draw from.
    scope: Scope,
    allotments: Option<Box<Allotments>>,
    /// The rate of each partition on this shard.
    partitions: OrderedMap<TopicId, Limits>,
    /// On shard 0, the strictest rate of each shard.
    shards: OrderedMap<u32, Limits>,
    /// Their entries cannot wait for an allotment, so one is kept in reserve.
    non_persistent: OrderedSet<TopicId>,
    is_dirty: bool,
    deadline: Deadline,
}

/// The allotment state for each [`Unit`].
#[derive(Debug)]
struct Allotments {
    requesters: [Requester; 2],
    /// Used only on shard 0.
    coordinators: [Coordinator; 2],
    /// When the outstanding request was sent.
    requested_ns: [Option<u64>; 2],
}

impl SharedRate {
    fn allotments(&mut self, shards: u32) -> &mut Allotments {
        self.allotments.get_or_insert_with(|| {
            Box::new(Allotments {
                requesters: Default::default(),
                coordinators: Unit::ALL.map(|_| Coordinator::new(shards as usize, ALLOTMENT_MS)),
                requested_ns: [None; 2],
            })
        })
    }

    fn requested_ns(&self, unit: Unit) -> Option<u64> {
        self.allotments.as_ref()?.requested_ns[unit as usize]
    }

    /// Returns when an allotment is next granted or returned.
    fn next_due_ns(&self) -> Option<u64> {
        let allotments = self.allotments.as_ref()?;
        let returns = Unit::ALL
            .into_iter()
            .filter(|&unit| self.scope.bucket(unit).is_on() && self.non_persistent.is_empty())
            .map(|unit| allotments.requesters[unit as usize].next_deadline_ns());
        let grants = allotments
            .coordinators
            .iter()
            .map(Coordinator::next_deadline_ns);
        returns
            .chain(grants)
            .min()
            .filter(|&at_ns| at_ns != u64::MAX)
    }

    /// Returns when an unused limit becomes indistinguishable from a new one.
    fn removable_at_ns(&self) -> Option<u64> {
        let is_used = self.name.is_none() || !self.partitions.is_empty() || !self.shards.is_empty();
        if is_used
            || Unit::ALL
                .iter()
                .any(|&unit| self.requested_ns(unit).is_some())
        {
            return None;
        }
        let [messages_ns, bytes_ns] = Unit::ALL.map(|unit| match &self.allotments {
            Some(allotments) => allotments.coordinators[unit as usize].full_at_ns(),
            None => self.scope.bucket(unit).full_at_ns(),
        });
        messages_ns.max(bytes_ns).checked_add(LINGER_NS)
    }
}

impl SharedRates {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            shard: options.shard,
            shards: options.shards,
            all: Slab::from_iter([(LimitId::ENGINE.0, SharedRate::default())]),
            by_name: OrderedMap::new(),
            dirty: WorkList::default(),
            wakes: VecDeque::new(),
        }
    }

    /// Returns the limit with this name, creating it if necessary. `None` names the engine's.
    pub(super) fn named(&mut self, name: Option<Arc<LimitKey>>) -> LimitId {
        let Some(name) = name else {
            return LimitId::ENGINE;
        };
        *self.by_name.entry(name).or_insert_with_key(|name| {
            LimitId(self.all.insert(SharedRate {
                name: Some(Arc::clone(name)),
                ..SharedRate::default()
            }))
        })
    }

    pub(super) fn scope(&self, id: LimitId) -> &Scope {
        &self.all[id.0].scope
    }

    #[inline]
    pub(super) fn scope_mut(&mut self, id: LimitId) -> &mut Scope {
        &mut self.all[id.0].scope
    }

    #[inline]
    pub(super) fn scopes_mut<const N: usize>(&mut self, ids: [LimitId; N]) -> [&mut Scope; N] {
        let limits = self.all.get_disjoint_mut(ids.map(|id| id.0));
        limits
            .expect("distinct live ids")
            .map(|limit| &mut limit.scope)
    }

    /// Returns every limit's kind and buckets, and whether it is allotted.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ScopeKind, &Scope, bool)> {
        self.all.iter().map(|(_, limit)| {
            let kind = limit
                .name
                .as_deref()
                .map_or(ScopeKind::Broker, LimitKey::kind);
            (kind, &limit.scope, limit.allotments.is_some())
        })
    }

    pub(super) fn requested_ns(&self, id: LimitId, unit: Unit) -> Option<u64> {
        self.all[id.0].requested_ns(unit)
    }

    pub(super) fn pop_wake(&mut self) -> Option<Wake> {
        self.wakes.pop_front()
    }

    #[inline]
    pub(super) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    fn mark_dirty(&mut self, id: LimitId) {
        self.dirty.push(id, &mut self.all[id.0].is_dirty);
    }

    /// Notes that tokens were spent or asked for, which may require a new allotment.
    #[inline]
    pub(super) fn touch(&mut self, ids: [Option<LimitId>; 3]) {
        if self.shards > 1 {
            for id in ids.into_iter().flatten() {
                if self.scope(id).is_on() {
                    self.mark_dirty(id);
                }
            }
        }
    }

    pub(super) fn on_timer(&mut self, id: LimitId, cx: &mut Ctx) {
        if let Some(limit) = self.all.get_mut(id.0) {
            (cx.scheduler.timers).cancel(Timer::SharedRate(id), &mut limit.deadline);
            self.mark_dirty(id);
        }
    }

    pub(super) fn add_non_persistent(&mut self, ids: [Option<LimitId>; 3], topic: TopicId) {
        for id in ids.into_iter().flatten() {
            self.all[id.0].non_persistent.insert(topic);
        }
        self.touch(ids);
    }

    pub(super) fn has_non_persistent(&self, id: LimitId) -> bool {
        !self.all[id.0].non_persistent.is_empty()
    }

    pub(super) fn set_engine_limits(&mut self, limits: Limits, cx: &Ctx) {
        self.coordinate(LimitId::ENGINE, limits, cx);
        self.set_local(LimitId::ENGINE, limits, cx);
    }

    /// Sets the rate at which allotments are granted.
    fn coordinate(&mut self, id: LimitId, limits: Limits, cx: &Ctx) {
        if self.shards > 1 {
            let [messages, bytes] = &mut self.all[id.0].allotments(self.shards).coordinators;
            messages.set(cx.now.mono_ns, limits.messages);
            bytes.set(cx.now.mono_ns, limits.bytes);
        }
    }

    /// Sets the rate for this shard's subscriptions.
    fn set_local(&mut self, id: LimitId, mut limits: Limits, cx: &Ctx) {
        if self.shards > 1 {
            self.all[id.0].allotments(self.shards);
            self.mark_dirty(id);
            limits = limits.allotted();
        }
        self.all[id.0].scope.set(cx.now.mono_ns, limits);
        self.wakes.extend(self.all[id.0].scope.wake());
    }

    pub(super) fn set_partition(
        &mut self,
        id: LimitId,
        topic: TopicId,
        limits: Limits,
        cx: &mut Ctx,
    ) {
        if self.all[id.0].partitions.insert(topic, limits) != Some(limits) {
            self.on_partitions_changed(id, cx);
        }
    }

    /// Removes a topic from a limit. The tokens it spent stay charged to the limit.
    pub(super) fn leave(&mut self, id: Option<LimitId>, topic: TopicId, cx: &mut Ctx) {
        let Some(id) = id else { return };
        if self.all[id.0].non_persistent.remove(&topic) {
            self.mark_dirty(id);
        }
        if self.all[id.0].partitions.remove(&topic).is_some() {
            self.on_partitions_changed(id, cx);
        }
    }

    /// Without partitions the last rate remains, here and on shard 0, so that debt is still repaid.
    fn on_partitions_changed(&mut self, id: LimitId, cx: &mut Ctx) {
        let limit = &self.all[id.0];
        let name = limit.name.clone().expect("the engine has no partitions");
        let limits = limit.partitions.values().copied().reduce(Limits::strictest);
        self.send(0, LimitMessage::Parts(name, limits.map(Box::new)), cx);
        if let Some(limits) = limits {
            self.set_local(id, limits, cx);
        }
        self.mark_dirty(id);
    }

    /// Returns tokens to the bucket of a limit, and keeps that ready for further refunds.
    pub(super) fn refund(&mut self, id: LimitId, refunds: &[Refund], cx: &mut Ctx) {
        let (limit, now_ns) = (&mut self.all[id.0], cx.now.mono_ns);
        if self.shards == 1 {
            limit.scope.allow_refunds(now_ns);
            refunds
                .iter()
                .for_each(|&it| limit.scope.refund(now_ns, it));
        } else if limit.scope.is_on() {
            for &refund in refunds {
                let name = self.all[id.0].name.clone();
                self.send(0, LimitMessage::Refund(name, refund), cx);
            }
        }
    }

    pub(super) fn send(&mut self, to: u32, message: LimitMessage, cx: &mut Ctx) {
        if to == self.shard {
            self.receive(to, message, cx);
        } else {
            cx.effects.push_back(Effect::Limit { to, message });
        }
    }

    /// Handles a message of the allotment protocol.
    pub(super) fn receive(&mut self, from: u32, message: LimitMessage, cx: &Ctx) {
        let id = self.named(match &message {
            LimitMessage::Parts(name, _) | LimitMessage::Level(name, ..) => Some(Arc::clone(name)),
            LimitMessage::AllotmentRequest(name, ..)
            | LimitMessage::Allotment(name, ..)
            | LimitMessage::Refund(name, _) => name.clone(),
            LimitMessage::Rate(_) | LimitMessage::Unacked(_) => return,
        });
        let (limit, now_ns) = (&mut self.all[id.0], cx.now.mono_ns);
        match message {
            LimitMessage::Parts(_, limits) => {
                match limits {
                    Some(limits) => limit.shards.insert(from, *limits),
                    None => limit.shards.remove(&from),
                };
                if let Some(limits) = limit.shards.values().copied().reduce(Limits::strictest) {
                    self.coordinate(id, limits, cx);
                }
            }
            LimitMessage::Level(_, unit, tokens) => match &mut limit.allotments {
                Some(allotments) => allotments.coordinators[unit as usize].lower_to(now_ns, tokens),
                None => limit.scope.bucket_mut(unit).lower_to(now_ns, tokens),
            },
            LimitMessage::AllotmentRequest(_, unit, ask) => {
                limit.allotments(self.shards).coordinators[unit as usize]
                    .on_request(now_ns, from, ask);
            }
            LimitMessage::Refund(_, Refund { tokens, charged_ns }) => {
                let coordinators = &mut limit.allotments(self.shards).coordinators;
                for (coordinator, tokens) in coordinators.iter_mut().zip(tokens) {
                    coordinator.refund(now_ns, tokens, charged_ns);
                }
            }
            LimitMessage::Allotment(_, unit, allotment) => {
                if let Some(allotments) = &mut limit.allotments {
                    allotments.requested_ns[unit as usize] = None;
                    allotments.requesters[unit as usize]
                        .on_allotment(limit.scope.bucket_mut(unit), allotment);
                }
                self.wakes.extend(limit.scope.wake());
            }
            LimitMessage::Rate(_) | LimitMessage::Unacked(_) => {}
        }
        self.mark_dirty(id);
    }

    /// Requests and grants the allotments of every dirty limit.
    pub(super) fn renew_dirty(&mut self, cx: &mut Ctx) {
        while let Some(id) = self.dirty.pop() {
            self.all[id.0].is_dirty = false;
            for unit in Unit::ALL {
                self.renew(id, unit, cx);
            }
            // A message from shard 0 to itself makes the limit dirty again.
            if !self.all[id.0].is_dirty {
                self.arm_or_remove(id, cx);
            }
        }
    }

    fn renew(&mut self, id: LimitId, unit: Unit, cx: &mut Ctx) {
        let now_ns = cx.now.mono_ns;
        let limit = &mut self.all[id.0];
        let Some(allotments) = &mut limit.allotments else {
            return;
        };
        let contenders = limit
            .scope
            .contenders()
            .max(limit.non_persistent.len() as u32);
        let requester = &mut allotments.requesters[unit as usize];
        if let Some(ask) = requester.poll(now_ns, limit.scope.bucket_mut(unit), contenders) {
            allotments.requested_ns[unit as usize] = Some(now_ns);
            let name = limit.name.clone();
            self.send(0, LimitMessage::AllotmentRequest(name, unit, ask), cx);
        }
        while let Some(allotments) = &mut self.all[id.0].allotments
            && let Some((to, allotment)) = allotments.coordinators[unit as usize].poll(now_ns)
        {
            let name = self.all[id.0].name.clone();
            self.send(to, LimitMessage::Allotment(name, unit, allotment), cx);
        }
    }

    fn arm_or_remove(&mut self, id: LimitId, cx: &mut Ctx) {
        let limit = &mut self.all[id.0];
        let allotment_ns = limit.next_due_ns();
        let remove_ns = limit.removable_at_ns().filter(|_| allotment_ns.is_none());
        let remove = remove_ns.is_some_and(|at_ns| at_ns <= cx.now.mono_ns);
        let due_ns = allotment_ns
            .or(remove_ns)
            .filter(|_| !remove)
            .unwrap_or(u64::MAX);
        cx.scheduler
            .timers
            .set(Timer::SharedRate(id), &mut limit.deadline, due_ns);
        if remove && let Some(name) = self.all.remove(id.0).name {
            self.by_name.remove(&name);
        }
    }
}

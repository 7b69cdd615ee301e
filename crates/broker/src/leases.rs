//! The engine's own limit, which may span shards (rules D51 and D52).
//!
//! With one shard it is a bucket like any other. With several, shard 0 keeps the time and the others
//! lease tokens from it, by messages between passes; the bound is that of [`pelton_flow::Coordinator`].
//! Shard 0 also says which rate holds, so that nobody asks it for tokens of a limit it does not know.

use pelton_flow::{Ask, Coordinator, DispatchRate, Lease, Lessee, Limits, Rate, Scope, Unit};

use crate::change::{Answer, Change, ENGINE};
use crate::{Broker, Effect, RequestId};

/// Of a limit that spans shards, what one lease is for (`limitLeaseMillis`).
const LEASE_MS: u32 = 20;

/// Key of the engine's rate in the metadata.
pub(crate) const DISPATCH_RATE_KEY: &str = "dispatch-rate";

/// What shards tell each other about the engine's limit, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitNews {
    /// From shard 0: this holds from now on.
    Rate(DispatchRate),
    /// To shard 0: tokens are wanted, or not any more.
    Ask(Unit, Ask),
    /// From shard 0, the answer.
    Lease(Unit, Lease),
    /// From any shard to all others: messages that its consumers hold (rule D106).
    Unacked(u64),
}

/// The engine's limit on one shard.
#[derive(Debug, Default)]
pub(crate) struct EngineLimits {
    pub(crate) scope: Scope,
    pub(crate) rate: DispatchRate,
    /// Once there was a limit that spans shards.
    leases: Option<Box<Leases>>,
}

/// By unit.
#[derive(Debug)]
struct Leases {
    lessees: [Lessee; 2],
    /// Used on shard 0.
    coordinators: [Coordinator; 2],
    /// Since when a question has no answer, monotonic nanoseconds.
    asked: [Option<u64>; 2],
}

impl Leases {
    fn new(shards: u32) -> Box<Self> {
        let coordinator = || Coordinator::new(shards as usize, LEASE_MS);
        Box::new(Self {
            lessees: Default::default(),
            coordinators: [coordinator(), coordinator()],
            asked: [None; 2],
        })
    }
}

impl EngineLimits {
    /// When leases are to be granted or go back though nothing happens, monotonic nanoseconds.
    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        let leases = self.leases.as_ref()?;
        let returns = Unit::ALL
            .into_iter()
            .filter(|&unit| self.scope.bucket(unit).is_on())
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

    /// Since when shard 0 has not answered for this unit, monotonic nanoseconds.
    pub(crate) fn asked_ns(&self, unit: Unit) -> Option<u64> {
        self.leases.as_ref()?.asked[unit as usize]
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
            let news = LimitNews::Rate(rate);
            self.effects.push_back(Effect::Limit { to, news });
        }
    }

    /// The same on this shard alone. The rate is not relative to anything.
    pub(crate) fn limit_engine(&mut self, rate: DispatchRate) {
        let now_ns = self.now.mono_ns;
        let mut limits = rate.limits((0, 0));
        let shards = self.options.shards;
        if shards > 1 && (self.engine.leases.is_some() || limits != Limits::default()) {
            let leases = &mut self.engine.leases;
            let leases = leases.get_or_insert_with(|| Leases::new(shards));
            leases.coordinators[Unit::Messages as usize].set(now_ns, limits.messages);
            leases.coordinators[Unit::Bytes as usize].set(now_ns, limits.bytes);
            limits = Limits {
                messages: limits.messages.map(Rate::leased),
                bytes: limits.bytes.map(Rate::leased),
            };
        }
        self.engine.scope.set(now_ns, limits);
        self.engine.rate = rate;
        if self.engine.scope.is_on() {
            for topic in self.names.values().copied().collect::<Vec<_>>() {
                self.apply_limits(topic);
            }
        }
        self.heed(self.engine.scope.wake());
    }

    /// Another shard, or this one, has something to say about the engine's limit.
    pub(crate) fn hear_of_limit(&mut self, from: u32, news: LimitNews) {
        let now_ns = self.now.mono_ns;
        let shards = self.options.shards;
        let EngineLimits { scope, leases, .. } = &mut self.engine;
        let new = || Leases::new(shards);
        match news {
            LimitNews::Unacked(unacked) => self.hear_of_unacked(from, unacked),
            LimitNews::Rate(rate) => self.limit_engine(rate),
            LimitNews::Ask(unit, ask) => {
                let leases = leases.get_or_insert_with(new);
                leases.coordinators[unit as usize].on_ask(now_ns, from, ask);
            }
            LimitNews::Lease(unit, lease) => {
                let leases = leases.get_or_insert_with(new);
                leases.asked[unit as usize] = None;
                leases.lessees[unit as usize].on_lease(scope.bucket_mut(unit), lease);
                let wake = scope.wake();
                self.heed(wake);
            }
        }
    }

    /// Once a turn, behind the passes: asks for leases, and grants them.
    #[inline]
    pub(crate) fn renew_leases(&mut self) {
        if self.engine.leases.is_some() {
            self.renew_leases_of_all();
        }
    }

    #[cold]
    fn renew_leases_of_all(&mut self) {
        let now_ns = self.now.mono_ns;
        for unit in Unit::ALL {
            let EngineLimits { scope, leases, .. } = &mut self.engine;
            let Some(leases) = leases else { return };
            let claimants = scope.claimants();
            let lessee = &mut leases.lessees[unit as usize];
            if let Some(ask) = lessee.poll(now_ns, scope.bucket_mut(unit), claimants) {
                leases.asked[unit as usize] = Some(now_ns);
                self.tell_of_limit(0, LimitNews::Ask(unit, ask));
            }
            while let Some(leases) = &mut self.engine.leases
                && let Some((to, lease)) = leases.coordinators[unit as usize].poll(now_ns)
            {
                self.tell_of_limit(to, LimitNews::Lease(unit, lease));
            }
        }
    }

    fn tell_of_limit(&mut self, to: u32, news: LimitNews) {
        if to == self.options.shard {
            self.hear_of_limit(to, news);
        } else {
            self.effects.push_back(Effect::Limit { to, news });
        }
    }
}

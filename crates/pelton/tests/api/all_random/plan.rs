//! The topics and subscriptions that a seed draws.

use std::time::Duration;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton::SubscriptionKind::{self, Exclusive, Failover, KeyShared, Shared};
use pelton::{DeadLetter, Policy, Simulation};

pub(super) const TOPICS: usize = 5;

pub(super) fn index(world: &Simulation, len: usize) -> usize {
    world.below(len as u64) as usize
}

pub(super) fn pick<T: Copy>(world: &Simulation, all: &[T]) -> T {
    all[index(world, all.len())]
}

pub(super) fn one_in(world: &Simulation, n: u64) -> bool {
    world.below(n) == 0
}

#[derive(Debug)]
pub(super) struct TopicPlan {
    pub(super) name: String,
    pub(super) durability: Durability,
    pub(super) quota_bytes: Option<i64>,
    pub(super) max_deliveries: Option<u32>,
    pub(super) is_compacted: bool,
    pub(super) subs: Vec<SubPlan>,
}

#[derive(Debug)]
pub(super) struct SubPlan {
    pub(super) name: String,
    pub(super) kind: SubscriptionKind,
    pub(super) is_pool: bool,
    pub(super) window: u32,
    pub(super) keep_newest: Option<u64>,
    pub(super) ack_timeout: Option<Duration>,
    pub(super) has_backoff: bool,
    /// The topic to which its workers pass their jobs, in atomic writes.
    pub(super) destination: Option<usize>,
}

pub(super) fn draw(world: &Simulation) -> Vec<TopicPlan> {
    // Topics compete for memory only with memory topics, and atomic writes need synced ones. So each
    // seed prefers one durability.
    let usual = pick(world, &[Memory, Synced]);
    let durabilities = [(); TOPICS].map(|()| pick(world, &[usual, usual, Memory, Written, Synced]));
    let topic = |at: usize| TopicPlan {
        name: format!("t{at}"),
        durability: durabilities[at],
        quota_bytes: pick(world, &[None, None, Some(2_000), Some(20_000)]),
        max_deliveries: pick(world, &[None, Some(3)]),
        is_compacted: one_in(world, 4),
        subs: (0..pick(world, &[0, 1, 1, 1, 2]))
            .map(|sub| draw_sub(world, sub, at, &durabilities))
            .collect(),
    };
    (0..TOPICS).map(topic).collect()
}

fn draw_sub(world: &Simulation, sub: usize, topic: usize, all: &[Durability]) -> SubPlan {
    let kind = pick(world, &[Shared, Shared, KeyShared, Failover, Exclusive]);
    let keep_newest = one_in(world, 3).then(|| pick(world, &[1, 10, 1 << 30]));
    let synced = Vec::from_iter((0..TOPICS).filter(|&it| all[it] == Synced));
    let may_write = all[topic] == Synced && matches!(kind, Shared | KeyShared);
    SubPlan {
        name: format!("s{sub}"),
        kind,
        is_pool: matches!(kind, Shared | KeyShared) && one_in(world, 2),
        window: pick(world, &[1, 4, 100]),
        keep_newest,
        ack_timeout: pick(world, &[None, Some(500), Some(2_000)]).map(Duration::from_millis),
        has_backoff: one_in(world, 2),
        destination: (may_write && !one_in(world, 3)).then(|| pick(world, &synced)),
    }
}

impl TopicPlan {
    pub(super) fn has_lossless(&self) -> bool {
        self.subs.iter().any(|it| it.keep_newest.is_none())
    }

    pub(super) fn policy(&self) -> Policy {
        let mut policy = Policy::default();
        policy.backlog_quota.limit_size = self.quota_bytes.unwrap_or(-1);
        policy.dead_letter = self.max_deliveries.map(|max_deliveries| DeadLetter {
            max_deliveries,
            ..DeadLetter::default()
        });
        policy
    }
}

//! Pools, with a history that is exact at each receive. The workers are tasks, which are polled
//! only when they are woken. So a lost wake-up shows as a worker that sleeps beside a job.

mod kills;

use std::time::Duration;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::common::check_seeds;
use crate::rig::check::{Backlog, Checker, Precedence, Reports, Retries, Timers, Turns};
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Rate, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Fate, Form, Settle, Step};
use crate::rig::{campaign, regressions};

const TIMEOUT: Duration = Duration::from_secs(2);

/// With `leased`, the topic has that durability, and the run keeps returning to a state in which the pool has a
/// read lease.
fn draw(
    world: &Simulation,
    checkers: &mut Vec<Box<dyn Checker>>,
    leased: Option<Durability>,
) -> Plan {
    let has_leases = leased.is_some();
    let durability = leased.unwrap_or_else(|| world.pick(&[Memory, Written, Synced, Synced]));
    let has_crashes = durability != Memory && world.one_in(2);
    let (has_moves, has_neighbour) = (world.one_in(2), world.one_in(3));
    let jobs = TopicPlan {
        partitions: 1 + world.index(3),
        attempts: world
            .pick(&[None, Some((3, 0))])
            .or(has_crashes.then_some((1_000, 0))),
        is_retained: true,
        ..TopicPlan::new(durability)
    };
    let kind = if has_leases {
        Shared
    } else {
        world.pick(&[Shared, KeyShared])
    };
    let pool = SubPlan {
        windows: vec![world.pick(&[1, 3, 20, 1_000])],
        timeouts: vec![world.pick(&[None, Some(TIMEOUT), Some(TIMEOUT)])],
        backoff: world.pick(&[None, Some((ms(200), ms(200)))]),
        rates: vec![
            None,
            Some(Rate {
                per_second: 200,
                burst: 4,
            }),
        ],
        settles: &[
            (3, Settle::Nack),
            (1, Settle::NackLater),
            (1, Settle::Release),
            (1, Settle::Postpone),
            (1, Settle::Extend),
            (1, Settle::Reject),
            (2, Settle::Write),
            (7, Settle::Ack),
        ],
        fallback: Some(1),
        ..SubPlan::new(0, Style::Pool, kind, 4)
    };
    // Some workers take chores if there is no job.
    let chores = SubPlan {
        held_max: 0,
        windows: vec![1_000],
        ..SubPlan::new(1, Style::Pool, Shared, 0)
    };
    checkers.extend([
        Box::new(Backlog) as Box<dyn Checker>,
        Box::new(Timers),
        Box::new(Reports),
    ]);
    if !has_neighbour && !has_crashes {
        checkers.push(Box::new(Precedence::default()));
        checkers.push(Box::new(Retries::default()));
    }
    let crash = if durability == Synced && world.one_in(2) {
        Ending::PowerCut
    } else {
        Ending::Kill
    };
    Plan {
        topics: vec![jobs, TopicPlan::new(Memory)],
        subs: vec![pool, chores],
        steps: vec![
            (22, Step::Send(1)),
            (1, Step::Send(15)),
            (39, Step::Wait),
            (8, Step::Poll),
            (14, Step::GiveUp),
            (4, Step::Leave),
            (2, Step::Replace),
            (4, Step::Receive),
            (2, Step::ReceiveAll),
            (46, Step::Settle),
            (4, Step::Cancel),
            (4, Step::SetPaused),
            (2, Step::SetRate),
            (1, Step::Seek),
            (1, Step::Reopen),
            (3 * usize::from(has_neighbour), Step::ToggleNeighbour),
            (6 * usize::from(has_moves), Step::Move),
            (2, Step::Flush),
            (11, Step::Rest),
            (1, Step::Quiet),
            (3, Step::Run(TIMEOUT)),
            (14, Step::Turn),
            (6 * usize::from(has_leases), Step::ReachLease),
            (12, Step::Run(ms(4))),
        ],
        steps_max: if has_crashes { 250 } else { 1_200 },
        endings: vec![crash; if has_crashes { 4 } else { 0 }],
        // A topic with deadlines gives a pool no lease.
        forms: match has_leases {
            true => &[(6, Form::Plain), (1, Form::Keyless), (1, Form::Batch)],
            false => &[
                (5, Form::Plain),
                (1, Form::Keyless),
                (1, Form::Batch),
                (1, Form::Deadline),
            ],
        },
        // The larger ones fill blocks.
        sizes: vec![8, 8, 3_000],
        keys: 6,
        tick: ms(400),
        slack: ms(if has_moves { 300 } else { 60 }),
        is_exact: true,
        ..Plan::default()
    }
}

#[test]
fn every_receive_follows_the_model_and_no_worker_sleeps_beside_a_job() {
    let required = [
        "keyed pool",
        "ack timeout",
        "rate limit",
        "deadline",
        "conflict",
        "move",
    ];
    campaign(|world, checkers| draw(world, checkers, None), 3, &required);
}

#[test]
fn every_receive_follows_the_model_while_leases_come_and_go() {
    campaign(
        |world, checkers| draw(world, checkers, Some(Memory)),
        1,
        &["out: pool's lease"],
    );
}

#[test]
fn every_receive_follows_the_model_under_leases_with_a_watermark() {
    campaign(
        |world, checkers| {
            draw(
                world,
                checkers,
                Some(world.pick(&[Synced, Synced, Written])),
            )
        },
        2,
        &["out: pool's lease with a watermark"],
    );
}

/// One `Workers` serves both topics.
fn draw_priorities(world: &Simulation, checkers: &mut Vec<Box<dyn Checker>>) -> Plan {
    let topic = || TopicPlan {
        partitions: world.index(3),
        attempts: Some((3, 0)),
        is_retained: true,
        ..TopicPlan::new(world.pick(&[Memory, Written, Synced]))
    };
    let (kind, members) = (world.pick(&[Shared, Shared, KeyShared]), 1 + world.index(3));
    let sub = |topic| SubPlan {
        windows: vec![1_000],
        timeouts: vec![Some(TIMEOUT)],
        backoff: Some((ms(200), ms(200))),
        ..SubPlan::new(topic, Style::Workers, kind, members)
    };
    checkers.extend([
        Box::new(Precedence::default()) as Box<dyn Checker>,
        Box::new(Timers),
        Box::new(Retries::default()),
        Box::new(Reports),
    ]);
    let mut plan = Plan {
        topics: vec![topic(), topic()],
        subs: vec![sub(0), sub(1)],
        steps: vec![
            (20, Step::Send(1)),
            (4, Step::Send(15)),
            (20, Step::Receive),
            (2, Step::Cancel),
            (2, Step::SetPaused),
            (1, Step::Seek),
            (1, Step::Reopen),
            (2, Step::Move),
            (4, Step::Rest),
            (10, Step::Run(ms(1_000))),
            (10, Step::Turn),
        ],
        fates: &[
            (20, Fate::Sound),
            (2, Fate::Fails),
            (1, Fate::Hangs),
            (1, Fate::Postpones),
        ],
        is_exact: true,
        ..Plan::default()
    };
    plan.share_workers(0, 1);
    plan
}

#[test]
fn workers_serve_a_later_topic_only_while_the_first_has_no_job() {
    campaign(draw_priorities, 1, &["priorities", "ack timeout", "move"]);
}

/// A keyed pool whose keys have limits, backlogs and delayed jobs.
fn draw_fair(world: &Simulation, checkers: &mut Vec<Box<dyn Checker>>) -> Plan {
    let mut plan = draw(world, checkers, None);
    let pool = &mut plan.subs[0];
    (pool.kind, pool.key_concurrency) = (KeyShared, world.pick(&[1, 1, 2, 3]));
    pool.key_rate = world.one_in(2).then_some(Rate {
        per_second: 2,
        burst: 1 + world.index(3) as u32,
    });
    plan.forms = &[
        (8, Form::Plain),
        (2, Form::Keyless),
        (1, Form::Batch),
        (2, Form::Delayed),
    ];
    plan.keys = 4;
    plan.steps.extend([(3, Step::Send(15)), (6, Step::Cancel)]);
    if !plan.has(Step::ToggleNeighbour) {
        checkers.push(Box::new(Turns::default()));
    }
    plan
}

#[test]
fn keys_take_turns_within_their_limits() {
    campaign(
        draw_fair,
        2,
        &[
            "key concurrency",
            "key rate",
            "delay",
            "move",
            "partition",
            "read from disk",
        ],
    );
}

/// A keyed pool whose keys are paused, limited and retried while it runs.
fn draw_steered(world: &Simulation, checkers: &mut Vec<Box<dyn Checker>>) -> Plan {
    // The checkers of turns know only the limits of the pool.
    let mut plan = draw_fair(world, &mut Vec::new());
    checkers.extend([
        Box::new(Backlog) as Box<dyn Checker>,
        Box::new(Timers),
        Box::new(Reports),
    ]);
    plan.steps.extend([
        (1, Step::PauseBriefly),
        (8, Step::PauseKey),
        (8, Step::LimitKey),
        (8, Step::RetryNow),
        (3, Step::List),
    ]);
    plan.steps_max = plan.steps_max.min(500);
    plan
}

#[test]
fn keys_obey_their_overrides_and_retries_on_demand() {
    campaign(
        draw_steered,
        1,
        &["key pause", "key's own rate", "move", "partition"],
    );
}

/// There are 50 jobs for each kill, and `PELTON_POOL_KILLS` sets the kills of a seed.
#[test]
fn keyed_jobs_keep_their_order_through_failures_timeouts_and_kills() {
    check_seeds(|seed| {
        let kills = std::env::var("PELTON_POOL_KILLS").map_or(4, |it| it.parse().unwrap());
        kills::run(seed, kills);
    });
}

#[test]
fn regression_seeds_pass() {
    regressions(draw_steered, &[109_987_328_971]);
}

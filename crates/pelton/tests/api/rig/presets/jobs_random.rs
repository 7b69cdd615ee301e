//! Job queues and feeds on partitions that move.

use std::time::Duration;

use pelton::Durability;
use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::common::LONG;
use crate::rig::campaign;
use crate::rig::check::{Backlog, Checker, Feed, Killer};
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan, id_window};
use crate::rig::step::{Ending, Form, Settle, Step};

const PARTITIONS: usize = 3;

/// Far longer than all steps between two ticks. Every timeout and delay ends in the middle of one,
/// so the history knows which of them have passed.
const TICK: Duration = Duration::from_secs(60);

fn topic(durability: Durability, attempts: (u32, u32)) -> TopicPlan {
    TopicPlan {
        partitions: PARTITIONS,
        attempts: Some(attempts),
        id_window: id_window(Some(TICK.as_millis() as u64 * 5 / 2), Some(3)),
        ..TopicPlan::new(durability)
    }
}

fn draw(world: &Simulation, checkers: &mut Vec<Box<dyn Checker>>) -> Plan {
    let durability = world.pick(&[Synced, Synced, Written, Memory]);
    let workers = SubPlan {
        timeouts: vec![world.pick(&[None, Some(TICK / 2), Some(TICK * 3 / 2)])],
        settles: &[
            (3, Settle::Nack),
            (1, Settle::Drop),
            (3, Settle::NackLater),
            (1, Settle::Release),
            (1, Settle::Postpone),
            (1, Settle::Reject),
            (2, Settle::Extend),
            (3, Settle::AckPart),
            (2, Settle::Ack),
        ],
        ..SubPlan::new(0, Style::Consumers, world.pick(&[Shared, KeyShared]), 2)
    };
    let feed = SubPlan {
        keep_newest: Some(world.pick(&[1, 3, 8])),
        ..SubPlan::reader(0)
    };
    checkers.push(Box::new(Backlog));
    let forms = &[
        (8, Form::Plain),
        (8, Form::Batch),
        (7, Form::Id),
        (1, Form::Delayed),
    ];
    let forms: &[_] = if world.one_in(2) {
        checkers.push(Box::new(Feed::new(1, PARTITIONS)));
        &forms[..3]
    } else {
        forms
    };
    // From the third crash on, a job may be running alone and lose an attempt.
    let crash = world.pick(&[
        Ending::Kill,
        if durability == Synced {
            Ending::PowerCut
        } else {
            Ending::Kill
        },
    ]);
    let mut endings = vec![crash, crash, Ending::Shutdown, Ending::Shutdown];
    endings.rotate_left(world.index(4));
    endings.retain(|_| durability != Memory);
    Plan {
        topics: vec![topic(
            durability,
            (world.pick(&[0, 2, 4]), world.pick(&[0, 1, 3])),
        )],
        subs: vec![workers, feed],
        steps: vec![
            (24, Step::Send(1)),
            (90, Step::Receive),
            (40, Step::Settle),
            (6, Step::Replace),
            (2, Step::RedeliverUnacked),
            (3, Step::Cancel),
            (8, Step::Move),
            (3, Step::Sleep(TICK)),
            (3, Step::Quiet),
            (1, Step::CatchUp),
            (20, Step::Turn),
            (20, Step::Run(ms(2))),
        ],
        steps_max: 2_500 / (endings.len() + 1),
        // The restart interrupts a move and a send.
        last_steps: vec![
            Step::Quiet,
            Step::Move,
            Step::SendUnawaited,
            Step::Run(ms(3)),
        ],
        endings,
        forms,
        keys: 12,
        tick: TICK,
        is_exact: true,
        ..Plan::default()
    }
}

/// One job kills the process whenever it runs, and all partitions search for it while they move.
fn draw_killer(world: &Simulation, checkers: &mut Vec<Box<dyn Checker>>, style: Style) -> Plan {
    let (attempts, crashes) = world.pick(&[((1, 0), 4), ((2, 0), 4), ((0, 1), 4), ((0, 2), 5)]);
    checkers.push(Box::new(Killer { crashes }));
    let workers = SubPlan {
        timeouts: vec![world.pick(&[None, Some(LONG)])],
        held_max: 1,
        ..SubPlan::new(0, style, world.pick(&[Shared, KeyShared]), 3)
    };
    Plan {
        topics: vec![topic(world.pick(&[Synced, Written]), attempts)],
        subs: vec![workers],
        steps: vec![
            (1, Step::Move),
            (20, Step::Receive),
            (10, Step::Settle),
            (15, Step::Turn),
            (15, Step::Run(ms(2))),
        ],
        steps_max: 600,
        backlog: 60,
        killer: Some(world.index(60)),
        forms: &[(2, Form::Plain), (1, Form::Batch)],
        keys: 20,
        is_exact: true,
        ..Plan::default()
    }
}

#[test]
fn attempts_timeouts_ids_and_drops_follow_the_model() {
    campaign(
        draw,
        1,
        &[
            "ack timeout",
            "duplicate",
            "last attempt",
            "lossy drop",
            "move",
        ],
    );
}

#[test]
fn only_the_job_that_kills_the_process_becomes_a_dead_letter() {
    campaign(
        |world, checkers| draw_killer(world, checkers, Style::Consumers),
        1,
        &[],
    );
}

#[test]
fn a_pool_finds_the_job_that_kills_the_process_after_as_many_crashes() {
    campaign(
        |world, checkers| draw_killer(world, checkers, Style::Pool),
        1,
        &[],
    );
}

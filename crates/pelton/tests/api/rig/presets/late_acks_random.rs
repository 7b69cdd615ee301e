//! Jobs whose acks wait for their follow-ups, while the process dies and their topics move.
//!
//! The follow-ups are acked only in the final drain. So nothing but the jobs has their topic
//! synced, and the acks of one shard could be durable long before the follow-ups of the other.

use pelton::Durability::{Synced, Written};
use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Form, Step};

fn draw(world: &Simulation) -> Plan {
    let jobs = TopicPlan {
        partitions: world.pick(&[0, 2]),
        attempts: Some((1_000, 0)),
        ..TopicPlan::new(world.pick(&[Synced, Synced, Written]))
    };
    let output = TopicPlan {
        producers: 0,
        ..TopicPlan::new(world.pick(&[Written, Written, Written, Synced]))
    };
    let workers = SubPlan {
        backoff: Some((ms(50), ms(1_000))),
        destinations: vec![1],
        ..SubPlan::new(0, Style::Workers, world.pick(&[Shared, KeyShared]), 3)
    };
    let endings = [
        Ending::Shutdown,
        Ending::Kill,
        Ending::PowerCut,
        Ending::PowerCut,
    ];
    Plan {
        is_mapped: world.one_in(2),
        topics: vec![jobs, output],
        subs: vec![workers, SubPlan::new(1, Style::Consumers, Shared, 1)],
        steps: vec![
            (40, Step::Send(2)),
            (40, Step::Receive),
            (20, Step::ReceiveAll),
            (2, Step::Move),
            (2, Step::Reopen),
            (5, Step::Stall),
            (40, Step::Run(ms(5))),
            (5, Step::Run(ms(300))),
            (20, Step::Turn),
        ],
        endings: (0..6).map(|_| world.pick(&endings)).collect(),
        forms: &[(4, Form::Plain), (1, Form::Batch)],
        ..Plan::default()
    }
}

#[test]
fn no_crash_loses_the_follow_up_of_a_job_that_is_acked() {
    campaign(
        |world, _| draw(world),
        2,
        &[
            "ack: after a follow-up",
            "in: mapped tail",
            "keyed pool",
            "move",
        ],
    );
}

//! A pipeline on three shards, with full and moving destinations, nacks, postponements, reopened
//! stages, disk faults, shutdowns and crashes.
//!
//! ```text
//! orders --handler--> parts --Stage--> copies --handler--> done
//!            '------> audit
//! ```

use pelton::Durability::Synced;
use pelton::SubscriptionKind::Exclusive;
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Limit, Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Form, Step};

fn draw(world: &Simulation) -> Plan {
    let orders = TopicPlan {
        is_numbered: true,
        ..TopicPlan::new(Synced)
    };
    let destination = |_| TopicPlan {
        producers: 0,
        limits: vec![Limit::None, Limit::None, Limit::Refuse(100)],
        ..TopicPlan::new(Synced)
    };
    let stage = |topic, style, destinations| SubPlan {
        windows: vec![1, 8, 1_000],
        destinations,
        ..SubPlan::new(topic, style, Exclusive, 1)
    };
    let endings = [Ending::Interrupt, Ending::Kill, Ending::PowerCut];
    Plan {
        shards: 3,
        topics: [orders]
            .into_iter()
            .chain((0..4).map(destination))
            .collect(),
        subs: vec![
            stage(0, Style::ExactHandler, vec![1, 4]),
            stage(1, Style::Stage, vec![2]),
            stage(2, Style::ExactHandler, vec![3]),
            SubPlan::reader(3),
            SubPlan::reader(4),
        ],
        steps: vec![
            (40, Step::Send(1)),
            (30, Step::Receive),
            (30, Step::ReceiveAll),
            (20, Step::Move),
            (15, Step::Limit),
            (8, Step::Reopen),
            (usize::from(world.one_in(3)), Step::BreakDisk),
            (5, Step::Stall),
            (40, Step::Run(ms(3))),
            (30, Step::Turn),
        ],
        steps_max: 220,
        endings: (0..5).map(|_| world.pick(&endings)).collect(),
        forms: &[(1, Form::Plain), (2, Form::Batch)],
        slack: ms(100),
        ..Plan::default()
    }
}

#[test]
fn every_output_is_stored_once_and_in_order() {
    campaign(
        |world, _| draw(world),
        1,
        &["stage", "exactly-once handler", "move"],
    );
}

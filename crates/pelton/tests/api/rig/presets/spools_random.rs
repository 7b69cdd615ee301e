//! Senders that write their own entries to spools, beside moves, deletions, quotas, ids, pools and partitions.
//!
//! Each round ends right after such writes, and old frames stay in the spools while their topics go elsewhere.

use pelton::Durability::{Synced, Written};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Limit, Plan, Style, SubPlan, TopicPlan, id_window};
use crate::rig::step::{Ending, Form, Step};

fn draw(world: &Simulation) -> Plan {
    let endings = [
        Ending::Shutdown,
        Ending::Kill,
        Ending::Kill,
        Ending::PowerCut,
    ];
    let mut plan = Plan {
        memory_bytes: 4 << 20,
        tracking_bytes: 256 << 10,
        first_steps: vec![Step::Store(40)],
        steps: vec![
            (20, Step::Store(2)),
            (10, Step::Store(20)),
            (5, Step::Send(3)),
            (1, Step::ReopenProducers),
            (10, Step::Receive),
            (20, Step::ReceiveAll),
            (5, Step::Wait),
            (20, Step::Settle),
            (1, Step::Seek),
            (world.pick(&[0, 3]), Step::Move),
            (world.index(2), Step::RecreateTopic),
            (world.index(2), Step::FillDisk),
            (usize::from(world.one_in(6)), Step::BreakDisk),
            (1, Step::Drain),
            (3, Step::Sample),
            (1, Step::Stall),
            (10, Step::Turn),
            (15, Step::Run(ms(2))),
            (2, Step::Run(ms(300))),
        ],
        steps_max: 80,
        last_steps: vec![Step::Store(10)],
        endings: (0..2).map(|_| world.pick(&endings)).collect(),
        forms: world.pick(&[
            &[(1, Form::Plain)][..],
            &[(20, Form::Id), (20, Form::Plain), (1, Form::Deadline)],
            &[(20, Form::Plain), (2, Form::Batch), (1, Form::Resent)],
        ]),
        sizes: vec![8, 100, world.pick(&[100, 3_000])],
        keys: world.pick(&[50, 5_000]),
        ..Plan::default()
    };
    for topic in 0..1 + world.index(2) {
        let partitions = world.pick(&[0, 0, 2]);
        let limits = [Limit::None, Limit::Hold(200_000), Limit::Refuse(200_000)];
        plan.topics.push(TopicPlan {
            partitions,
            producers: 2,
            limits: vec![world.pick(&limits)],
            is_numbered: partitions == 0 && world.one_in(3),
            id_window: id_window(world.pick(&[Some(800), None]), Some(100)),
            ..TopicPlan::new(world.pick(&[Written, Synced]))
        });
        plan.subs.push(match world.index(4) {
            0 => SubPlan::reader(topic),
            1 => SubPlan::new(topic, Style::Consumers, Exclusive, 1),
            _ => SubPlan::new(topic, Style::Pool, world.pick(&[Shared, KeyShared]), 2),
        });
    }
    plan
}

#[test]
fn entries_that_their_senders_write_keep_every_promise() {
    campaign(
        |world, _| draw(world),
        2,
        &[
            "in: spool",
            "duplicate",
            "move",
            "partition",
            "sequence ids",
        ],
    );
}

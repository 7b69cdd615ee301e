//! Streams that stay on the shared tail of any durability, with ids that their producers append themselves.

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::{Exclusive, Shared};
use pelton::simulation::Simulation;

use crate::rig::check::Checker;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan, id_window};
use crate::rig::step::{Ending, Form, Step};
use crate::rig::{campaign, regressions};

fn draw(world: &Simulation, _: &mut Vec<Box<dyn Checker>>) -> Plan {
    let topic = TopicPlan {
        producers: 2,
        id_window: id_window(
            world.pick(&[Some(30), Some(800), None]),
            world.pick(&[Some(5), Some(100), None]),
        ),
        ..TopicPlan::new(world.pick(&[Memory, Written, Synced, Synced]))
    };
    let mut subs = vec![SubPlan {
        windows: vec![100, 1_000],
        ..SubPlan::new(0, Style::Consumers, Exclusive, 1)
    }];
    subs.extend(
        world
            .one_in(2)
            .then(|| SubPlan::new(0, Style::Pool, Shared, 2)),
    );
    let endings = [Ending::Shutdown, Ending::Kill, Ending::PowerCut];
    Plan {
        memory_bytes: 4 << 20,
        tracking_bytes: 256 << 10,
        is_mapped: world.one_in(3),
        topics: vec![topic],
        subs,
        steps: vec![
            (20, Step::Send(1)),
            (20, Step::Send(40)),
            (1, Step::Flood),
            (2, Step::ReopenProducers),
            (20, Step::Receive),
            (20, Step::ReceiveAll),
            (30, Step::Settle),
            (2, Step::Move),
            (6, Step::Sample),
            (1, Step::Stall),
            (1, Step::FillDisk),
            (20, Step::Turn),
            (40, Step::Run(ms(2))),
            (1, Step::Run(ms(1_500))),
        ],
        steps_max: 150,
        last_steps: vec![Step::Send(40), Step::Turn],
        endings: (0..2).map(|_| world.pick(&endings)).collect(),
        forms: world.pick(&[
            &[(1, Form::Id)][..],
            &[(20, Form::Id), (20, Form::Plain), (1, Form::Deadline)],
            &[(10, Form::Plain), (1, Form::Batch)],
        ]),
        // An id is a key, so this decides how many sends are duplicates.
        keys: world.pick(&[50, 5_000]),
        ..Plan::default()
    }
}

#[test]
fn streams_keep_every_promise_on_the_shared_tail() {
    campaign(
        draw,
        3,
        &[
            "in: shared tail",
            "in: tail with a watermark",
            "out: lease with a watermark",
            "duplicate",
            "move",
        ],
    );
}

#[test]
fn regression_seeds_pass() {
    regressions(draw, &[329_961_987_355]);
}

//! The messages of a batch meet different fates, so that some become a dead letter while the others are retried.

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::check::{Checker, Rejects};
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Form, Settle, Step};

fn draw(world: &Simulation, checkers: &mut Vec<Box<dyn Checker>>) -> Plan {
    let (style, kind, members) = world.pick(&[
        (Style::Consumers, Exclusive, 1),
        (Style::Consumers, Shared, 2),
        (Style::Consumers, KeyShared, 2),
        (Style::Pool, Shared, 2),
        (Style::Pool, KeyShared, 2),
    ]);
    let sub = SubPlan {
        backoff: Some((ms(1), ms(1))),
        by_message: true,
        settles: &[(2, Settle::Ack), (1, Settle::Nack), (1, Settle::Reject)],
        ..SubPlan::new(0, style, kind, members)
    };
    checkers.push(Box::new(Rejects::default()));
    Plan {
        topics: vec![TopicPlan::new(world.pick(&[Memory, Written, Synced]))],
        subs: vec![sub],
        steps: vec![
            (10, Step::Send(1)),
            (30, Step::Receive),
            (30, Step::Settle),
            (5, Step::Turn),
            (20, Step::Run(ms(3))),
        ],
        steps_max: 400,
        forms: &[(1, Form::Plain), (4, Form::Batch)],
        ..Plan::default()
    }
}

#[test]
fn a_rejected_message_leaves_its_batch_for_one_dead_letter() {
    campaign(draw, 3, &["partial reject"]);
}

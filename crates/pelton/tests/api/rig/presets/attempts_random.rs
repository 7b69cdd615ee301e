//! All kinds of events meet in the windows of two consumers. The drain then releases each job until
//! it is a dead letter, which shows how many deliveries the engine had counted.

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Form, Settle, Step};

fn draw(world: &Simulation) -> Plan {
    let kind = world.pick(&[Shared, Shared, KeyShared, Exclusive]);
    let topic = TopicPlan {
        attempts: Some((6, 0)),
        ..TopicPlan::new(world.pick(&[Memory, Synced]))
    };
    let sub = SubPlan {
        windows: vec![2, 5, 100],
        // Longer than all the other steps of a run together.
        timeouts: vec![None, Some(ms(60_000))],
        backoff: Some((ms(1), ms(1))),
        settles: &[
            (1, Settle::Nack),
            (1, Settle::Release),
            (1, Settle::Postpone),
            (1, Settle::Ack),
        ],
        finish: Settle::Release,
        ..SubPlan::new(
            0,
            Style::Consumers,
            kind,
            if kind == Exclusive { 1 } else { 2 },
        )
    };
    Plan {
        shards: 1,
        topics: vec![topic],
        subs: vec![sub],
        steps: vec![
            (15, Step::Send(1)),
            (30, Step::Receive),
            (20, Step::Settle),
            (5, Step::Cancel),
            (5, Step::Replace),
            (3, Step::RedeliverUnacked),
            (2, Step::Sleep(ms(61_000))),
            (20, Step::Sleep(ms(2))),
        ],
        steps_max: 500,
        forms: &[(2, Form::Plain), (1, Form::Batch)],
        keys: 4,
        slack: ms(60),
        is_exact: true,
        ..Plan::default()
    }
}

#[test]
fn attempts_are_counted_as_the_model_does() {
    campaign(|world, _| draw(world), 5, &["ack timeout", "last attempt"]);
}

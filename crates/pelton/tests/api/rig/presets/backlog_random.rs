//! A keyed pool with many keys works through a backlog that has left memory.

use pelton::Durability::{Synced, Written};
use pelton::SubscriptionKind::KeyShared;
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Form, Settle, Step};

fn draw(world: &Simulation) -> Plan {
    let pool = SubPlan {
        windows: vec![world.pick(&[100, 1_000])],
        backoff: Some((ms(1), ms(1))),
        key_concurrency: world.pick(&[1, 1, 2]),
        settles: &[(4, Settle::Ack), (1, Settle::Nack), (1, Settle::Reject)],
        ..SubPlan::new(0, Style::Pool, KeyShared, 2)
    };
    let endings = [Ending::Shutdown, Ending::Kill, Ending::PowerCut];
    Plan {
        topics: vec![TopicPlan::new(world.pick(&[Written, Synced]))],
        subs: vec![pool],
        steps: vec![
            (4, Step::Send(10)),
            (10, Step::Receive),
            (3, Step::ReceiveAll),
            (60, Step::Settle),
            (2, Step::Cancel),
            (1, Step::Replace),
            (1, Step::Move),
            (3, Step::Sample),
            (10, Step::Turn),
            (15, Step::Run(ms(2))),
        ],
        last_steps: vec![Step::Run(ms(50))],
        // A restart leaves nothing in memory.
        endings: (0..2).map(|_| world.pick(&endings)).collect(),
        backlog: 600,
        forms: &[(10, Form::Plain), (1, Form::Keyless), (1, Form::Batch)],
        sizes: vec![100, 3_000],
        keys: world.pick(&[100, 400]),
        ..Plan::default()
    }
}

#[test]
fn keys_keep_their_order_while_a_sweep_reads_their_backlog() {
    campaign(|world, _| draw(world), 2, &["keyed sweep"]);
}

//! Several tenants on an engine that keeps being killed. Their jobs run for long, so that many are suspects. The
//! program sets its settings again, floods the log, and lowers the limit on the size of entries.

use pelton::Durability::{Synced, Written};
use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Settle, Step};

const TENANTS: usize = 3;

fn draw(world: &Simulation) -> Plan {
    let topic = |_| TopicPlan {
        attempts: Some((1_000, 0)),
        ..TopicPlan::new(world.pick(&[Written, Synced]))
    };
    let pool = |topic| SubPlan {
        windows: vec![world.pick(&[20, 1_000])],
        settles: &[(1, Settle::Ack), (1, Settle::Reject)],
        ..SubPlan::new(topic, Style::Pool, world.pick(&[Shared, KeyShared]), 4)
    };
    Plan {
        lowered_entry_bytes: Some(4_000),
        topics: (0..TENANTS).map(topic).collect(),
        subs: (0..TENANTS).map(pool).collect(),
        steps: vec![
            (40, Step::Send(1)),
            (1, Step::SendBesideFlood),
            (60, Step::Wait),
            (16, Step::Settle),
            (4, Step::SetAgain),
            (2, Step::Move),
            (20, Step::Rest),
            (4, Step::Quiet),
            (10, Step::Turn),
            (20, Step::Run(ms(4))),
        ],
        steps_max: 120,
        endings: vec![Ending::Kill; 5],
        sizes: vec![8, 8, 20_000],
        keys: 20,
        is_exact: true,
        ..Plan::default()
    }
}

#[test]
fn the_trouble_of_one_tenant_holds_up_no_other() {
    let required = [
        "letter above a lowered limit",
        "suspects beside a free worker",
    ];
    campaign(|world, _| draw(world), 2, &required);
}

/// With large segments, the entries that wait need several commits, so room in the log comes back in parts.
fn draw_flood(world: &Simulation) -> Plan {
    Plan {
        shards: 1,
        segment_bytes: 16 << 20,
        is_prepared: true,
        steps_max: 40,
        first_steps: vec![Step::Send(10), Step::SendBesideFlood],
        endings: Vec::new(),
        ..draw(world)
    }
}

#[test]
fn a_large_message_gets_its_turn_beside_a_flood() {
    campaign(|world, _| draw_flood(world), 1, &[]);
}

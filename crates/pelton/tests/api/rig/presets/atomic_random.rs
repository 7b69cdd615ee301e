//! Atomic writes among everything that can take their inputs away or hold them up. Each restart
//! reads what is stored.

use std::time::Duration;

use pelton::Durability::Synced;
use pelton::SubscriptionKind::{KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Limit, Plan, Style, SubPlan, TopicPlan, id_window};
use crate::rig::step::{Ending, Form, Settle, Step};

const DISTURBANCES: &[Step] = &[
    Step::Replace,
    Step::RedeliverUnacked,
    Step::AckCumulatively,
    Step::Cancel,
    Step::Seek,
    Step::Seek,
    Step::Resubscribe,
    Step::CloseWriter,
    Step::Move,
    Step::Fence,
    Step::Limit,
    Step::Limit,
    Step::Limit,
    Step::MakeRoom,
    Step::MakeRoom,
    Step::MakeRoom,
];

fn draw(world: &Simulation) -> Plan {
    let topic = |producers, limits| TopicPlan {
        producers,
        limits,
        id_window: id_window(Some(u64::MAX), None),
        delay_max_ms: 1_000,
        is_retained: true,
        ..TopicPlan::new(Synced)
    };
    let destination = || topic(0, vec![Limit::None, Limit::Hold(1), Limit::Hold(1)]);
    let source = topic(
        1,
        vec![
            Limit::None,
            Limit::None,
            Limit::Evict(100),
            Limit::Ttl { seconds: 1 },
        ],
    );
    let workers = SubPlan {
        windows: vec![16],
        timeouts: vec![None, None, Some(ms(1 << world.index(6)))],
        settles: &[
            (1, Settle::Nack),
            (1, Settle::AckPart),
            (1, Settle::Ack),
            (1, Settle::Write),
        ],
        held_max: 3,
        destinations: vec![1, 2],
        ..SubPlan::new(0, Style::Consumers, world.pick(&[Shared, KeyShared]), 3)
    };
    let backlog = |topic| SubPlan::new(topic, Style::Consumers, Shared, 0);
    let last_steps: [&[Step]; 4] = [
        &[],
        &[],
        &[Step::FinishWrites],
        &[
            Step::MakeRoom,
            Step::Write,
            Step::BreakDisk,
            Step::FinishWrites,
        ],
    ];
    let endings = [
        Ending::Interrupt,
        Ending::Kill,
        Ending::PowerCut,
        Ending::PowerCut,
    ];
    Plan {
        topics: vec![source, destination(), destination()],
        subs: vec![workers, backlog(1), backlog(2)],
        first_steps: vec![Step::Gather],
        steps: vec![
            (60, Step::Send(3)),
            (100, Step::ReceiveAll),
            (80, Step::Write),
            (20, Step::Settle),
            (25, Step::DuringWrite(DISTURBANCES)),
            (1, Step::ExhaustDisk),
            (60, Step::Run(Duration::from_micros(100))),
            (60, Step::Run(ms(3))),
        ],
        last_steps: world.pick(&last_steps).to_vec(),
        endings: (0..5).map(|_| world.pick(&endings)).collect(),
        forms: &[(1, Form::Plain), (2, Form::Batch)],
        slack: ms(100),
        reads_backlogs: true,
        ..Plan::default()
    }
}

#[test]
fn writes_follow_the_model() {
    campaign(
        |world, _| draw(world),
        1,
        &["in: atomic write", "conflict", "duplicate"],
    );
}

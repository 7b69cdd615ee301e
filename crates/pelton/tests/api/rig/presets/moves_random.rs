//! Moves between three shards, mixed with rate limits, seeks, closes, deletes, dead letters,
//! forwarding, disk faults, shutdowns and crashes.

use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{Exclusive, Shared};
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Rate, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Fate, Step};

fn draw(world: &Simulation) -> Plan {
    let endings = [
        Ending::Shutdown,
        Ending::Shutdown,
        Ending::Kill,
        Ending::PowerCut,
    ];
    let mut plan = Plan {
        shards: 3,
        engine_rate: world.pick(&[0, 20_000]),
        steps: vec![
            (60, Step::Send(3)),
            (100, Step::ReceiveAll),
            (80, Step::Settle),
            (60, Step::Move),
            (15, Step::ReopenProducers),
            (15, Step::Replace),
            (10, Step::Flush),
            (10, Step::Seek),
            (40, Step::Request),
            (10, Step::Stall),
            (usize::from(world.one_in(3)), Step::BreakDisk),
            (1, Step::Drain),
            (50, Step::Run(Duration::from_micros(1_500))),
            (60, Step::Turn),
        ],
        steps_max: 600,
        endings: (0..2).map(|_| world.pick(&endings)).collect(),
        fates: &[(15, Fate::Sound), (1, Fate::Fails)],
        slack: ms(100),
        ..Plan::default()
    };
    for durability in [Synced, Synced, Memory] {
        let (source, sink) = (plan.topics.len(), plan.topics.len() + 1);
        plan.topics.extend([
            TopicPlan {
                attempts: Some((0, 0)),
                ..TopicPlan::new(durability)
            },
            TopicPlan {
                producers: 0,
                ..TopicPlan::new(durability)
            },
        ]);
        plan.subs.extend([
            SubPlan {
                windows: vec![8],
                rates: vec![Some(Rate {
                    per_second: 2_000,
                    burst: 10,
                })],
                ..SubPlan::new(source, Style::Consumers, Exclusive, 1)
            },
            SubPlan::reader(source),
            SubPlan {
                destinations: vec![sink],
                ..SubPlan::new(source, Style::Handler, Shared, 1)
            },
            SubPlan::reader(sink),
        ]);
    }
    plan
}

#[test]
fn random_migrations_preserve_delivery_guarantees() {
    campaign(
        |world, _| draw(world),
        1,
        &["move", "in: letter", "rate limit"],
    );
}

//! Bursts to a `Written` topic, whose shard lets a write wait for the end of a burst.

use pelton::Durability::Written;
use pelton::SubscriptionKind::Shared;
use pelton::simulation::Simulation;

use crate::rig::campaign;
use crate::rig::dice::{Dice, ms};
use crate::rig::plan::{Plan, Style, SubPlan, TopicPlan};
use crate::rig::step::{Ending, Step};

fn draw(world: &Simulation) -> Plan {
    let topic = TopicPlan {
        producers: 2,
        ..TopicPlan::new(Written)
    };
    let pool = SubPlan::new(0, Style::Pool, Shared, 2);
    let endings = [Ending::Shutdown, Ending::Kill, Ending::PowerCut];
    Plan {
        topics: vec![topic],
        subs: vec![world.pick(&[&SubPlan::reader(0), &pool]).clone()],
        steps: vec![
            (20, Step::Send(1)),
            (20, Step::Send(40)),
            (1, Step::ReopenProducers),
            (20, Step::ReceiveAll),
            (20, Step::Settle),
            (1, Step::Move),
            (5, Step::Sample),
            (1, Step::Stall),
            (30, Step::Turn),
            (20, Step::Run(ms(1) / 10)),
            (10, Step::Run(ms(2))),
        ],
        steps_max: 150,
        last_steps: vec![Step::Send(40), Step::Turn],
        endings: (0..2).map(|_| world.pick(&endings)).collect(),
        ..Plan::default()
    }
}

#[test]
fn entries_that_wait_for_the_end_of_a_burst_keep_every_promise() {
    campaign(|world, _| draw(world), 2, &["burst"]);
}

//! All features at once, with small limits, crashes and clock steps. Each topic and subscription
//! draws its features independently, so that they meet in combinations that nobody has thought of.

use pelton::Durability::{self, Memory, Synced, Written};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::simulation::Simulation;

use crate::rig::dice::{Dice, ms};
use crate::rig::marks::Marks;
use crate::rig::plan::{Limit, Plan, Rate, Style, SubPlan, TopicPlan, id_window};
use crate::rig::step::{Ending, Fate, Form, Settle, Step};
use crate::rig::{campaign, regressions};

const STEPS: &[(usize, Step)] = &[
    (80, Step::Send(1)),
    (8, Step::Send(10)),
    (11, Step::Store(8)),
    (4, Step::Flood),
    (1, Step::Compete),
    (1, Step::SendBesideFlood),
    (12, Step::FollowUp),
    (4, Step::ReopenProducers),
    (2, Step::SendMixed),
    (60, Step::Receive),
    (6, Step::ReceiveAll),
    (24, Step::Wait),
    (8, Step::Poll),
    (8, Step::Leave),
    (4, Step::GiveUp),
    (60, Step::Settle),
    (6, Step::Grant),
    (3, Step::Flush),
    (2, Step::RedeliverUnacked),
    (3, Step::Replace),
    (4, Step::Reopen),
    (4, Step::Stop),
    (2, Step::CloseWriter),
    (10, Step::Cancel),
    (2, Step::Seek),
    (2, Step::Rewind),
    (1, Step::Resubscribe),
    (4, Step::SetPaused),
    (1, Step::PauseBriefly),
    (4, Step::PauseKey),
    (4, Step::LimitKey),
    (3, Step::RetryNow),
    (2, Step::List),
    (2, Step::SetRate),
    (2, Step::SetAgain),
    (1, Step::Terminate),
    (2, Step::WindDown),
    (2, Step::RecreateTopic),
    (4, Step::ReturnLetters),
    (4, Step::DiscardLetters),
    (3, Step::Reserve),
    (12, Step::Move),
    (1, Step::Request),
    (1, Step::ShiftClock),
    (2, Step::Stall),
    (2, Step::FillDisk),
    (10, Step::Turn),
    (70, Step::Run(ms(2))),
    (8, Step::Run(ms(1_500))),
    (12, Step::Rest),
    (3, Step::Pause),
    (1, Step::Drain),
    (3, Step::Peek),
    (12, Step::Read),
    (2, Step::ReadView),
];

const SETTLES: [(usize, Settle); 10] = [
    (12, Settle::Write),
    (3, Settle::Nack),
    (1, Settle::Drop),
    (2, Settle::NackLater),
    (2, Settle::Release),
    (2, Settle::Postpone),
    (3, Settle::Reject),
    (1, Settle::Extend),
    (2, Settle::AckPart),
    (12, Settle::Ack),
];

fn draw_topic(world: &Simulation, usual: Durability, ids: Option<u32>) -> TopicPlan {
    let durability = world.pick(&[usual, usual, usual, Memory, Written, Synced]);
    let partitions = world.pick(&[0, 0, 0, 1, 2]);
    let limit = world.weighted(&[
        (5, Limit::None),
        (1, Limit::Hold(2_000)),
        (1, Limit::Hold(20_000)),
        (1, Limit::Refuse(2_000)),
        (1, Limit::Ttl { seconds: 2 }),
    ]);
    TopicPlan {
        partitions,
        producers: 2,
        limits: vec![limit],
        attempts: world.pick(&[None, Some((3, 0)), Some((5, 0)), Some((0, 3))]),
        id_window: id_window(world.pick(&[Some(800), None]), ids),
        is_compacted: partitions == 0 && world.one_in(4),
        is_retained: durability != Memory && world.one_in(3),
        is_numbered: partitions == 0 && world.one_in(4),
        reports_redeliveries: !world.one_in(4),
        ..TopicPlan::new(durability)
    }
}

fn draw_sub(world: &Simulation, topic: usize, plan: &Plan) -> SubPlan {
    use Style::{Consumers, ExactHandler, Handler, Pool, Stage, Workers};
    let (source, is_plain) = (&plan.topics[topic], |it: &usize| {
        plan.topics[*it].partitions == 0
    });
    let lasts = |it: &usize| !matches!(plan.topics[*it].limits[0], Limit::Ttl { .. });
    let styles = [
        (6, Consumers),
        (4, Pool),
        (4, Workers),
        (1, Handler),
        (1, ExactHandler),
        (1, Stage),
    ];
    let style = match world.weighted(&styles) {
        // `Workers` would give the topic a limit of attempts.
        Workers if source.attempts.is_none() => Pool,
        style => style,
    };
    let kind = match style {
        Consumers => world.pick(&[Shared, KeyShared, Failover, Exclusive, Exclusive]),
        Pool | Workers => world.pick(&[Shared, Shared, KeyShared]),
        Handler => Shared,
        ExactHandler | Stage => Exclusive,
    };
    let slow = Rate {
        per_second: 1,
        burst: 8,
    };
    let fast = Rate {
        per_second: 200,
        burst: 4,
    };
    let mut sub = SubPlan::new(
        topic,
        style,
        kind,
        if kind == Exclusive || style == Handler {
            1
        } else {
            3
        },
    );
    if world.one_in(3) {
        sub.rates = vec![Some(world.pick(&[slow, slow, fast])), None];
    }
    if !sub.is_exactly_once() && world.one_in(4) {
        sub.attempts = Some(world.pick(&[2, 7]));
    }
    if sub.is_keyed_pool() {
        sub.key_concurrency = world.pick(&[1, 1, 2]);
        sub.key_rate = world.one_in(2).then_some(fast);
    }
    if !matches!(style, ExactHandler | Stage) && !world.one_in(3) {
        sub.backoff = (style == Workers || !world.one_in(3)).then_some((ms(50), ms(1_000)));
        sub.timeouts = vec![
            world
                .pick(&[None, Some(ms(500)), Some(ms(2_000))])
                .filter(|_| style != Handler),
        ];
    }
    if sub.forwards() || style == Workers && world.one_in(2) {
        // Each topic has one forwarder at most, and none forwards what another has forwarded.
        let forwarded = |to: usize| plan.subs.iter().any(|it| it.copies_to(to));
        let free = (topic + 1..plan.topics.len())
            .filter(|it| is_plain(it) && lasts(it) && !forwarded(*it));
        sub.destinations.extend(
            world
                .choose(free)
                .filter(|_| source.partitions == 0 && !forwarded(topic)),
        );
    } else if sub.is_manual() {
        sub.keep_newest =
            (source.partitions == 0 && world.one_in(4)).then(|| world.pick(&[1, 10, 1 << 30]));
        sub.has_manual_permits = style == Consumers && world.one_in(4);
        if sub.has_manual_permits {
            sub.windows = vec![100];
        }
        sub.by_message = world.one_in(3);
        sub.settles = &SETTLES[1..];
        if source.durability == Synced && sub.is_shared() && !sub.by_message && !world.one_in(3) {
            let synced = (0..plan.topics.len())
                .filter(|it| plan.topics[*it].durability == Synced && is_plain(it));
            sub.destinations.extend(world.choose(synced));
            (sub.settles, sub.finish) = (&SETTLES[..9], Settle::Write);
        }
    }
    sub
}

/// Leaves out some steps and stresses others, so that no step hides the effects of another in all
/// plans. Floods take most of the time, so only some plans have them.
fn draw_steps(world: &Simulation) -> Vec<(usize, Step)> {
    let has_floods = world.one_in(3);
    let factor = |weight, step| match step {
        Step::Flood | Step::Compete | Step::SendBesideFlood => usize::from(has_floods),
        Step::Drain | Step::Run(_) => 1,
        _ if weight > 10 => world.pick(&[1, 1, 2]),
        _ => world.pick(&[0, 0, 1, 1, 4]),
    };
    STEPS
        .iter()
        .map(|&(weight, step)| (weight * factor(weight, step), step))
        .collect()
}

fn draw(world: &Simulation) -> Plan {
    // Topics compete for memory only with memory topics, and atomic writes need synced ones. So
    // each seed prefers one durability.
    let usual = world.pick(&[Memory, Written, Synced]);
    let memory_bytes = world.pick(&[256 << 10, 512 << 10, 2 << 20]);
    let tracking_bytes = world.pick(&[4 << 10, 16 << 10, memory_bytes / 8]);
    // One topic can take all the room for ids. With small counts instead, producers append ids themselves.
    let ids = world.pick(&[None, Some(tracking_bytes as u32 / 2_560)]);
    let endings = [Ending::Shutdown, Ending::Kill, Ending::PowerCut];
    let mut plan = Plan {
        memory_bytes,
        tracking_bytes,
        id_bytes: tracking_bytes / 8,
        is_prepared: world.one_in(4),
        is_mapped: world.one_in(2),
        topics: (0..2 + world.index(4))
            .map(|_| draw_topic(world, usual, ids))
            .collect(),
        first_steps: Vec::from_iter((!world.one_in(3)).then_some(Step::Gather)),
        steps: draw_steps(world),
        steps_max: world.pick(&[200, 500]),
        last_steps: Vec::from_iter((!world.one_in(3)).then_some(Step::Pause)),
        endings: (0..3).map(|_| world.pick(&endings)).collect(),
        forms: &[
            (10, Form::Plain),
            (2, Form::Keyless),
            (5, Form::Batch),
            (2, Form::Delayed),
            (1, Form::Deadline),
            (2, Form::Id),
            (1, Form::Tombstone),
            (1, Form::Resent),
        ],
        fates: &[
            (24, Fate::Sound),
            (2, Fate::Fails),
            (1, Fate::FailsPermanently),
            (1, Fate::Panics),
            (1, Fate::Hangs),
            (2, Fate::Postpones),
            (1, Fate::FailsForLater),
        ],
        // The newest values of all topics fit the share of lossy subscriptions.
        sizes: vec![10, 100, 100, 1_000, memory_bytes / 32],
        ..Plan::default()
    };
    for topic in 0..plan.topics.len() {
        for _ in 0..world.pick(&[0, 1, 1, 1, 2, 2]) {
            plan.subs.push(draw_sub(world, topic, &plan));
        }
    }
    let mut crews = (0..plan.subs.len()).filter(|&it| plan.subs[it].style == Style::Workers);
    if let (Some(first), Some(later)) = (crews.next(), crews.next_back())
        && plan.subs[first].topic != plan.subs[later].topic
    {
        plan.share_workers(first, later);
    }
    remove_wait_cycles(&mut plan);
    // What a subscription passes on is a new message, which the limit would refuse.
    if plan.subs.iter().all(|it| it.destinations.is_empty()) {
        plan.lowered_entry_bytes = Some(4_000);
    }
    plan
}

/// Removes the destinations with which a program would wait for itself, as the manual warns.
fn remove_wait_cycles(plan: &mut Plan) {
    for at in 0..plan.subs.len() {
        let is_memory = |topic: usize| plan.topics[topic].durability == Memory;
        let sub = &plan.subs[at];
        let is_cycle = |&to: &usize| match sub.style {
            // The backlog of these workers can fill the memory for which their sends then wait.
            Style::Workers => {
                is_memory(to) && plan.served(at).any(|it| is_memory(plan.subs[it].topic))
            }
            // Quotas can hold each topic of a cycle. One that refuses other senders holds forwarders.
            _ => {
                let can_hold = plan.topics[to].limits.iter().any(|it| match it {
                    Limit::Hold(_) => true,
                    Limit::Refuse(_) => plan.subs.iter().any(SubPlan::forwards),
                    _ => false,
                });
                sub.writes() && to != sub.topic && can_hold && feeds(plan, to, sub.topic)
            }
        };
        if sub.destinations.iter().any(is_cycle) {
            plan.subs[at].destinations.clear();
        }
    }
}

/// Returns whether a chain of subscriptions sends what they get from one topic on to another.
fn feeds(plan: &Plan, from: usize, to: usize) -> bool {
    let mut reached = vec![from];
    for _ in &plan.topics {
        let subs = plan.subs.iter().filter(|it| reached.contains(&it.topic));
        let next = Vec::from_iter(subs.flat_map(|it| &it.destinations).copied());
        reached.extend(next);
    }
    reached.contains(&to)
}

#[test]
fn every_promise_holds_with_all_features() {
    // These plans interrupt a stream too often for those marks. `streams_random` and `pools_random` have to
    // reach them.
    let mut required = Marks::all();
    required.retain(|&it| !it.ends_with("lease with a watermark"));
    // Each of these has a preset that sets up its conditions.
    let elsewhere = [
        "burst",
        "keyed sweep",
        "letter above a lowered limit",
        "partial reject",
        "suspects beside a free worker",
    ];
    required.retain(|it| !elsewhere.contains(it));
    campaign(|world, _| draw(world), 5, &required);
}

#[test]
fn regression_seeds_pass() {
    regressions(
        |world, _| draw(world),
        &[549_936_644_353, 549_936_644_713, 947_572_567_428],
    );
}

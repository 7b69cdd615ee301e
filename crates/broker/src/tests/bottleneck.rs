//! The throttled time and `explain` name whichever is slower: the limit or the consumer.

use std::collections::VecDeque;

use pelton_flow::DispatchRate;
use pelton_storage::Position;

use super::dispatch_rate::{PER_S, SECOND};
use super::world::World;
use crate::{ConsumerId, Policy, Reply, Request, TopicOp, Why};

const MS: u64 = 1_000_000;

/// The limit in entries per second, unless a case has another.
const LIMIT: u64 = 20;

/// How a client uses its permits and acks.
#[derive(Clone, Copy, Debug)]
struct Habits {
    /// Its permits in entries. It renews them by halves.
    window: u32,
    /// Whether an entry counts towards a renewal when it is finished, and not when it is received.
    grants_late: bool,
    /// The interval at which it sends its acks, or 0 to send each at once.
    ack_every_ns: u64,
    /// The time from the end of the work on an entry until it can be acked.
    ack_delay_ns: u64,
    /// The messages in an entry.
    batch: u32,
}

fn window(window: u32) -> Habits {
    Habits {
        window,
        grants_late: false,
        ack_every_ns: 0,
        ack_delay_ns: 0,
        batch: 1,
    }
}

/// A client of the Pulsar protocol that works on one entry at a time.
struct Client {
    world: World,
    id: ConsumerId,
    habits: Habits,
    /// The number of deliveries that it has begun.
    received: usize,
    /// The entries since its last grant.
    used: u32,
    /// The entry on which it works, and until when.
    work: Option<(Position, u64)>,
    /// The acks that it has yet to send, and when.
    acks: VecDeque<(Position, u64)>,
}

/// The percentages of the time that count as throttled, and in which `explain` names a limit.
#[derive(Debug)]
struct Blamed {
    time: u64,
    explained: u64,
}

impl Client {
    fn new(rate: DispatchRate, habits: Habits, backlog: u64) -> Client {
        let mut world = World::new();
        world.config.capped = true;
        world.policy(Policy {
            dispatch_rate: rate,
            ..Policy::default()
        });
        let id = world.attach(0);
        world.publish(backlog as usize + habits.window as usize, habits.batch);
        world.flow(id, habits.window * habits.batch);
        Client {
            world,
            id,
            habits,
            received: 0,
            used: 0,
            work: None,
            acks: VecDeque::new(),
        }
    }

    fn use_permit(&mut self) {
        self.used += 1;
        if self.used >= (self.habits.window / 2).max(1) {
            let permits = std::mem::take(&mut self.used) * self.habits.batch;
            self.world.flow(self.id, permits);
        }
    }

    /// Does what is due now.
    fn act(&mut self, work_ns: u64) {
        let (habits, now_ns) = (self.habits, self.world.now.mono_ns);
        if let Some((position, _)) = self.work.take_if(|it| it.1 <= now_ns) {
            let at_ns = (now_ns + habits.ack_delay_ns).next_multiple_of(habits.ack_every_ns.max(1));
            self.acks.push_back((position, at_ns));
            if habits.grants_late {
                self.use_permit();
            }
        }
        while let Some(&(position, _)) = self.acks.front().filter(|it| it.1 <= now_ns) {
            self.acks.pop_front();
            self.world.ack(self.id, position);
        }
        if self.work.is_none()
            && let Some(&(_, position, ..)) = self.world.got.get(self.received)
        {
            self.received += 1;
            self.work = Some((position, now_ns + work_ns));
            if !habits.grants_late {
                self.use_permit();
            }
        }
    }

    /// Runs for `seconds`, and is able to take `percent` of `limit` entries a second.
    fn run(&mut self, seconds: u64, percent: u64, limit: u64) -> Blamed {
        let (start_ns, before_ns) = (self.world.now.mono_ns, self.throttled_ns());
        let mut limited = 0;
        for look in 1..=100 {
            // The looks do not keep step with the tokens.
            let until_ns = start_ns + look * seconds * SECOND / 100 + look * 37 % 100 * MS / 2;
            while self.world.now.mono_ns < until_ns {
                self.act(100 * SECOND / percent / limit);
                let own = self.work.iter().chain(self.acks.front()).map(|it| it.1);
                let next_ns = own.chain(self.world.broker.next_deadline());
                let next_ns = next_ns.fold(until_ns, u64::min);
                let now_ns = self.world.now.mono_ns;
                self.world.pass_ns(next_ns.saturating_sub(now_ns));
            }
            limited += u64::from(self.names_limit());
        }
        Blamed {
            time: (self.throttled_ns() - before_ns) * 100 / (self.world.now.mono_ns - start_ns),
            explained: limited,
        }
    }

    fn throttled_ns(&mut self) -> u64 {
        let throttled = self.world.stats().throttled;
        throttled.throttled_ns.iter().flatten().sum()
    }

    /// Returns whether the first reason is the limit. Otherwise it must be the consumer.
    fn names_limit(&mut self) -> bool {
        let request = Request::Topic(self.world.topic, TopicOp::Explain);
        let Ok(Reply::Explain(all)) = self.world.ask(request) else {
            panic!("no explanation")
        };
        match &all[0].reasons[0].why {
            Why::RateLimited { .. } => true,
            Why::ConsumerSlow { .. } | Why::NoPermits { .. } => false,
            other => panic!("{other:?}"),
        }
    }
}

#[track_caller]
fn assert_blames(blamed: &Blamed, percent: u64, what: &str) {
    let expected = if percent < 100 { 0..=2 } else { 97..=100 };
    assert!(
        expected.contains(&blamed.time) && expected.contains(&blamed.explained),
        "at {percent}% of the limit: {blamed:?}, {what}"
    );
}

/// Checks each speed of a client, in the `seconds` that follow as many others.
fn assert_names_the_slower(rate: DispatchRate, limit: u64, habits: Habits, seconds: u64) {
    for percent in [50, 83, 95, 110] {
        let mut client = Client::new(rate, habits, (2 * seconds + 5) * limit);
        client.run(seconds, percent, limit);
        let blamed = client.run(seconds, percent, limit);
        assert_blames(&blamed, percent, &format!("{habits:?}, {rate:?}"));
    }
}

#[test]
fn the_slower_one_is_named_with_any_window() {
    for size in [1, 2, 10, 50, 100, 10_000] {
        assert_names_the_slower(PER_S(LIMIT as i64), LIMIT, window(size), 15);
    }
}

#[test]
fn the_slower_one_is_named_if_permits_follow_the_work() {
    for size in [1, 2, 100] {
        let habits = Habits {
            grants_late: true,
            ..window(size)
        };
        assert_names_the_slower(PER_S(LIMIT as i64), LIMIT, habits, 15);
    }
}

#[test]
fn the_slower_one_is_named_without_a_burst() {
    let rate = DispatchRate {
        burst_messages: Some(1),
        ..PER_S(LIMIT as i64)
    };
    for size in [1, 4, 10, 100] {
        assert_names_the_slower(rate, LIMIT, window(size), 15);
    }
}

#[test]
fn the_slower_one_is_named_for_the_defaults_of_a_pulsar_client() {
    let habits = Habits {
        ack_every_ns: 100 * MS,
        ..window(1_000)
    };
    assert_names_the_slower(PER_S(100), 100, habits, 15);
}

#[test]
fn the_slower_one_is_named_if_acks_are_rare_or_late() {
    for (ack_every_ns, ack_delay_ns) in [(5 * SECOND, 0), (0, 3 * SECOND)] {
        let habits = Habits {
            ack_every_ns,
            ack_delay_ns,
            ..window(200)
        };
        assert_names_the_slower(PER_S(10), 10, habits, 60);
    }
}

#[test]
fn the_slower_one_is_named_for_batches_and_under_a_limit_on_bytes() {
    let habits = Habits {
        batch: 100,
        ..window(20)
    };
    assert_names_the_slower(PER_S(100), 1, habits, 200);
    // An entry has 8 bytes.
    let bytes = DispatchRate::bytes_per_second(8 * LIMIT as i64);
    assert_names_the_slower(bytes, LIMIT, window(100), 15);
}

#[test]
fn the_verdict_follows_a_consumer_that_changes_its_speed() {
    let mut client = Client::new(PER_S(LIMIT as i64), window(200), 250 * LIMIT);
    for percent in [110, 83, 200, 95, 110, 50] {
        client.run(20, percent, LIMIT);
        assert_blames(&client.run(20, percent, LIMIT), percent, "after a change");
    }
}

#[test]
fn a_slow_consumer_still_counts_the_events_of_pulsar() {
    let mut client = Client::new(PER_S(LIMIT as i64), window(10_000), 0);
    client.run(5, 50, LIMIT);
    let (before, delivered) = (client.world.stats().throttled, client.world.got.len());
    client.run(5, 50, LIMIT);
    let after = client.world.stats().throttled;
    let passes = (client.world.got.len() - delivered) as u64;
    assert_eq!(after.throttled_ns, before.throttled_ns);
    assert_eq!(after.events[1][0] - before.events[1][0], passes);
    assert!(passes >= 5 * LIMIT && after.withheld_messages > before.withheld_messages);
    let why = client.world.why().remove(0).1.to_string();
    assert!(
        why.starts_with("consumer c0 is slow: it acks less"),
        "{why}"
    );
}

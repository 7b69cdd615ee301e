//! A job that a pool is offered and never starts costs no rate tokens.

use std::time::Duration;

use pelton::SubscriptionKind::Shared;
use pelton::policy::DispatchRate;
use pelton::{
    Cancellation, Driver, Durability, Engine, InitialPosition, Message, Policy, Position, Producer,
    SharedConsumer, Topic,
};
use pelton_shard::broker::update;

use crate::fixture::Fixture;

const SECOND: Duration = Duration::from_secs(1);
const DAY_S: u32 = 24 * 3_600;

/// The jobs that every limit here allows at once, and in a day.
const BURST: usize = 20;
const JOB: [u8; 1_000] = [0; 1_000];

const MESSAGES: DispatchRate = DispatchRate {
    messages: BURST as i64,
    bytes: 0,
    period_s: DAY_S,
    burst_messages: None,
    burst_bytes: None,
    relative_to_publish_rate: false,
    whole_topic: false,
};

/// One byte admits a job, so the last of the burst needs only a part of its size.
const BYTES: DispatchRate = DispatchRate {
    messages: 0,
    bytes: (BURST * JOB.len() - JOB.len() / 4) as i64,
    ..MESSAGES
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Scope {
    Subscription,
    Topic,
    Engine,
    SubscriptionOfAllPartitions,
    AllPartitions,
}

/// A way in which an offer is taken back.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Cancel,
    Ttl,
    Deadline,
    Pause,
    NewPolicy,
    Seek,
    Stop,
    Close,
    CancelAfterMove,
}

struct Partition {
    pool: Option<SharedConsumer>,
    producer: Producer,
    topic: Topic,
}

/// Partitions with a pool each, which share one limit.
struct Limited {
    partitions: Vec<Partition>,
    policy: Policy,
    driver: Driver,
    engine: Engine,
}

impl Limited {
    fn open(shards: usize, scope: Scope, rate: DispatchRate, has_ttl: bool) -> Limited {
        let (engine, mut driver) = Engine::simulated(1).open_with_shards(shards).unwrap();
        let is_local = matches!(scope, Scope::Subscription | Scope::Topic);
        let topic = engine.topic("t").durability(Durability::Memory);
        let topic = driver.run_until(topic.begin_partitioned(if is_local { 1 } else { 2 }));
        let topic = topic.unwrap();
        let shared = DispatchRate {
            whole_topic: true,
            ..rate
        };
        let mut policy = update!(Policy {
            message_ttl_seconds: has_ttl.into(),
            ..Policy::default()
        });
        match scope {
            Scope::Subscription => policy.subscription_dispatch_rate = rate,
            Scope::Topic => policy.dispatch_rate = rate,
            Scope::Engine => (driver.run_until(engine.begin_set_dispatch_rate(rate))).unwrap(),
            Scope::SubscriptionOfAllPartitions => policy.subscription_dispatch_rate = shared,
            Scope::AllPartitions => policy.dispatch_rate = shared,
        }
        driver
            .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
            .unwrap();
        let open = |topic: &Topic| Partition {
            pool: Some(open_pool(&mut driver, topic)),
            producer: driver.run_until(topic.producer().begin()).unwrap(),
            topic: topic.clone(),
        };
        Limited {
            partitions: topic.partitions().iter().map(open).collect(),
            policy,
            driver,
            engine,
        }
    }

    /// Sends a job, and waits until the shards have returned the allotments that they do not use.
    fn send(&mut self, at: usize, job: Message<'_>) -> Position {
        let receipt = self.partitions[at].producer.send_message(job).unwrap();
        let position = self.driver.run_until(receipt).unwrap();
        self.driver.run_for(SECOND / 4);
        position
    }

    /// Starts and acks the jobs that are on offer, and returns their number.
    fn work(&mut self) -> usize {
        let pools = self.partitions.iter_mut().flat_map(|it| &mut it.pool);
        let jobs = pools.flat_map(|it| std::iter::from_fn(|| it.try_recv().unwrap()));
        jobs.map(|it| it.ack()).count()
    }

    /// Has a job offered to a partition's pool, and takes it back before any worker is free.
    fn offer_and_take_back(&mut self, at: usize, way: Way) {
        let job = match way {
            Way::Deadline => Message::new(&JOB).deadline_after(SECOND),
            _ => Message::new(&JOB),
        };
        let position = self.send(at, job);
        let Partition { pool, topic, .. } = &mut self.partitions[at];
        let driver = &mut self.driver;
        match way {
            Way::Cancel => {}
            Way::Ttl | Way::Deadline => {
                driver.run_for(3 * SECOND);
                return assert_eq!(self.work(), 0);
            }
            Way::Pause => {
                for is_paused in [true, false] {
                    let request = topic.begin_set_paused("s", is_paused);
                    driver.run_until(request).unwrap();
                }
            }
            Way::NewPolicy => {
                self.policy.max_unacked_messages_per_consumer += 1;
                let request = topic.update_policy_async(|it| it.clone_from(&self.policy));
                driver.run_until(request).unwrap();
            }
            Way::Seek => {
                let request = topic.begin_seek("s", InitialPosition::At(position));
                driver.run_until(request).unwrap();
            }
            Way::Stop | Way::Close => {
                // A stopped pool stays open until the next one has taken over.
                let stopped = pool.take().filter(|_| way == Way::Stop);
                stopped.iter().for_each(SharedConsumer::stop);
                driver.run_for(SECOND / 4);
                *pool = Some(open_pool(driver, topic));
            }
            Way::CancelAfterMove => {
                let to = (topic.shard() + 1) % self.engine.shards();
                let request = (self.engine).begin_move_topic(topic.name(), to as u32, "test");
                driver.run_until(request).unwrap();
            }
        }
        driver.run_for(SECOND / 4);
        let cancelled = driver.run_until(topic.begin_cancel("s", position));
        assert_eq!(cancelled.unwrap(), Cancellation::Cancelled);
    }
}

fn open_pool(driver: &mut Driver, topic: &Topic) -> SharedConsumer {
    let pool = topic.subscribe("s").begin_shared();
    driver.run_until(pool).unwrap()
}

/// Starts one job, takes back 30 offers, and checks that exactly the rest of the burst starts.
fn check(shards: usize, scope: Scope, way: Way) {
    for rate in [MESSAGES, BYTES] {
        let mut it = Limited::open(shards, scope, rate, way == Way::Ttl);
        let partitions = it.partitions.len();
        it.send(0, Message::new(&JOB));
        let mut starts = it.work();
        (0..30).for_each(|round| it.offer_and_take_back(round % partitions, way));
        for round in 0..30 {
            it.send(round % partitions, Message::new(&JOB));
            starts += it.work();
        }
        // A shard can admit a job with the one byte that it was allotted ahead.
        let is_allotted = shards > 1 && partitions > 1;
        let ahead = if is_allotted && rate == BYTES {
            shards
        } else {
            0
        };
        assert!(
            (BURST..=BURST + ahead).contains(&starts),
            "{starts} jobs start after {way:?}, with {rate:?} for {scope:?} on {shards} shards"
        );
    }
}

#[test]
fn every_way_to_take_an_offer_back_refunds_it() {
    use Way::*;
    for way in [
        Cancel,
        Ttl,
        Deadline,
        Pause,
        NewPolicy,
        Seek,
        Stop,
        Close,
        CancelAfterMove,
    ] {
        check(2, Scope::Subscription, way);
    }
}

#[test]
fn every_scope_gets_its_refund_on_one_shard() {
    use Scope::*;
    for scope in [Topic, Engine, SubscriptionOfAllPartitions, AllPartitions] {
        check(1, scope, Way::Cancel);
    }
}

#[test]
fn every_scope_gets_its_refund_from_another_shard() {
    use Scope::*;
    for scope in [Topic, Engine, SubscriptionOfAllPartitions, AllPartitions] {
        check(2, scope, Way::Cancel);
        check(2, scope, Way::CancelAfterMove);
    }
}

fn with_topic_rate(policy: Policy) -> (Fixture, SharedConsumer) {
    let mut f = Fixture::new(Durability::Memory);
    f.set_policy(&update!(Policy {
        dispatch_rate: MESSAGES,
        ..policy
    }));
    let pool = open_pool(&mut f.driver, &f.topic);
    (f, pool)
}

fn cancel(f: &mut Fixture, position: Position) -> Cancellation {
    f.run_briefly();
    let request = f.topic.begin_cancel("s", position);
    f.driver.run_until(request).unwrap()
}

/// Returns how many jobs start before the limit stops them.
fn work(f: &mut Fixture, pool: &mut SharedConsumer) -> usize {
    let start = || {
        f.run_briefly();
        pool.try_recv_message().unwrap().map(|it| it.ack())
    };
    std::iter::from_fn(start).count()
}

#[test]
fn cancelling_a_queue_behind_a_busy_worker_leaves_the_burst() {
    let (mut f, mut pool) = with_topic_rate(Policy::default());
    f.send("a");
    f.run_briefly();
    let running = pool.try_recv().unwrap().unwrap();
    for position in f.send(&"b".repeat(30)) {
        assert_eq!(cancel(&mut f, position), Cancellation::Cancelled);
    }
    running.ack();
    f.send(&"c".repeat(30));
    assert_eq!(1 + work(&mut f, &mut pool), BURST);
}

#[test]
fn a_job_that_has_started_is_not_refunded() {
    let (mut f, mut pool) = with_topic_rate(Policy::default());
    for position in f.send("abcde") {
        f.run_briefly();
        let running = pool.try_recv().unwrap().unwrap();
        assert_eq!(cancel(&mut f, position), Cancellation::MayHaveStarted);
        drop(running);
    }
    f.send(&"f".repeat(30));
    assert_eq!(5 + work(&mut f, &mut pool), BURST);
}

#[test]
fn the_jobs_of_a_batch_that_a_worker_returns_are_refunded() {
    let (mut f, mut pool) = with_topic_rate(Policy::default());
    f.send_batch("abcdefghij");
    for _ in 0..5 {
        f.run_briefly();
        // The worker starts one job, and returns the others when it ends.
        let mut worker = pool.clone();
        worker.try_recv_message().unwrap().unwrap().ack();
    }
    f.send(&"k".repeat(30));
    assert_eq!(5 + work(&mut f, &mut pool), BURST);
}

#[test]
fn a_batch_that_cost_one_token_gets_one_back() {
    let (mut f, mut pool) = with_topic_rate(update!(Policy {
        dispatch_throttling_on_batch_message_enabled: true,
        ..Policy::default()
    }));
    f.send("abcde");
    let starts = work(&mut f, &mut pool);
    let batch = f.send_batch("fghij");
    assert_eq!(cancel(&mut f, batch), Cancellation::Cancelled);
    f.send(&"k".repeat(30));
    assert_eq!(starts + work(&mut f, &mut pool), BURST);
}

#[test]
fn a_token_that_the_refill_has_replaced_is_not_refunded() {
    let (mut f, _pool) = with_topic_rate(Policy::default());
    let offered = f.send("a")[0];
    f.driver.run_for(DAY_S / 10 * SECOND);
    // Another subscription spends the burst, which is whole again.
    let other = f.topic.subscribe("other").begin();
    let mut other = f.driver.run_until(other).unwrap();
    f.send(&"b".repeat(30));
    assert_eq!(f.take(&mut other).len(), BURST);
    let pause = f.topic.begin_set_paused("s", true);
    f.driver.run_until(pause).unwrap();
    assert_eq!(cancel(&mut f, offered), Cancellation::Cancelled);
    assert_eq!(f.take(&mut other).len(), 0);
}

/// The shard cannot know whether the application has received an entry that is in its queue.
#[test]
fn any_other_consumer_pays_for_what_it_has_prefetched() {
    let (mut f, pool) = with_topic_rate(Policy::default());
    drop(pool);
    f.run_briefly();
    let mut consumer = f.join(Shared, |it| it);
    for position in f.send("abcde") {
        cancel(&mut f, position);
    }
    f.send(&"f".repeat(30));
    assert_eq!(5 + f.take(&mut consumer).len(), BURST);
}

//! Wherever the engine takes a message from one durable topic to another, a power cut leaves it in at
//! least one of them.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::Durability::{Synced, Written};
use pelton::consumers::OnDrop;
use pelton::pipeline::Forwarder;
use pelton::policy::Letters;
use pelton::simulation::Simulation;
use pelton::workers::{JobError, Stop};
use pelton::{
    Consumer, DeadLetter, Driver, Durability, Engine, HandlerDelivery, Policy, Producer,
    SubscriptionKind, Topic, Verdict,
};
use pelton_shard::broker::update;
use pelton_sys::HeldSyncs;

use crate::common::{LONG, check_seeds, eventually, receive, some_turns, stats_of};
use crate::first_message::FirstMessage;
use crate::mappable::mappable_dir;

const JOBS: u8 = 100;
/// Each topic with the subscription that keeps its jobs. The second is where dead letters go.
const TOPICS: [(&str, &str); 2] = [("jobs", "s"), ("jobs-s-DLQ", "dlq")];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    DeadLetter,
    /// From the second topic to the first.
    Return,
    Handler,
    ExactlyOnceHandler,
    Stage,
    /// A job passes the receipt of a follow-up to `ack_after`, or drops that of a plain send.
    FollowUp,
    PlainSend,
    /// The first topic changes its shard.
    Move,
}

fn policy() -> Policy {
    update!(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    })
}

fn relay(mut to: Forwarder) -> impl FnMut(&HandlerDelivery<'_>) -> Verdict {
    move |entry| {
        entry.forward_entry(&mut to).unwrap();
        Verdict::Ack
    }
}

struct Run {
    topics: [Topic; 2],
    engine: Engine,
    driver: Driver,
}

impl Run {
    fn open(world: &Simulation, durabilities: [Durability; 2]) -> Run {
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topics = [0, 1].map(|it| {
            let topic = engine.topic(TOPICS[it].0).durability(durabilities[it]);
            driver.run_until(topic.begin()).unwrap()
        });
        Run {
            topics,
            engine,
            driver,
        }
    }

    /// Leaves the jobs where `way` starts, with the topics on these shards, and shuts down.
    fn store_jobs(mut self, way: Way, shards: [u32; 2]) {
        for ((topic, (name, subscription)), shard) in self.topics.iter().zip(TOPICS).zip(shards) {
            (self.driver.run_until(topic.subscribe(subscription).begin())).unwrap();
            if topic.shard() != shard as usize {
                let moved = self.engine.begin_move_topic(name, shard, "test");
                self.driver.run_until(moved).unwrap();
            }
        }
        let jobs = &self.topics[0];
        (self
            .driver
            .run_until(jobs.update_policy_async(|it| *it = policy())))
        .unwrap();
        let mut producer = self.driver.run_until(jobs.producer().begin()).unwrap();
        for job in 0..JOBS {
            producer.send([job]).unwrap();
        }
        if way == Way::Return {
            self.reject_all();
        }
        self.driver.run_for(Duration::from_secs(1));
        assert!(self.driver.shutdown(LONG).unwrap().clean);
    }

    fn reject_all(&mut self) {
        let worker = self.topics[0].subscribe("s").kind(SubscriptionKind::Shared);
        let mut worker = self.driver.run_until(worker.begin()).unwrap();
        for _ in 0..JOBS {
            self.driver.run_until(worker.recv_async()).unwrap().reject();
        }
    }

    /// Sets the jobs on their way, and lets `time` pass.
    fn carry(&mut self, way: Way, time: Duration) {
        let [from, to] = self.topics.clone();
        let mut forwarder = self.driver.run_until(to.begin_forwarder()).unwrap();
        let (source, mut _guard, mut _stage) = (from.subscribe("s"), None, None);
        match way {
            Way::DeadLetter => self.reject_all(),
            Way::Return => {
                let returned = to.begin_return_dead_letters("dlq", Letters::All);
                assert_eq!(self.driver.run_until(returned).unwrap(), u64::from(JOBS));
            }
            Way::Handler => {
                let handler = source.begin_handler(relay(forwarder));
                _guard = Some(self.driver.run_until(handler).unwrap());
            }
            Way::ExactlyOnceHandler => {
                let handler = source.exactly_once().begin_handler(relay(forwarder));
                _guard = Some(self.driver.run_until(handler).unwrap());
            }
            Way::Stage => {
                let mut stage = (self.driver.run_until(source.exactly_once().begin())).unwrap();
                for _ in 0..JOBS {
                    let entry = self.driver.run_until(stage.recv_async()).unwrap();
                    entry.forward_entry(&mut forwarder).unwrap();
                    entry.ack();
                }
                self.driver.run_until(stage.flush_async()).unwrap();
                _stage = Some(stage);
            }
            Way::FollowUp | Way::PlainSend => {
                let sender = self.driver.run_until(to.sender().begin()).unwrap();
                let workers = (self.driver.run_until(from.workers("s").begin())).unwrap();
                let running = workers.run_async(pending::<()>(), |job| {
                    let sender = &sender;
                    async move {
                        match way {
                            Way::FollowUp => job
                                .ack_after(job.send_follow_up_async(sender, job.payload()).await?),
                            _ => drop(sender.send_async(job.payload()).await?),
                        }
                        Ok::<(), JobError>(())
                    }
                });
                let (mut running, steps) = (pin!(running), 500);
                for _ in 0..steps {
                    let mut context = Context::from_waker(Waker::noop());
                    assert!(running.as_mut().poll(&mut context).is_pending());
                    self.driver.run_for(time / steps);
                }
                return;
            }
            Way::Move => {
                let other = 1 - from.shard() as u32;
                let moved = self.engine.begin_move_topic(from.name(), other, "test");
                self.driver.run_until(moved).unwrap();
            }
        }
        self.driver.run_for(time);
    }

    fn backlog(&mut self, topic: usize) -> BTreeSet<u8> {
        let consumer = self.topics[topic].subscribe(TOPICS[topic].1);
        let consumer = consumer.on_drop(OnDrop::Keep).begin();
        let mut consumer = self.driver.run_until(consumer).unwrap();
        self.driver.run_for(Duration::from_secs(1));
        let deliveries = std::iter::from_fn(|| consumer.try_recv().unwrap());
        deliveries.map(|it| it.payload()[0]).collect()
    }
}

/// Cuts the power while or after the jobs take `way`, for each pair of durabilities with a `Written` one.
fn cut_power(way: Way, seed: u64) {
    for durabilities in [[Written, Written], [Synced, Written], [Written, Synced]] {
        for shards in [[0, 0], [0, 1]] {
            let world = Engine::simulated(seed);
            Run::open(&world, durabilities).store_jobs(way, shards);
            let mut run = Run::open(&world, durabilities);
            let is_late = seed.is_multiple_of(2);
            let micros = if is_late {
                1_500_000
            } else {
                world.below(8_000)
            };
            run.carry(way, Duration::from_micros(micros));
            world.cut_power(run.driver);

            let mut run = Run::open(&world, durabilities);
            let backlogs = [run.backlog(0), run.backlog(1)];
            let case = format!("{durabilities:?} on shards {shards:?} after {micros} us");
            assert_eq!((&backlogs[0] | &backlogs[1]).len(), JOBS as usize, "{case}");
            let origin = usize::from(matches!(way, Way::Return | Way::Move));
            assert!(!is_late || backlogs[origin].is_empty(), "not acked: {case}");
        }
    }
}

#[test]
fn a_power_cut_loses_no_dead_letter() {
    check_seeds(|seed| cut_power(Way::DeadLetter, seed));
}

#[test]
fn a_power_cut_loses_no_returned_letter() {
    check_seeds(|seed| cut_power(Way::Return, seed));
}

#[test]
fn a_power_cut_loses_no_output_of_a_handler() {
    check_seeds(|seed| cut_power(Way::Handler, seed));
}

#[test]
fn a_power_cut_loses_no_output_of_an_exactly_once_handler() {
    check_seeds(|seed| cut_power(Way::ExactlyOnceHandler, seed));
}

#[test]
fn a_power_cut_loses_no_output_of_a_stage() {
    check_seeds(|seed| cut_power(Way::Stage, seed));
}

#[test]
fn a_power_cut_loses_no_message_that_a_job_has_sent() {
    check_seeds(|seed| cut_power(Way::FollowUp, seed));
    check_seeds(|seed| cut_power(Way::PlainSend, seed));
}

/// A receipt from a mapped tail is complete at once, and the job's engine does not know its topic.
#[test]
fn a_job_waits_for_the_sync_of_a_mapped_topic_in_another_engine() {
    let Some(far) = mappable_dir() else { return };
    let (_other, [_, to]) = open_prepared(far.path(), true);
    let mut copies = to.subscribe("dlq").open().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (engine, [from, _]) = open_prepared(dir.path(), false);
    let (workers, stop) = (from.workers("s").open().unwrap(), Stop::new());
    let (sender, mut producer) = (to.sender().open().unwrap(), from.producer().open().unwrap());
    let appended = Arc::new(AtomicUsize::new(0));
    let (stopped, count) = (stop.clone(), Arc::clone(&appended));
    let running = std::thread::Builder::new().spawn(move || {
        workers.run(stopped, move |job| {
            let receipt = sender.send(job.payload())?;
            count.fetch_add(receipt.try_get().is_some().into(), Relaxed);
            Ok::<(), JobError>(())
        })
    });
    let mut pass = |count| pass_jobs(&mut producer, &mut copies, count);
    // These open the tail.
    pass(JOBS);
    eventually(&engine, TOPICS[0], |it| it.backlog_entries == 0);

    let (held, before) = (HeldSyncs::new(far.path()), appended.load(Relaxed));
    pass(20);
    some_turns(&engine);
    assert_eq!(stats_of(&engine, "jobs", "s").backlog_entries, 20);
    assert!(appended.load(Relaxed) > before);
    drop(held);
    eventually(&engine, TOPICS[0], |it| it.backlog_entries == 0);
    stop.stop();
    assert_eq!(
        running.unwrap().join().unwrap().unwrap().succeeded,
        u64::from(JOBS) + 20
    );
}

#[test]
fn a_power_cut_loses_no_job_of_a_topic_that_has_moved() {
    check_seeds(|seed| cut_power(Way::Move, seed));
}

/// The stage is opened again while its first outputs are written but not synced. The destination drops
/// the repeats, and their receipts must not ack the inputs any sooner.
#[test]
fn a_repeated_output_waits_for_the_sync_of_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, [from, to]) = open_prepared(dir.path(), false);
    let mut outputs = to.subscribe("dlq").open().unwrap();
    let open_stage = || from.subscribe("s").exactly_once().open().unwrap();
    let (mut stage, mut forwarder) = (open_stage(), to.forwarder().unwrap());
    from.producer()
        .open()
        .unwrap()
        .send("job")
        .unwrap()
        .wait()
        .unwrap();

    let held = HeldSyncs::new(dir.path());
    for is_repeat in [false, true] {
        if is_repeat {
            receive(&mut outputs, 1);
            drop(stage);
            stage = open_stage();
        }
        let entry = stage.recv().unwrap();
        entry.forward_entry(&mut forwarder).unwrap();
        entry.ack();
    }
    some_turns(&engine);
    assert!(stage.try_recv().unwrap().is_none());
    some_turns(&engine);
    assert_eq!(stats_of(&engine, "jobs", "s").backlog_entries, 1);
    drop(held);
    stage.flush().unwrap();
    assert_eq!(stats_of(&engine, "jobs", "s").backlog_entries, 0);
    assert!(outputs.try_recv().unwrap().is_none());
}

/// Sends jobs one at a time, and receives the copy of each.
fn pass_jobs(producer: &mut Producer, copies: &mut Consumer, count: u8) {
    for job in 0..count {
        producer.send([job]).unwrap();
        assert_eq!(receive(copies, 1), [[job]]);
    }
}

/// Opens both topics as `Written`, on an engine that needs no sync to create segments.
fn open_prepared(dir: &std::path::Path, is_mapped: bool) -> (Engine, [Topic; 2]) {
    let builder = Engine::builder(dir).segment_bytes(1 << 20).prepare(true);
    let engine = builder.shards(1).mapped_tail(is_mapped).open().unwrap();
    let topics = TOPICS.map(|(name, _)| engine.topic(name).durability(Written).open().unwrap());
    (engine, topics)
}

#[test]
fn copies_in_a_mapped_topic_are_delivered_at_once_and_acked_after_their_sync() {
    for way in [Way::Handler, Way::DeadLetter] {
        let Some(dir) = mappable_dir() else { return };
        let (engine, [from, to]) = open_prepared(dir.path(), true);
        from.update_policy(|it| *it = policy()).unwrap();
        let mut copies = to.subscribe("dlq").open().unwrap();
        let (source, forwarder) = (from.subscribe("s"), to.forwarder().unwrap());
        let _guard = match way {
            Way::Handler => source.handler(relay(forwarder)),
            _ => (source.kind(SubscriptionKind::Shared)).handler(|_| Verdict::Reject),
        }
        .unwrap();
        let mut producer = from.producer().open().unwrap();
        let mut pass = |count| pass_jobs(&mut producer, &mut copies, count);
        // These open the tails.
        pass(JOBS);
        eventually(&engine, TOPICS[0], |it| it.backlog_entries == 0);

        let held = HeldSyncs::new(dir.path());
        pass(20);
        some_turns(&engine);
        assert_eq!(stats_of(&engine, "jobs", "s").backlog_entries, 20);
        drop(held);
        eventually(&engine, TOPICS[0], |it| it.backlog_entries == 0);
    }
}

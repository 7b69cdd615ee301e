//! With default options, the sends of jobs are never lost, never hang, and never spoil the report.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::error::{ReceiptError, SendError, WriteError};
use pelton::pipeline::AtomicWriter;
use pelton::simulation::Fault;
use pelton::workers::{ERROR_PROPERTY, Job, JobError, Stop, Workers};
use pelton::{Engine, InitialPosition, Message, Sender, SubscriptionKind, Topic};

use super::sends::tiny_quota;
use crate::common::{LONG, check_seeds_on, seeds};
use crate::fixture::{Fixture, letters};
use crate::volume::volume;

const OK: Result<(), JobError> = Ok(());
const SECOND: Duration = Duration::from_secs(1);

type Loop<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Polls all loops until they have ended, or `limit` has. Returns whether they have.
async fn join_until(loops: &mut Vec<Loop<'_>>, limit: impl Future) -> bool {
    let mut limit = pin!(limit);
    poll_fn(|context| {
        loops.retain_mut(|it| it.as_mut().poll(context).is_pending());
        match loops.is_empty() || limit.as_mut().poll(context).is_ready() {
            true => Poll::Ready(loops.is_empty()),
            false => Poll::Pending,
        }
    })
    .await
}

/// Commits a job with a copy to `to`.
fn commit(
    job: &Job,
    writer: &RefCell<AtomicWriter>,
    to: &[&Topic],
) -> Result<impl Future<Output = Result<(), WriteError>> + use<>, WriteError> {
    let mut writer = writer.borrow_mut();
    let mut write = writer.try_write()?.unwrap();
    for topic in to {
        write.send(topic, job.payload())?;
    }
    let receipt = job.commit(write)?;
    Ok(async { receipt.await.map(drop) })
}

/// The topic of [`Fixture::refusing`] accepts this, and then refuses it.
fn too_late() -> Message<'static> {
    Message::from("x").deliver_after(LONG)
}

impl Fixture {
    fn default_workers(&mut self, topic: &Topic) -> Workers {
        self.driver.run_until(topic.workers("s").begin()).unwrap()
    }

    fn writer_between(&mut self, from: &Topic, to: &Topic) -> RefCell<AtomicWriter> {
        let writer = self.engine.atomic_writer().source(from).destination(to);
        RefCell::new(self.driver.run_until(writer.begin()).unwrap())
    }

    fn refusing(&mut self) -> (Topic, Sender) {
        let (topic, sender) = self.destination("refusing", Synced);
        self.update(&topic, |it| it.delayed_delivery_max_delay_in_millis = 1);
        (topic, sender)
    }

    fn unseen_failures(&mut self) -> u64 {
        self.run_briefly();
        let report = self.driver.shutdown(LONG).unwrap();
        assert_eq!(report.clean, report.unseen_failures == 0, "{report:?}");
        report.unseen_failures
    }
}

#[test]
fn a_commit_waits_for_the_sends_of_its_job_and_holds_up_no_other_job() {
    let mut it = Fixture::new(Synced);
    let (topic, (results, _)) = (it.topic.clone(), it.destination("results", Synced));
    let (out, sender) = it.destination("out", Memory);
    it.update(&out, tiny_quota);
    it.driver.run_until(sender.store_async("full")).unwrap();
    let (workers, writer) = (
        it.default_workers(&topic),
        it.writer_between(&topic, &results),
    );
    it.send("ab");
    let mut running = pin!(workers.run_async(pending::<()>(), async |job| {
        assert_eq!((job.topic(), job.subscription()), ("t", "s"));
        if job.payload() == b"a" {
            sender.send_async("x").await?;
        }
        drop(commit(&job, &writer, &[&results])?);
        OK
    }));
    it.poll_briefly(running.as_mut());
    assert_eq!([&topic, &results].map(|to| it.backlog_of(to)), [1, 1]);

    it.update(&out, |it| it.backlog_quota.limit_size = -1);
    it.poll_briefly(running.as_mut());
    let backlogs = [&topic, &results, &out].map(|to| it.backlog_of(to));
    assert_eq!(backlogs, [0, 2, 2]);
}

#[test]
fn a_power_cut_never_keeps_a_commit_without_the_earlier_send() {
    for seed in 0..20 {
        let mut it = Fixture::open(Engine::simulated(seed), Synced);
        let (topic, (_, sender)) = (it.topic.clone(), it.destination("out", Written));
        let (workers, writer) = (
            it.default_workers(&topic),
            it.writer_between(&topic, &topic),
        );
        it.send("a");
        let stop = Stop::new();
        let running = workers.run_async(pending::<()>(), async |job| {
            sender.send_async("x").await?;
            commit(&job, &writer, &[])?.await?;
            stop.stop();
            OK
        });
        let mut loops: Vec<Loop<'_>> = vec![Box::pin(async { drop(running.await) })];
        it.driver.run_until(join_until(&mut loops, stop.clone()));
        let mut it = it.after_power_cut();
        let (topic, (out, _)) = (it.topic.clone(), it.destination("out", Written));
        assert_eq!([&topic, &out].map(|to| it.backlog_of(to)), [0, 1]);
    }
}

#[test]
fn a_failed_send_refuses_the_commit_and_the_job_runs_again() {
    let mut it = Fixture::new(Synced);
    let (topic, (out, sender)) = (it.topic.clone(), it.refusing());
    let (workers, writer) = (it.default_workers(&topic), it.writer_between(&topic, &out));
    it.send("a");
    let outcomes = RefCell::new(Vec::new());
    let running = workers.run_async(it.world.sleep(10 * SECOND), async |job| {
        if job.attempt() == 1 {
            sender.send_async(too_late()).await?;
        }
        let outcome = commit(&job, &writer, &[&out])?.await;
        outcomes.borrow_mut().push(outcome);
        OK
    });
    it.driver.run_until(running).unwrap();
    let outcomes = outcomes.take();
    let is_refused = |it: &WriteError| matches!(it, WriteError::Refused { cause, has_stopped: false, .. } if *cause == ReceiptError::DelayTooLong);
    assert!(
        matches!(&outcomes[..], [Err(first), Ok(())] if is_refused(first)),
        "{outcomes:?}"
    );
    assert_eq!([&topic, &out].map(|to| it.backlog_of(to)), [0, 1]);
    assert_eq!(it.unseen_failures(), 0);
}

#[test]
fn workers_that_send_to_each_others_full_topics_drain_them() {
    const JOBS: usize = 40;
    for (count, durability, way) in [
        (2, Memory, "send"),
        (2, Synced, "send"),
        (3, Written, "store"),
        (2, Synced, "producer"),
        (3, Synced, "commit"),
    ] {
        let mut it = Fixture::new(Synced);
        let all = (0..count).map(|at| it.destination(&format!("t{at}"), durability));
        let all = Vec::from_iter(all);
        let mut first_jobs = 0;
        for _ in 0..JOBS {
            for (_, sender) in &all {
                first_jobs += usize::from(sender.try_send([2; 2_000]).is_ok());
            }
            it.driver.run_for(Duration::from_millis(1));
        }
        it.run_briefly();
        let mut parts = Vec::new();
        for (at, (topic, _)) in all.iter().enumerate() {
            let (next, sender) = &all[(at + 1) % count];
            let producer = RefCell::new(it.driver.run_until(next.producer().begin()).unwrap());
            let writer = (way == "commit").then(|| it.writer_between(topic, next));
            parts.push((it.default_workers(topic), next, sender, producer, writer));
        }
        for (topic, _) in &all {
            it.update(topic, tiny_quota);
        }
        let (runs, world) = (&Cell::new(0), &it.world);
        let mut loops = Vec::<Loop<'_>>::new();
        for (workers, next, sender, producer, writer) in parts {
            loops.push(Box::pin(async move {
                // Each job is passed on twice.
                let running = workers.run_async(pending::<()>(), async |job| {
                    runs.set(runs.get() + 1);
                    let Some(hops) = job.payload()[0].checked_sub(1) else {
                        return OK;
                    };
                    let payload = [hops; 2_000];
                    match (way, &writer) {
                        ("store", _) => drop(sender.store_async(&payload).await?),
                        ("producer", _) => drop(producer.borrow_mut().send(payload)?),
                        (_, Some(writer)) => {
                            let mut writer = writer.borrow_mut();
                            let mut write = writer.try_write()?.unwrap();
                            write.send(next, payload)?;
                            job.commit(write)?;
                        }
                        _ => drop(sender.send_async(&payload).await?),
                    }
                    OK
                });
                running.await.unwrap();
            }));
        }
        let limit = world.sleep(4 * SECOND);
        it.driver.run_until(join_until(&mut loops, limit));
        drop(loops);
        assert_eq!(runs.get(), 3 * first_jobs, "{way}");
        assert!(all.iter().all(|(to, _)| it.backlog_of(to) == 0), "{way}");
    }
}

/// The first workers are slower, so the backlog gathers in their topic while new jobs keep coming to the others.
fn drain_a_full_memory(count: usize, limit_bytes: u64, jobs: usize, burst: usize) {
    let world = Engine::simulated(1).memory_backlog_bytes(limit_bytes);
    let mut it = Fixture::open(world, Memory);
    let all = Vec::from_iter((0..count).map(|at| it.destination(&format!("t{at}"), Memory)));
    let workers = Vec::from_iter(all.iter().map(|to| it.default_workers(&to.0)));
    let (runs, world, mut loops) = (&Cell::new(0), &it.world, Vec::<Loop<'_>>::new());
    for (_, sender) in &all {
        loops.push(Box::pin(async move {
            for sent in 1..=jobs {
                let receipt = sender.send_async([2; 2_000]).await.unwrap();
                if sent % burst == 0 {
                    receipt.await.unwrap();
                }
            }
        }));
    }
    assert!(!(it.driver).run_until(join_until(&mut loops, world.sleep(SECOND))));
    for (at, workers) in workers.into_iter().enumerate() {
        let next = &all[(at + 1) % count].1;
        loops.push(Box::pin(async move {
            let running = workers.run_async(pending::<()>(), async |job| {
                runs.set(runs.get() + 1);
                if at == 0 {
                    world.sleep(Duration::from_micros(200)).await;
                }
                if let Some(hops) = job.payload()[0].checked_sub(1) {
                    next.send_async([hops; 2_000]).await?;
                }
                OK
            });
            running.await.unwrap();
        }));
    }
    (it.driver).run_until(join_until(&mut loops, world.sleep(60 * SECOND)));
    let explained = it.driver.run_until(it.engine.begin_explain());
    assert_eq!(runs.get(), 3 * jobs * count, "{explained:?}");
}

#[test]
fn two_workers_in_a_cycle_drain_a_small_memory() {
    drain_a_full_memory(2, 1 << 20, 1_000, 1);
}

#[test]
fn two_workers_in_a_cycle_drain_a_memory_that_bursts_keep_full() {
    drain_a_full_memory(
        2,
        volume(4, 16) << 20,
        volume(1_250, 5_000),
        volume(125, 500),
    );
}

#[test]
fn three_workers_in_a_cycle_drain_a_full_memory() {
    drain_a_full_memory(3, volume(4, 16) << 20, volume(875, 3_500), 1);
}

#[test]
fn three_workers_in_a_cycle_drain_a_small_memory() {
    drain_a_full_memory(3, 1 << 20, 1_000, 1);
}

#[test]
fn five_workers_in_a_cycle_drain_a_small_memory_that_bursts_keep_full() {
    drain_a_full_memory(5, 1 << 20, 600, 100);
}

#[test]
fn a_quota_holds_again_once_the_other_workers_of_a_cycle_have_stopped() {
    let mut it = Fixture::new(Memory);
    let [(a, to_a), (b, to_b)] = ["a", "b"].map(|name| it.destination(name, Memory));
    let mut loops = Vec::<Loop<'_>>::new();
    for (topic, next) in [(&a, &to_b), (&b, &to_a)] {
        let workers = it.default_workers(topic);
        it.update(topic, tiny_quota);
        loops.push(Box::pin(async move {
            let running = workers.run_async(pending::<()>(), async |job| {
                if let Some(rest) = job.payload().strip_prefix(b"x") {
                    next.send_async(rest).await?;
                }
                OK
            });
            running.await.unwrap();
        }));
    }
    to_a.try_send("xxxx").unwrap();
    (it.driver).run_until(join_until(&mut loops, it.world.sleep(SECOND)));
    assert_eq!([&a, &b].map(|to| it.backlog_of(to)), [0, 0]);

    drop(loops.pop());
    (0..5).for_each(|_| drop(to_a.try_send("x").unwrap()));
    (it.driver).run_until(join_until(&mut loops, it.world.sleep(SECOND)));
    assert_eq!([&a, &b].map(|to| it.backlog_of(to)), [1, 1]);
}

#[test]
fn a_chain_of_workers_keeps_its_backpressure() {
    let mut it = Fixture::new(Memory);
    let all = ["a", "b", "c"].map(|name| it.destination(name, Memory));
    let mut loops = Vec::<Loop<'_>>::new();
    for pair in all.windows(2) {
        let (workers, sender) = (it.default_workers(&pair[0].0), &pair[1].1);
        it.update(&pair[1].0, tiny_quota);
        let forward = async |_| sender.send_async("x").await.map(drop);
        loops.push(Box::pin(async move {
            drop(workers.run_async(pending::<()>(), forward).await)
        }));
    }
    (0..10).for_each(|_| drop(all[0].1.try_send("x").unwrap()));
    let limit = it.world.sleep(10 * SECOND);
    it.driver.run_until(join_until(&mut loops, limit));
    assert_eq!(all.each_ref().map(|to| it.backlog_of(&to.0)), [8, 1, 1]);
}

#[test]
fn a_follow_up_to_a_terminated_topic_makes_its_job_a_dead_letter_with_that_cause() {
    for way in ["sender", "producer", "accepted", "commit"] {
        let mut it = Fixture::new(Synced);
        let (topic, sender) = it.destination("t", Synced);
        let producer = RefCell::new(it.driver.run_until(topic.producer().begin()).unwrap());
        let (workers, writer) = (
            it.default_workers(&topic),
            it.writer_between(&topic, &topic),
        );
        it.send("a");
        let mut terminating = Some(topic.begin_terminate());
        if way != "accepted" {
            it.driver.run_until(terminating.take().unwrap()).unwrap();
        }
        let running = workers.run_async(it.world.sleep(3_600 * SECOND), async |job| {
            match way {
                "sender" => drop(sender.send_async("b").await?),
                "commit" => drop(commit(&job, &writer, &[&topic])?),
                _ => drop(producer.borrow_mut().send("b")?),
            }
            OK
        });
        it.driver.run_until(running).unwrap();
        assert_eq!(it.backlog_of(&topic), 0, "{way}");
        let (dead, _) = it.destination("t-s-DLQ", Synced);
        let mut dead = it.driver.run_until(dead.subscribe("s").begin()).unwrap();
        let letter = it.driver.run_until(dead.recv_message_async()).unwrap();
        let cause = letter.property(ERROR_PROPERTY).unwrap();
        assert!(cause.contains("terminated"), "{way}: {cause}");
        assert_eq!(letter.payload(), b"a");
    }
}

#[test]
fn the_failed_sends_of_a_job_that_runs_again_are_no_loss() {
    for (returns_ok, is_refused_by_then) in [(false, false), (false, true), (true, false)] {
        for earlier_losses in [0, 1] {
            let mut it = Fixture::new(Synced);
            let (topic, (_, sender)) = (it.topic.clone(), it.refusing());
            (0..earlier_losses).for_each(|_| drop(sender.try_send(too_late()).unwrap()));
            let workers = it.default_workers(&topic);
            it.send("a");
            let world = &it.world;
            let running = workers.run_async(world.sleep(10 * SECOND), async |job| {
                if job.attempt() > 1 {
                    return OK;
                }
                for _ in 0..3 {
                    sender.send_async(too_late()).await?;
                }
                if is_refused_by_then {
                    world.sleep(SECOND).await;
                }
                if returns_ok {
                    OK
                } else {
                    Err("it fails".into())
                }
            });
            let report = it.driver.run_until(running).unwrap();
            assert_eq!((report.failed, report.succeeded), (1, 1));
            assert_eq!(it.unseen_failures(), earlier_losses);
        }
    }
}

#[test]
fn refused_writes_are_counted_until_the_program_has_learnt_that_the_writer_has_stopped() {
    for look in ["never", "receipt", "flush", "write"] {
        let mut it = Fixture::new(Synced);
        let (out, _) = it.refusing();
        let mut writer = it.writer_between(&out, &out).into_inner();
        let receipts = [too_late(), Message::from("x")].map(|message| {
            let mut write = writer.try_write().unwrap().unwrap();
            write.send(&out, message).unwrap();
            write.commit()
        });
        it.run_briefly();
        match look {
            "receipt" => assert!(receipts[0].try_get().unwrap().is_err()),
            "flush" => assert!(it.driver.run_until(writer.flush_async()).is_err()),
            "write" => assert!(writer.try_write().is_err()),
            _ => {}
        }
        drop(writer);
        assert_eq!(it.unseen_failures(), if look == "never" { 2 } else { 0 });
    }
}

#[test]
fn the_input_of_a_failed_write_precedes_the_later_entries_of_its_key() {
    let mut it = Fixture::new(Synced);
    let (topic, (out, _)) = (it.topic.clone(), it.refusing());
    let consumer = topic.subscribe("s").kind(SubscriptionKind::KeyShared);
    let mut consumer = it.driver.run_until(consumer.begin()).unwrap();
    for (payload, key) in [("1", b"a"), ("2", b"a"), ("x", b"b"), ("3", b"a")] {
        (it.producer.send_message(Message::from(payload).key(key))).unwrap();
    }
    it.run_briefly();
    let receipts = [too_late(), Message::from("x")].map(|output| {
        (
            it.writer_between(&topic, &out),
            it.next(&mut consumer),
            output,
        )
    });
    let [first, second] = receipts.map(|(writer, input, output)| {
        let mut writer = writer.into_inner();
        let mut write = writer.try_write().unwrap().unwrap();
        write.send(&out, output).unwrap();
        write.ack(input.unwrap()).unwrap();
        write.commit()
    });
    it.driver.run_until(first).unwrap_err();
    assert_eq!(it.driver.run_until(second), Err(WriteError::Conflict));
    assert_eq!(letters(&it.take(&mut consumer)).replace('x', ""), "123");
}

#[test]
fn a_stream_of_writes_with_several_keys_recovers_from_a_conflict() {
    const COUNT: u8 = 120;
    let mut it = Fixture::new(Synced);
    let (topic, (out, _)) = (it.topic.clone(), it.destination("out", Synced));
    let consumer = topic.subscribe("s").kind(SubscriptionKind::KeyShared);
    let consumer = consumer.ack_timeout(SECOND).begin();
    let mut consumer = it.driver.run_until(consumer).unwrap();
    let mut writer = it.writer_between(&topic, &out).into_inner();
    for number in 0..COUNT {
        (it.producer
            .send_message(Message::new(&[number]).key(&[number % 3])))
        .unwrap();
    }
    it.run_briefly();
    // The first input times out. The shard gets its turns in the middle of each write.
    let mut inputs = vec![it.next(&mut consumer).unwrap()];
    it.driver.run_for(SECOND * 3 / 2);
    for _ in 0..COUNT {
        while inputs.len() < 4
            && let Some(input) = it.next(&mut consumer)
        {
            inputs.push(input);
            if inputs.len() == 2 {
                it.run_briefly();
            }
        }
        let mut write = writer.try_write().unwrap().unwrap();
        for input in inputs.drain(..) {
            write.send(&out, input.messages().next().unwrap()).unwrap();
            write.ack(input).unwrap();
        }
        drop(write.commit());
    }
    let mut results = it.driver.run_until(out.subscribe("s").begin()).unwrap();
    let mut numbers = letters(&it.take(&mut results)).into_bytes();
    numbers.sort_by_key(|it| it % 3);
    assert!(numbers.is_sorted_by_key(|it| (it % 3, *it)), "{numbers:?}");
    assert_eq!((numbers.len(), it.backlog_of(&topic)), (COUNT.into(), 0));
}

#[test]
fn a_refusal_by_the_call_stops_a_numbered_producer_and_a_full_queue_does_not() {
    for cause in ["disk", "size", "batch", "full"] {
        let mut it = Fixture::new(Synced);
        let (topic, sender) = it.destination("t", Synced);
        it.update(&topic, |it| it.deduplication_enabled = true);
        let open = || topic.producer().name("p").queue(2).begin();
        let mut producer = it.driver.run_until(open()).unwrap();
        let numbered = |sequence| Message::from("x").sequence(sequence);
        match cause {
            "disk" => {
                it.world.fault_of(0, Fault::Full);
                let large = vec![0; 200_000];
                while it.driver.run_until(sender.store_async(&large)).is_ok() {}
                let refused = producer.send_message(numbered(1));
                assert!(matches!(refused, Err(SendError::DiskFull { .. })));
                it.world.fault_of(0, Fault::Room);
                it.driver.run_for(2 * SECOND);
            }
            "size" => {
                let large = vec![0; 64 << 20];
                (producer.send_message(Message::new(&large).sequence(1))).unwrap_err();
            }
            "batch" => {
                drop((producer.send_batch([numbered(1).key(b"a"), numbered(2)])).unwrap_err())
            }
            _ => {
                while producer.try_send("x").is_ok() {}
                producer.send_message(numbered(1)).unwrap_err();
                it.run_briefly();
            }
        }
        if cause != "full" {
            let later = producer.send_message(numbered(3));
            assert!(matches!(later, Err(SendError::Closed { .. })), "{cause}");
            drop(producer);
            producer = it.driver.run_until(open()).unwrap();
        }
        let mut receipt = producer.send_message(numbered(1)).unwrap();
        it.driver.run_until(&mut receipt).unwrap();
        assert!(!receipt.is_duplicate(), "{cause}");
    }
}

/// Each loop forwards to the topic of the next, and the last is slow, so the stop finds sends waiting.
#[test]
fn one_stop_ends_a_random_chain_of_loops() {
    check_seeds_on(1, seeds(10), |seed| {
        let mut it = Fixture::open(Engine::simulated(seed), Memory);
        let all = Vec::from_iter((0..2 + it.world.below(4)).map(|at| {
            let durability = [Memory, Written, Synced][it.world.below(3) as usize];
            it.destination(&format!("t{at}"), durability)
        }));
        for (topic, _) in &all[1..] {
            let limit = 1 + it.world.below(100) as i64;
            it.update(topic, |it| it.backlog_quota.limit_size = limit);
        }
        (0..300).for_each(|_| drop(all[0].1.try_send("x").unwrap()));
        let (world, stop) = (&it.world, &Stop::new());
        let handled = Vec::from_iter(all.iter().map(|_| Cell::new(0)));
        let mut loops = Vec::<Loop<'_>>::new();
        for (at, (topic, _)) in all.iter().enumerate() {
            let (next, count) = (all.get(at + 1).map(|it| &it.1), &handled[at]);
            let stores = world.below(2) == 0;
            let handle = async move || {
                match next {
                    Some(next) if stores => drop(next.store_async("x").await.unwrap()),
                    Some(next) => drop(next.send_async("x").await.unwrap()),
                    None => world.sleep(SECOND / 10).await,
                }
                count.set(count.get() + 1);
            };
            if world.below(2) == 0 {
                let workers = topic.workers("s").concurrency(1 + world.below(3) as usize);
                let workers = it.driver.run_until(workers.begin()).unwrap();
                loops.push(Box::pin(async move {
                    let running = workers.run_async(stop.clone(), async |_| {
                        handle().await;
                        OK
                    });
                    assert_eq!(running.await.unwrap().unfinished, []);
                }));
                continue;
            }
            let consumer = topic.subscribe("s").initial(InitialPosition::Earliest);
            let mut consumer = it.driver.run_until(consumer.stop_on(stop).begin()).unwrap();
            loops.push(Box::pin(async move {
                while let Ok(message) = consumer.recv_message_async().await {
                    handle().await;
                    message.ack();
                }
                drop(consumer);
                if let Some(next) = next {
                    next.flush_async().await.unwrap();
                }
            }));
        }
        let time = Duration::from_millis(1 + world.below(1_000));
        assert!(
            !it.driver
                .run_until(join_until(&mut loops, world.sleep(time)))
        );
        assert!(!stop.is_stopped());
        stop.stop();
        assert!(stop.clone().is_stopped());
        let limit = world.sleep(5 * SECOND);
        assert!(it.driver.run_until(join_until(&mut loops, limit)));
        drop(loops);
        it.run_briefly();
        let mut sent = 300;
        for ((topic, _), handled) in all.iter().zip(&handled) {
            assert_eq!(handled.get() + it.backlog_of(topic), sent);
            sent = handled.get();
        }
    });
}

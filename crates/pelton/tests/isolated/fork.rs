//! Engines and handles in a forked child. A single test runs the cases one after the other, because
//! another test's thread could hold a lock of the standard library during the fork.

use std::fmt::Display;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use pelton::error::{ErrorKind, ReceiptError, SendError};
use pelton::producers::ProducerAccess;
use pelton::storage::Disk;
use pelton::{Builder, Durability, Engine, InitialPosition, RecvError, Verdict};
use pelton_sys::fork::run_in_child;
use tempfile::TempDir;

use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::{in_own_process, mappable};

const LONG: Duration = Duration::from_secs(60);

fn small(dir: &Path) -> Builder {
    Engine::builder(dir).segment_bytes(64 << 10)
}

#[track_caller]
fn assert_forked<T>(result: Result<T, impl Display>) {
    let error = result.err().expect("it fails").to_string();
    assert!(error.contains("forked"), "{error}");
}

/// Calls `child` with the child's copy of `handles`, and returns the parent's.
fn with_fork<T>(handles: T, child: impl FnOnce(T)) -> T {
    let mut handles = Some(handles);
    let wait = run_in_child(|| child(handles.take().unwrap()));
    assert!(wait(), "the child failed; run with --nocapture to see why");
    handles.unwrap()
}

#[test]
fn forks() {
    in_own_process(|| {
        for durability in [Durability::Memory, Durability::Synced] {
            let dir = tempfile::tempdir().unwrap();
            every_handle_fails_in_the_child_and_works_in_the_parent(durability, dir);
        }
        if let Some(dir) = mappable::mappable_dir() {
            every_handle_fails_in_the_child_and_works_in_the_parent(Durability::Written, dir);
        }
        for disk in [Disk::Auto, Disk::Pread] {
            a_driver_does_nothing_in_the_child(disk);
        }
        a_stage_fails_in_the_child();
        a_pool_fails_in_the_child();
        a_request_is_answered_only_in_the_parent();
        a_child_opens_an_engine_of_its_own();
        a_child_does_not_keep_the_directory_of_a_dead_parent_locked();
        forks_in_the_middle_of_traffic_do_not_hang();
    });
}

fn every_handle_fails_in_the_child_and_works_in_the_parent(durability: Durability, dir: TempDir) {
    let builder = small(&dir.path().join("data")).shards(2);
    let is_mapped = durability == Durability::Written;
    let engine = builder.mapped_tail(is_mapped).open().unwrap();
    let topic = engine.topic("t").durability(durability).open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let reader = topic.reader(InitialPosition::Earliest).open().unwrap();
    let guard = topic.subscribe("h").handler(|_| Verdict::Ack).unwrap();
    let forwarder = topic.forwarder().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let waiting = || topic.producer().access(ProducerAccess::WaitForExclusive);
    let (waiting, dropped) = (waiting().begin(), waiting().begin());
    let parts = engine.topic("parts").open_partitioned(2).unwrap();
    let all = (
        parts.sender().open().unwrap(),
        parts.subscribe("s").open().unwrap(),
    );
    engine.balance().history().unwrap();
    // Unless the topic is synced, these open the shared tail and get the consumer a lease.
    let sent = 600u32;
    for number in 0..sent {
        producer.send(number.to_le_bytes()).unwrap();
        if number % 50 == 49 {
            producer.flush().unwrap();
        }
    }
    let held = consumer.recv_message().unwrap();
    let memory = engine.begin_memory();

    let others = (reader, guard, forwarder, waiting, dropped, all, memory);
    let handles = (engine, topic, producer, consumer, held, others);
    let (engine, _topic, mut producer, mut consumer, held, _others) = with_fork(handles, |it| {
        let (engine, topic, mut producer, mut consumer, held, others) = it;
        let (mut reader, guard, _forwarder, waiting, _dropped, mut all, memory) = others;
        assert!(matches!(producer.send("x"), Err(SendError::Forked { .. })));
        assert_forked(producer.try_send("x"));
        assert_forked(producer.send_batch(["x", "y"]));
        assert_forked(producer.claim(8));
        assert_forked(consumer.recv_message());
        assert!(matches!(consumer.recv(), Err(RecvError::Forked { .. })));
        assert_forked(consumer.try_recv());
        assert_forked(consumer.for_each(1, |_| Verdict::Ack));
        held.ack();
        assert_forked(consumer.flush_acks());
        assert_forked(reader.read());
        assert_forked(reader.has_message_available());
        assert_forked(all.0.send("x"));
        assert_forked(all.1.recv());
        assert!(guard.detached().is_some());
        assert_forked(waiting.wait().unwrap());
        // The reply may have been taken when the request was sent.
        if let Err(error) = memory.wait().unwrap() {
            assert!(error.failed_with(ErrorKind::Forked, "reading statistics failed"));
        }
        assert_forked(topic.producer().open());
        assert_forked(topic.subscribe("new").open());
        assert_forked(topic.update_policy(|it| it.message_ttl_seconds = 1));
        assert_forked(engine.topic("new").open());
        assert_forked(engine.topic("parts").partition_count());
        assert_forked(engine.delete_topic("parts"));
        assert_forked(engine.move_topic("t", 0, "test"));
        assert_forked(engine.metrics());
        assert_forked(engine.topics());
        assert_forked(engine.explain());
        assert_forked(engine.balance().history());
        assert_forked(engine.backup(dir.path().join("backup")));
        assert!(engine.is_closed());
        assert_eq!(engine.shutdown(LONG).running, [0, 1]);
    });

    let error = small(&dir.path().join("data")).open().unwrap_err();
    assert!(error.to_string().contains("in use"), "{error}");
    held.ack();
    producer.send(sent.to_le_bytes()).unwrap().wait().unwrap();
    for number in 1..=sent {
        let message = consumer.recv_message().unwrap();
        assert_eq!(message.payload(), number.to_le_bytes());
        message.ack();
    }
    engine.topic("new").open().unwrap();
    assert!(engine.shutdown(LONG).clean);
}

fn a_driver_does_nothing_in_the_child(disk: Disk) {
    let dir = tempfile::tempdir().unwrap();
    let (engine, mut driver) = small(dir.path()).disk(disk).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
    let source = &mut SourceFd(&driver.as_raw_fd());
    (poll
        .registry()
        .register(source, Token(0), Interest::READABLE))
    .unwrap();
    let receipt = producer.send("x").unwrap();
    // The commit is now in flight.
    driver.run_once();

    // Only dropping them is a case of its own.
    let handles = with_fork((engine, driver, producer), drop);
    let (_engine, mut driver, _producer) = with_fork(handles, |it| {
        let (engine, mut driver, mut producer) = it;
        assert_eq!(driver.run_once(), pelton::threading::Work::default());
        driver.park(Duration::MAX);
        assert!(matches!(receipt.wait(), Err(ReceiptError::Unknown { .. })));
        assert_forked(receipt.wait());
        assert_forked(producer.flush());
        assert_forked(engine.topic("t").open());
        assert_forked(driver.run_until(producer.send_async("x")));
        assert_eq!(driver.shutdown(LONG), None);
    });

    while receipt.try_get().is_none() {
        if poll.poll(&mut events, Some(LONG)).is_ok() {
            assert!(!events.is_empty(), "the child has taken a wake-up");
        }
        driver.run_once();
    }
    receipt.wait().unwrap();
    assert!(driver.shutdown(LONG).unwrap().clean);
}

fn a_stage_fails_in_the_child() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut stage = topic.subscribe("s").exactly_once().open().unwrap();
    topic.producer().open().unwrap().send("x").unwrap();
    // The stage keeps the entry for its next receive.
    drop(stage.recv().unwrap());
    let mut stage = with_fork(stage, |mut stage| {
        assert_forked(stage.recv());
        assert_forked(stage.flush());
    });
    stage.recv().unwrap().ack();
}

fn a_pool_fails_in_the_child() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    drop(topic.subscribe("s").open().unwrap());
    let mut producer = topic.producer().open().unwrap();
    producer.send_batch(["a", "b"]).unwrap();
    for payload in ["c", "d"] {
        producer.send(payload).unwrap().wait().unwrap();
    }
    // One clone is in the middle of a batch, and the other in the middle of an offer.
    let mut clones = vec![topic.subscribe("s").open_shared().unwrap(); 2];
    let held = Vec::from_iter(clones.iter_mut().map(|it| it.recv_message().unwrap()));
    let (mut clones, _held) = with_fork((clones, held), |(mut clones, held)| {
        clones.push(clones[0].clone());
        for clone in &mut clones {
            assert!(matches!(
                clone.recv_message(),
                Err(RecvError::Forked { .. })
            ));
            assert_forked(clone.try_recv());
            assert_forked(clone.flush_acks());
            assert_forked(clone.seek(InitialPosition::Earliest));
        }
        assert_forked(pelton::consumers::Select::biased().recv(&mut clones));
        assert_forked(topic.subscribe("new").open_shared());
        held.into_iter().for_each(|it| it.nack());
        clones[0].stop();
    });
    let rest = Vec::from_iter(clones.iter_mut().map(|it| it.recv_message().unwrap()));
    assert_eq!([rest[0].payload(), rest[1].payload()], [b"b", b"d"]);
}

fn a_request_is_answered_only_in_the_parent() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let pending = producer.send_request("x", LONG).unwrap();
    let request = consumer.recv_message().unwrap();
    let sender = topic.sender().open().unwrap();
    let (mut pending, ..) = with_fork((pending, producer, consumer), |it| {
        assert_forked(sender.store("x"));
        let (mut pending, mut producer, consumer) = it;
        assert!(!request.reply("child"));
        assert_forked(pending.wait());
        assert_forked(producer.request("x", LONG));
        assert!(matches!(producer.send("x"), Err(SendError::Forked { .. })));
        assert_forked(pelton::consumers::Select::new().recv(&mut [consumer]));
    });
    assert!(request.reply("parent"));
    assert_eq!(pending.wait().unwrap().payload(), b"parent");
}

fn a_child_opens_an_engine_of_its_own() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let parent = small(dirs[0].path()).open().unwrap();
    parent.topic("t").open().unwrap();
    with_fork((), |()| {
        let error = small(dirs[0].path()).open().unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");
        let engine = small(dirs[1].path()).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        drop(topic.subscribe("s").open().unwrap());
        let mut producer = topic.producer().open().unwrap();
        producer.send("from the child").unwrap().wait().unwrap();
        assert!(engine.shutdown(LONG).clean);
    });
    let engine = small(dirs[1].path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let delivery = topic.subscribe("s").open().unwrap().recv().unwrap();
    assert_eq!(delivery.payload(), b"from the child");
}

fn a_child_does_not_keep_the_directory_of_a_dead_parent_locked() {
    let dir = tempfile::tempdir().unwrap();
    let (mut is_started, mut start) = std::io::pipe().unwrap();
    let (mut is_released, mut release) = std::io::pipe().unwrap();
    with_fork((), |()| {
        std::mem::forget(small(dir.path()).control(true).open().unwrap());
        drop(run_in_child(|| {
            start.write_all(&[0]).unwrap();
            is_released.read_exact(&mut [0]).unwrap();
        }));
    });
    is_started.read_exact(&mut [0]).unwrap();
    // It would also fail if the child kept the control socket alive.
    let reopened = small(dir.path()).control(true).open();
    release.write_all(&[0]).unwrap();
    reopened.unwrap();
}

fn forks_in_the_middle_of_traffic_do_not_hang() {
    let engine = Engine::in_memory().open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let consumer = topic.subscribe("s").open().unwrap();
    let mut handles = (topic.producer().open().unwrap(), consumer, engine);
    for round in 0..100 {
        // The large ones go through the queue.
        let payload = vec![round; [10, 20_000][usize::from(round) / 10 % 2]];
        (0..100).for_each(|_| drop(handles.0.send(&payload).unwrap()));
        let opening = topic.reader(InitialPosition::Latest).begin();
        (handles, _) = with_fork(
            (handles, opening),
            |((mut producer, mut consumer, _), _)| {
                assert_forked(producer.send(&payload));
                assert_forked(consumer.recv());
            },
        );
        for _ in 0..100 {
            let delivery = handles.1.recv().unwrap();
            assert_eq!(delivery.payload(), payload);
            delivery.ack();
        }
    }
}

//! Invalid input returns a typed, one-line error with a remedy, and loses nothing.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

use pelton::error::{ErrorKind, OpenError, SendError, TrySendError};
use pelton::producers::KEY_BYTES_MAX;
use pelton::{Durability, Engine, Message, RecvError, SubscriptionKind};

use crate::common::{LONG, memory, receive, shared, small, subscribed};
use crate::failed::Failed;
use crate::first_message::FirstMessage;

/// Asserts that the message is one descriptive line that contains `words`.
fn check_text(error: &dyn Error, words: &[&str]) {
    let text = error.to_string();
    assert!(!text.contains('\n') && text.len() > 30, "{text:?}");
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text:?}");
    }
}

#[test]
fn a_full_queue_returns_the_payload() {
    // The driver is not running, so the queue stays full.
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().queue(4).begin()).unwrap();
    for i in 0..4u8 {
        producer.try_send(vec![i]).unwrap();
    }
    let payload = vec![4u8; 100];
    let address = payload.as_ptr();
    let refused = producer.try_send(payload).unwrap_err();
    assert!(refused.is_full());
    check_text(&refused, &["full", "send()"]);
    let payload = refused.into_payload();
    assert_eq!(
        (payload.as_ptr(), payload.len()),
        (address, 100),
        "the same memory, untouched"
    );
    let error = producer.send(&payload).unwrap_err();
    assert_eq!(
        error,
        SendError::WouldBlock {
            topic: "t".to_owned()
        }
    );
    while driver.run_once().items > 0 {}
    producer.try_send(payload).unwrap();
    while driver.run_once().items > 0 {}
    for i in 0..5 {
        let delivery = consumer.try_recv().unwrap().expect("all five are there");
        assert_eq!(delivery.payload()[0], i);
        delivery.ack();
    }
}

#[test]
fn a_message_that_is_too_large_is_refused_and_the_next_one_passes() {
    let engine = Engine::in_memory().entry_bytes_max(1_000).open().unwrap();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let error = producer.send(vec![0; 995]).unwrap_err();
    assert_eq!(
        error,
        SendError::TooLarge {
            topic: "t".into(),
            bytes: 1_001,
            max: 1_000,
            option: "entry_bytes_max",
        }
    );
    check_text(
        &error,
        &["1001 bytes", "\"t\"", "at most 1000", "send less"],
    );
    let error = producer.try_send(vec![7; 995]).unwrap_err();
    assert!(matches!(
        &error,
        TrySendError::Failed {
            error: SendError::TooLarge { .. },
            ..
        }
    ));
    assert_eq!(error.into_payload(), vec![7; 995]);
    let error = producer
        .send_batch([Message::new(&[0; 500]); 2])
        .unwrap_err();
    assert!(
        matches!(error, SendError::TooLarge { bytes: 1_012, .. }),
        "{error}"
    );
    producer.send(vec![1; 994]).unwrap();
    producer.flush().unwrap();
    assert_eq!(receive(&mut consumer, 1), [vec![1; 994]]);
    assert_eq!(producer.sent(), 1, "refused entries take no number");
}

#[test]
fn an_entry_larger_than_the_memory_backlog_is_refused() {
    let engine = Engine::in_memory().memory_backlog_bytes(1 << 20);
    let engine = engine.open().unwrap();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let error = producer.send(vec![0; 2 << 20]).unwrap_err();
    check_text(&error, &["at most 524288", "Builder::memory_backlog_bytes"]);
    producer.send(vec![1; 500_000]).unwrap();
    producer.flush().unwrap();
    assert_eq!(receive(&mut consumer, 1), [vec![1; 500_000]]);
}

#[test]
fn invalid_options_are_named_and_create_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("data");
    let open = |builder: pelton::Builder| builder.open().unwrap_err();
    let error = open(Engine::builder(&dir).segment_bytes(70_000));
    check_text(&error, &["segment_bytes is 70000", "multiple of 4 KiB"]);
    let error = open(Engine::in_memory().memory_backlog_bytes(0));
    check_text(&error, &["memory_backlog_bytes is 0", "at least 64 KiB"]);
    let error = open(Engine::in_memory().entry_bytes_max(1));
    check_text(&error, &["entry_bytes_max is 1", "framing"]);
    assert!(!dir.exists());
}

#[test]
fn batches_and_keys_out_of_range_are_refused() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let error = producer.send_batch::<Message<'_>>([]).unwrap_err();
    check_text(&error, &["0 messages", "1 to 100000"]);
    let error = producer
        .send_batch((0..100_001).map(|_| Message::new(b"")))
        .unwrap_err();
    assert!(
        matches!(
            error,
            SendError::BatchSize {
                messages: 100_001,
                ..
            }
        ),
        "{error}"
    );
    let key = vec![0; KEY_BYTES_MAX + 1];
    let error = producer
        .send_message(Message::new(b"x").key(&key))
        .unwrap_err();
    check_text(&error, &["65535 bytes", "65534"]);
    producer
        .send_message(Message::new(b"x").key(&key[1..]))
        .unwrap();
    producer
        .send_batch((0..100_000).map(|_| Message::new(b"")))
        .unwrap();
    for messages in [1, 100_000] {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        assert_eq!(delivery.message_count(), messages);
        delivery.ack();
    }
}

#[test]
fn invalid_names_are_refused() {
    let engine = memory();
    let long = "x".repeat(513);
    for name in ["", " a", "b ", "c\nd", long.as_str()] {
        let error = engine.topic(name).open().unwrap_err();
        assert!(error.failed_with(ErrorKind::Invalid, "its name"), "{error}");
        check_text(&error, &["opening topic", "name"]);
        let topic = engine.topic("fine").open().unwrap();
        let error = topic.subscribe(name).open().unwrap_err();
        assert!(
            error.failed_with(ErrorKind::Invalid, "the subscription's name"),
            "{error}"
        );
    }
    engine
        .topic("persistent://public/default/Grüße, 世界")
        .open()
        .unwrap();
}

#[test]
fn a_topics_durability_cannot_change() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let engine = small(directory.path()).open().unwrap();
        if round == 0 {
            engine
                .topic("t")
                .durability(Durability::Written)
                .open()
                .unwrap();
        }
        let synced = engine.topic("t").durability(Durability::Synced);
        let error = synced.open().unwrap_err();
        let text = r#"opening topic "t" failed: it has durability Written, not Synced"#;
        assert!(error.failed_with(ErrorKind::Conflict, text), "{error}");
        let remedy = "durability(Durability::Written)";
        check_text(&error, &["\"t\"", remedy, "Synced", "delete it first"]);
    }
}

#[test]
fn consumer_busy_errors_suggest_a_subscription_kind() {
    let engine = memory();
    let (topic, first) = subscribed(&engine, "t", "s");
    let error = topic.subscribe("s").open().unwrap_err();
    check_text(&error, &["Exclusive", "kind(SubscriptionKind::Shared)"]);
    drop(first);
    let (_, shared) = shared(&engine, "t", "s");
    let error = topic.subscribe("s").open().unwrap_err();
    check_text(&error, &["are Shared", "kind(SubscriptionKind::Shared)"]);
    drop(shared);
}

#[test]
fn the_advice_for_workers_names_only_their_own_options() {
    use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    for (kind, workers, advice) in [
        (Exclusive, topic.workers("s"), "another subscription"),
        (Failover, topic.workers("s"), "another subscription"),
        (Shared, topic.workers("s").by_key(), "leave out by_key()"),
        (KeyShared, topic.workers("s"), "add by_key()"),
        (KeyShared, topic.workers("s").by_key(), "not pools"),
    ] {
        let _other = topic.subscribe("s").kind(kind).open().unwrap();
        let error = workers.open().unwrap_err();
        check_text(&error, &[advice]);
        assert!(!error.to_string().contains("kind("), "{error}");
    }
}

#[test]
fn an_engine_in_memory_refuses_durable_topics() {
    let engine = memory();
    for asked in [Durability::Written, Durability::Synced] {
        let error = engine.topic("t").durability(asked).open().unwrap_err();
        let text = format!(r#"opening topic "t" with durability {asked:?} failed"#);
        assert!(error.failed_with(ErrorKind::Invalid, &text), "{error}");
        check_text(&error, &["Engine::builder"]);
    }
    assert_eq!(
        engine.topic("t").open().unwrap().durability(),
        Durability::Memory
    );
}

#[test]
fn sizes_out_of_range_are_refused() {
    let engine = memory();
    let (topic, _) = subscribed(&engine, "t", "s");
    for queue in [0, 1, 65_537, usize::MAX] {
        let error = topic.producer().queue(queue).open().unwrap_err();
        assert!(
            error.failed_with(ErrorKind::Invalid, "invalid queue size"),
            "{error}"
        );
        check_text(&error, &["65536"]);
    }
    for window in [0, u32::MAX] {
        let error = topic.subscribe("w").window(window).open().unwrap_err();
        assert!(
            error.failed_with(ErrorKind::Invalid, "invalid window"),
            "{error}"
        );
        check_text(&error, &["1048576"]);
    }
}

#[test]
fn deleting_missing_or_used_objects_fails() {
    let engine = memory();
    let (topic, consumer) = subscribed(&engine, "t", "s");
    let error = engine.delete_topic("u").unwrap_err();
    assert!(error.failed_with(
        ErrorKind::NotFound,
        r#"deleting topic "u" failed: not found"#
    ));
    let error = engine.delete_topic("t").unwrap_err();
    check_text(&error, &["topic", "\"t\"", "close them first"]);
    let error = topic.unsubscribe("s").unwrap_err();
    assert!(
        error.failed_with(
            ErrorKind::Busy,
            "failed: 1 producer(s) or consumer(s) use it"
        ),
        "{error}"
    );
    drop(consumer);
    topic.unsubscribe("s").unwrap();
    assert!(
        topic
            .unsubscribe("s")
            .failed_with(ErrorKind::NotFound, "not found")
    );
    engine.delete_topic("t").unwrap();
    let error = topic.producer().open().unwrap_err();
    assert!(
        error.failed_with(ErrorKind::NotFound, "was deleted"),
        "{error}"
    );
    let error = topic
        .subscribe("s")
        .kind(SubscriptionKind::Shared)
        .open()
        .unwrap_err();
    assert!(
        error.failed_with(ErrorKind::NotFound, "was deleted"),
        "{error}"
    );
}

#[test]
fn every_handle_reports_a_closed_engine() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    producer.send("last").unwrap().wait().unwrap();
    engine.shutdown(LONG);
    assert!(
        engine
            .topic("u")
            .open()
            .failed_with(ErrorKind::Closed, "closed")
    );
    assert!(
        engine
            .delete_topic("t")
            .failed_with(ErrorKind::Closed, "closed")
    );
    assert!(engine.metrics().is_err());
    assert!(
        topic
            .producer()
            .open()
            .failed_with(ErrorKind::Closed, "closed")
    );
    assert!(
        topic
            .subscribe("s")
            .open()
            .failed_with(ErrorKind::Closed, "closed")
    );
    let error = producer.send("late").unwrap_err();
    assert_eq!(
        error,
        SendError::Closed {
            topic: "t".to_owned()
        }
    );
    assert_eq!(
        producer.try_send("late").unwrap_err().into_payload(),
        "late"
    );
    // Entries dispatched before the shutdown can still be received.
    while let Ok(delivery) = consumer.recv() {
        assert_eq!(delivery.payload(), b"last");
        delivery.ack();
    }
    let error = consumer.try_recv().unwrap_err();
    assert!(matches!(error, RecvError::Closed { .. }));
    check_text(
        &error,
        &["\"t\"", "\"s\"", "engine is closed", "end the loop"],
    );
    assert!(consumer.flush_acks().is_err());
}

#[test]
fn a_directory_has_one_engine_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let error = small(directory.path()).open().unwrap_err();
    check_text(&error, &[&directory.path().display().to_string()]);
    assert!(matches!(error, OpenError::Lock(_)), "{error:?}");
    drop(engine);
    small(directory.path()).open().unwrap();
}

#[test]
fn a_directory_that_cannot_be_written_is_refused() {
    let error = Engine::builder("/proc/pelton").open().unwrap_err();
    check_text(&error, &["/proc/pelton"]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    std::fs::write(&file, "not a directory").unwrap();
    let error = Engine::builder(&file).open().unwrap_err();
    check_text(&error, &[&file.display().to_string()]);
    assert_eq!(std::fs::read(&file).unwrap(), b"not a directory");
}

/// A read-only bind mount, needed because root ignores permission bits.
struct ReadOnly(PathBuf);

impl ReadOnly {
    fn mount(path: &Path) -> Result<ReadOnly, String> {
        run(Command::new("mount").arg("--bind").args([path, path]))?;
        let mounted = ReadOnly(path.to_owned());
        run(Command::new("mount")
            .args(["-o", "remount,ro,bind"])
            .arg(path))
        .map(|()| mounted)
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg(&self.0)) {
            eprintln!("{error}");
        }
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| error.to_string())?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    output.status.success().then_some(()).ok_or(stderr)
}

#[test]
fn a_read_only_directory_is_refused_and_unchanged() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    std::fs::create_dir(&path).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o555)).unwrap();
    let probe = path.join("probe");
    let _mounted = match std::fs::write(&probe, "") {
        Err(_) => None,
        Ok(()) => {
            std::fs::remove_file(&probe).unwrap();
            match ReadOnly::mount(&path) {
                Ok(mounted) => Some(mounted),
                Err(why) => {
                    crate::skip::skip("mount", why);
                    return;
                }
            }
        }
    };
    assert!(std::fs::write(&probe, "").is_err());
    let error = small(&path).open().unwrap_err();
    check_text(&error, &[&path.display().to_string(), "check"]);
    assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
}

#[test]
fn foreign_files_prevent_opening_and_are_left_intact() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let (topic, _) = subscribed(&engine, "t", "s");
    topic
        .producer()
        .open()
        .unwrap()
        .send("kept")
        .unwrap()
        .wait()
        .unwrap();
    drop(engine);
    let foreign = [
        directory.path().join("notes.txt"),
        directory.path().join("shard-0").join("seg-copy.log"),
        directory.path().join("shard-0").join("core.1234"),
    ];
    // Each file prevents opening, and is named in the error.
    for path in &foreign {
        std::fs::write(path, "foreign").unwrap();
        let error = small(directory.path()).open().unwrap_err();
        assert!(matches!(error, OpenError::Foreign { .. }), "{error:?}");
        check_text(
            &error,
            &[&path.display().to_string(), "the right directory"],
        );
        assert_eq!(std::fs::read(path).unwrap(), b"foreign");
        std::fs::remove_file(path).unwrap();
    }
    let engine = small(directory.path()).open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    assert_eq!(receive(&mut consumer, 1), [b"kept"]);
}

#[test]
fn a_zero_read_limit_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let error = Engine::builder(dir.path())
        .reads_in_flight_bytes(0)
        .open()
        .unwrap_err();
    assert!(
        error.to_string().contains("reads_in_flight_bytes is 0"),
        "{error}"
    );
}

/// Calls with each type of error, in a function that names only `pelton::Result`.
fn round_trip(engine: &Engine, payload: &[u8]) -> pelton::Result<Vec<u8>> {
    let topic = engine.topic("t").open()?;
    let mut consumer = topic.subscribe("s").open()?;
    topic.sender().open()?.store(payload)?;
    let mut producer = topic.producer().open()?;
    producer.send(payload)?.wait()?;
    producer.try_send(payload)?;
    topic.begin_policy().wait()??.check()?;
    pelton::consumers::KeyRange::new(0, 9)?;
    pelton::storage::Disk::parse("pread")?;
    let message = consumer.recv_message()?;
    let _: pelton::Position = message.position().to_string().parse()?;
    Ok(message.payload().to_vec())
}

#[test]
fn every_error_converts_and_keeps_its_text() -> pelton::Result<()> {
    let engine = Engine::in_memory().open()?;
    assert_eq!(round_trip(&engine, b"x")?, b"x");

    let topic = engine.topic("ended").open()?;
    let (mut consumer, sender) = (topic.subscribe("s").open()?, topic.sender().open()?);
    topic.terminate()?;
    let stored = sender.store("x").unwrap_err();
    let received = consumer.recv().unwrap_err();
    let parsed = "x".parse::<pelton::Position>().unwrap_err();
    let opened = Engine::in_memory().shards(0).open().unwrap_err();
    fn check(error: impl Into<pelton::Error> + ToString, kind: ErrorKind) {
        let (text, error) = (error.to_string(), error.into());
        assert_eq!((error.kind(), error.to_string()), (kind, text));
    }
    check(stored, ErrorKind::Terminated);
    check(received.clone(), ErrorKind::EndOfTopic);
    check(parsed, ErrorKind::Invalid);
    check(opened, ErrorKind::Invalid);
    check(pelton::error::TrySendError::Full(()), ErrorKind::QueueFull);
    let error = pelton::Error::from(received.clone());
    assert_eq!(error.downcast_ref(), Some(&received));
    let of_job = pelton::workers::JobError::from(error);
    assert_eq!(of_job.text(), received.to_string());
    assert_eq!(size_of::<pelton::Result<()>>(), size_of::<usize>());
    Ok(())
}

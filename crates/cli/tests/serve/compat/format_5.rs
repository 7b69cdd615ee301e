//! Log format 5: attempts and ids, with the settings that came with them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use pelton::{Consumer, DeadLetter, Engine, Message, SubscriptionKind, Topic};
use pelton_testkit::TIMEOUT;

use super::{library, open, unpack_from};
use crate::first_message::FirstMessage;

fn worker(jobs: &Topic) -> Consumer {
    jobs.subscribe("workers")
        .kind(SubscriptionKind::Shared)
        .manual_permits()
        .open()
        .unwrap()
}

/// Leaves the job "a" with two nacks, and "b" acked by an atomic write that has sent "c".
fn write(engine: &Engine) {
    let jobs = open(engine, "format-5");
    jobs.update_policy(|it| it.dead_letter = Some(DeadLetter::default()))
        .unwrap();
    jobs.set_id_window(Duration::MAX, 10).unwrap();
    jobs.set_compaction(true).unwrap();
    drop(jobs.subscribe("lossy").keep_newest(1).open().unwrap());
    let (mut worker, mut producer) = (worker(&jobs), jobs.producer().open().unwrap());
    for id in [b"a", b"b"] {
        producer
            .send_message(Message::new(id).id(id).key(b"key"))
            .unwrap();
    }
    worker.grant(3).unwrap();
    let [a, b] = [(); 2].map(|()| worker.recv().unwrap());
    a.nack();
    worker.recv().unwrap().nack_after(Duration::from_millis(1));
    let mut writer = engine
        .atomic_writer()
        .source(&jobs)
        .destination(&jobs)
        .open()
        .unwrap();
    let mut write = writer.write().unwrap();
    write
        .send(&jobs, Message::new(b"c").id(b"c").key(b"key"))
        .unwrap();
    write.ack(b).unwrap();
    write.commit().wait().unwrap();
}

fn check(data: &Path) {
    let engine = library(data).open().unwrap();
    let jobs = open(&engine, "format-5");
    let (mut worker, mut producer) = (worker(&jobs), jobs.producer().open().unwrap());
    worker.grant(2).unwrap();
    let mut left = [(); 2].map(|()| worker.recv().unwrap());
    left.sort_by_key(|it| it.position());
    assert_eq!(
        left.each_ref()
            .map(|it| (it.payload()[0], it.redelivery_count())),
        [(b'a', 2), (b'c', 0)]
    );
    for job in &left {
        let again = producer
            .send_message(Message::new(b"").id(job.payload()))
            .unwrap();
        assert_eq!(again.wait(), Ok(job.position()));
    }
    producer
        .send_message(Message::new(b"d").key(b"key"))
        .unwrap()
        .wait()
        .unwrap();
    for subscribe in [
        jobs.subscribe("lossy"),
        jobs.subscribe("late").read_compacted(),
    ] {
        assert_eq!(subscribe.open().unwrap().recv().unwrap().payload(), b"d");
    }
}

#[test]
#[ignore = "writes the fixture to the file that FREEZE_TO names"]
fn freeze_format_5() {
    let data = tempfile::tempdir().unwrap();
    let engine = library(data.path()).open().unwrap();
    write(&engine);
    assert!(engine.shutdown(TIMEOUT).clean);
    let mut tar = Command::new("tar");
    tar.arg("-czf")
        .arg(std::env::var_os("FREEZE_TO").unwrap())
        .arg("-C")
        .arg(data.path())
        .arg(".");
    assert!(tar.status().unwrap().success());
}

#[test]
fn the_fixture_of_format_5_opens() {
    check(unpack_from("format-5", "jobs").path());
}

#[test]
fn older_logs_continue_in_format_5() {
    for data in [super::unpack("library"), unpack_from("format-4", "packed")] {
        let engine = library(data.path()).open().unwrap();
        write(&engine);
        assert!(engine.shutdown(TIMEOUT).clean);
        drop(engine);
        assert_eq!(std::fs::read(data.path().join("FORMAT")).unwrap(), b"7\n");
        check(data.path());
    }
}

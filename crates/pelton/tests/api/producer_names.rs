//! Limits on the producer names that deduplication remembers.

use pelton::policy::DeduplicationLimits;
use pelton::{Engine, InitialPosition, Message, Producer, Topic};

use crate::common::{LONG, copy_dir, copy_open_dir, memory, receive, small, subscribed};

fn at_most(names: u32) -> Option<DeduplicationLimits> {
    let mut limits = DeduplicationLimits::default();
    limits.max_idle_names = names;
    Some(limits)
}

fn limited(engine: &Engine, names: u32) -> Topic {
    let topic = engine.topic("t").open().unwrap();
    topic
        .update_policy(|it| it.deduplication_enabled = true)
        .unwrap();
    topic
        .update_policy(|it| it.deduplication_limits = at_most(names))
        .unwrap();
    topic
}

fn send(topic: &Topic, name: &str, sequence: u64) -> Producer {
    let mut producer = topic.producer().name(name).open().unwrap();
    producer
        .send_message(Message::from(name).sequence(sequence))
        .unwrap();
    producer.flush().unwrap();
    producer
}

fn visit(topic: &Topic, names: &[&str], sequence: u64) {
    for name in names {
        send(topic, name, sequence).close().unwrap();
    }
}

fn sequences<const N: usize>(topic: &Topic, names: [&str; N]) -> [Option<u64>; N] {
    let producers = names.map(|name| topic.producer().name(name).open().unwrap());
    producers.map(|it| it.last_sequence())
}

#[test]
fn a_name_stays_while_any_of_its_producers_is_open() {
    let engine = memory();
    let topic = limited(&engine, 1);
    topic
        .update_policy(|it| it.deduplication_limits = None)
        .unwrap();
    let _open = send(&topic, "a", 1);
    topic
        .update_policy(|it| it.deduplication_limits = at_most(1))
        .unwrap();
    visit(&topic, &["a", "b", "c"], 2);
    topic
        .producer()
        .name("silent")
        .open()
        .unwrap()
        .close()
        .unwrap();
    assert_eq!(sequences(&topic, ["a", "b", "c"]), [Some(2), None, Some(2)]);
}

#[test]
fn neither_a_move_nor_a_restart_brings_a_forgotten_sequence_back() {
    let dir = tempfile::tempdir().unwrap();
    let open = || small(dir.path()).shards(2).open().unwrap();
    let engine = open();
    let topic = limited(&engine, 2);
    topic
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    visit(&topic, &["a", "b", "c"], 100);
    let again = send(&topic, "a", 1);
    engine
        .move_topic("t", 1 - topic.shard() as u32, "test")
        .unwrap();
    again.close().unwrap();
    assert!(engine.shutdown(LONG).clean);

    let engine = open();
    let topic = engine.topic("t").open().unwrap();
    visit(&topic, &["d"], 5);
    assert_eq!(
        sequences(&topic, ["a", "b", "c", "d"]),
        [Some(1), None, None, Some(5)]
    );
}

#[test]
fn a_crash_after_an_accepted_loss_brings_no_forgotten_name_back() {
    let root = tempfile::tempdir().unwrap();
    let [dir, earlier, crashed] = ["dir", "earlier", "crashed"].map(|it| root.path().join(it));
    let log = dir.join("shard-0");
    visit(&limited(&small(&dir).open().unwrap(), 1), &["a"], 7);
    copy_dir(&log, &earlier);
    visit(
        &limited(&small(&dir).open().unwrap(), 1),
        &["b", "c", "d", "e", "f", "g"],
        7,
    );
    std::fs::remove_dir_all(&log).unwrap();
    copy_dir(&earlier, &log);

    let _before_any_turn = small(&dir).accept_loss(true).open_driven().unwrap();
    copy_open_dir(&dir, &crashed);
    let error = small(&crashed).open().unwrap_err().to_string();
    assert!(error.contains("files were truncated or removed"), "{error}");
    for accepts_loss in [true, false] {
        let engine = small(&crashed).accept_loss(accepts_loss).open().unwrap();
        assert_eq!(sequences(&engine.topic("t").open().unwrap(), ["a"]), [None]);
        engine.abort();
    }
}

#[test]
fn added_partitions_have_the_limits() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    topic
        .update_policy(|it| it.deduplication_limits = at_most(1))
        .unwrap();
    topic
        .update_policy(|it| it.deduplication_enabled = true)
        .unwrap();
    for topic in engine.topic("t").open_partitioned(2).unwrap().partitions() {
        visit(topic, &["a", "b"], 1);
        assert_eq!(sequences(topic, ["a", "b"]), [None, Some(1)]);
    }
}

#[test]
fn the_outputs_of_a_stage_are_never_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    for (run, names) in [(1, ["a", "b"]), (2, ["c", "d"])] {
        let engine = small(dir.path()).open().unwrap();
        let (target, source) = (limited(&engine, 1), engine.topic("source").open().unwrap());
        let (_, mut outputs) = subscribed(&engine, "t", "s");
        visit(&target, &names, 1);
        for name in ["keeps", "stage"] {
            source
                .create_subscription(name, InitialPosition::Earliest)
                .unwrap();
        }
        source.seek("stage", InitialPosition::Earliest).unwrap();
        let input = run.to_string();
        (source.update_policy(|it| it.deduplication_enabled = true)).unwrap();
        visit(&source, &[&input], 1);
        let mut stage = source.subscribe("stage").exactly_once().open().unwrap();
        let mut to = target.forwarder().unwrap();
        for _ in 0..run {
            let entry = stage.recv().unwrap();
            entry.forward_entry(&mut to).unwrap();
            entry.ack();
        }
        stage.flush().unwrap();
        assert_eq!(
            receive(&mut outputs, 3),
            [names[0], names[1], &input].map(str::as_bytes)
        );
        outputs.close().unwrap();
        assert!(engine.shutdown(LONG).clean);
    }
}

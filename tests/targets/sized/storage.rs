//! Disk use, restarts, cold reads and moves.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use pelton::stats::Counter;
use pelton::{Consumer, Engine, Message, SubscriptionKind};

use super::run::{
    LARGE, LONG, Run, SMALL, ack, backlog, backlogged, consumed, memory_mib, mib, percentile,
    segment_bytes, send, subscribe, total,
};
use crate::bound::Bound::{Resource, Timing};

/// One for each unacked message beside the hot topic.
const ROUNDS: u64 = 80;
const INTERLEAVED_TOPICS: u64 = 100;
const MOVES: usize = 200;

pub(super) fn beside_unacked(run: &Run) {
    let engine = run.open(1);
    let mut other = backlogged(&engine, "other");
    let consumer = subscribe(&engine, "hot", SubscriptionKind::Exclusive);
    send_and_ack(run, &engine, consumer, ROUNDS, || {
        send(&mut other, SMALL, 1)
    });
    assert_eq!(backlog(&engine, "other"), ROUNDS);
}

pub(super) fn behind_unacked(run: &Run) {
    let engine = run.open(1);
    send(&mut backlogged(&engine, "hot"), SMALL, 1);
    let mut consumer = subscribe(&engine, "hot", SubscriptionKind::Shared);
    consumer.recv().unwrap().keep();
    send_and_ack(run, &engine, consumer, 1, || {});
    assert_eq!(backlog(&engine, "hot"), 1);
}

pub(super) fn behind_delayed(run: &Run) {
    let engine = run.open(1);
    let consumer = subscribe(&engine, "hot", SubscriptionKind::Shared);
    let mut producer = engine
        .topic("hot")
        .open()
        .unwrap()
        .producer()
        .open()
        .unwrap();
    let delayed = Message::new(SMALL).deliver_after(Duration::from_secs(86_400));
    producer.send_message(delayed).unwrap().wait().unwrap();
    send_and_ack(run, &engine, consumer, 1, || {});
    assert_eq!(backlog(&engine, "hot"), 1);
}

/// Passes the row's size through topic `hot`, while `live` small messages end up unacked.
fn send_and_ack(
    run: &Run,
    engine: &Engine,
    mut consumer: Consumer,
    live: u64,
    mut each_round: impl FnMut() + Send,
) {
    let mut producer = engine
        .topic("hot")
        .open()
        .unwrap()
        .producer()
        .open()
        .unwrap();
    let messages = run.size / ROUNDS / LARGE.len() as u64;
    let mut peak = 0;
    let mut packs = BTreeMap::new();
    thread::scope(|scope| {
        let receiver = scope.spawn(|| {
            ack(&mut consumer, ROUNDS * messages);
            consumer.flush_acks().unwrap();
            run.wait_for_packs();
        });
        scope.spawn(|| {
            for _ in 0..ROUNDS {
                each_round();
                send(&mut producer, LARGE, messages);
            }
        });
        while !receiver.is_finished() {
            peak = peak.max(run.disk_bytes(""));
            packs.extend(run.files("pack-").map(|(path, file)| (path, file.len())));
            thread::sleep(Duration::from_millis(5));
        }
    });
    let allowed = 1.5 * mib(live * SMALL.len() as u64) + mib(8 * segment_bytes());
    run.target("peak_disk_mib", mib(peak), Resource(allowed));
    // The live messages may be rewritten, into packs of at least two pages.
    let rewritten = packs.values().sum::<u64>() as f64;
    run.target(
        "rewritten_kib",
        rewritten / 1_024.0,
        Resource(16.0 * live as f64),
    );
    run.note("peak_memory_mib", memory_mib("VmHWM"));
}

pub(super) fn write_acked(run: &Run) {
    let engine = run.open(1);
    let mut other = backlogged(&engine, "backlog");
    let (hot, _guard) = consumed(&engine, "hot");
    let mut producer = hot.producer().open().unwrap();
    for _ in 0..40 {
        send(&mut other, SMALL, 1);
        send(&mut producer, SMALL, run.size / 40);
    }
    run.save(memory_mib("VmHWM"));
    engine.abort();
}

pub(super) fn restart_acked(run: &Run) {
    restart(run, 40, run.saved());
}

pub(super) fn write_backlog(run: &Run) {
    let engine = run.open(1);
    let start = Instant::now();
    send(&mut backlogged(&engine, "backlog"), SMALL, run.size);
    run.note(
        "written_per_s",
        run.size as f64 / start.elapsed().as_secs_f64(),
    );
    run.note("writer_peak_memory_mib", memory_mib("VmHWM"));
    engine.abort();
}

pub(super) fn restart_backlog(run: &Run) {
    restart(run, run.size, 200.0);
}

/// Measures from the open after a crash to the first delivery.
fn restart(run: &Run, entries: u64, memory_mib_max: f64) {
    let start = Instant::now();
    let engine = run.open(1);
    let mut consumer = subscribe(&engine, "backlog", SubscriptionKind::Exclusive);
    consumer.recv().unwrap().keep();
    run.target("seconds", start.elapsed().as_secs_f64(), Timing(2.0));
    run.target(
        "peak_memory_mib",
        memory_mib("VmHWM"),
        Resource(memory_mib_max),
    );
    assert_eq!(backlog(&engine, "backlog"), entries);
}

pub(super) fn write_interleaved(run: &Run) {
    let engine = run.open(1);
    let topics = (0..INTERLEAVED_TOPICS).map(|index| backlogged(&engine, &format!("t{index}")));
    let mut producers = Vec::from_iter(topics);
    for _ in 0..run.size / INTERLEAVED_TOPICS {
        for producer in &mut producers {
            producer.send(SMALL).unwrap();
        }
    }
    producers.into_iter().for_each(|it| it.close().unwrap());
    run.pack_all(&engine, 0);
    assert!(engine.shutdown(LONG).stored);
}

pub(super) fn cold_drain(run: &Run) {
    let engine = run.open(1);
    run.wait_for_packs();
    // All topics are alike. Their stored bytes include entry headers and index pages.
    let stored = run.disk_bytes("pack-") / INTERLEAVED_TOPICS;
    let messages = run.size / INTERLEAVED_TOPICS;
    let earlier = total(&engine, Counter::BytesRead);
    let mut consumer = subscribe(&engine, "t50", SubscriptionKind::Exclusive);
    ack(&mut consumer, messages);
    let read = (total(&engine, Counter::BytesRead) - earlier) as f64;
    run.target("read_per_stored_byte", read / stored as f64, Resource(1.5));
    run.note(
        "read_per_payload_byte",
        read / (messages * SMALL.len() as u64) as f64,
    );
}

pub(super) fn move_backlog(run: &Run) {
    let engine = run.open(2);
    let mut producer = backlogged(&engine, "t");
    let messages = run.size / LARGE.len() as u64;
    let topic = engine.topic("t").open().unwrap();
    let move_topic = || {
        engine
            .move_topic("t", 1 - topic.shard() as u32, "benchmark")
            .unwrap()
    };
    send(&mut producer, LARGE, messages);
    run.wait_for_packs();
    let earlier = total(&engine, Counter::BytesWritten);
    let first = move_topic();
    // It copies what is still in the log: the budget, a segment that is due, and the open one.
    let written = mib(total(&engine, Counter::BytesWritten) - earlier);
    run.target(
        "first_written_mib",
        written,
        Resource(mib(4 * segment_bytes())),
    );
    run.note("first_pause_ms", first.pause_ns as f64 / 1e6);

    run.pack_all(&engine, topic.shard() as u32);
    let earlier = total(&engine, Counter::BytesWritten);
    let start = Instant::now();
    let pauses = std::iter::repeat_with(|| {
        producer.send(SMALL).unwrap();
        move_topic().pause_ns as f64 / 1e6
    });
    let pauses = Vec::from_iter(pauses.take(MOVES));
    run.note(
        "packed_move_ms",
        start.elapsed().as_secs_f64() * 1e3 / MOVES as f64,
    );
    let written = mib(total(&engine, Counter::BytesWritten) - earlier) / MOVES as f64;
    run.target("packed_written_mib", written, Resource(1.0));
    run.target("packed_pause_p99_ms", percentile(99, pauses), Timing(5.0));
    producer.flush().unwrap();
    assert_eq!(backlog(&engine, "t"), messages + MOVES as u64);
}

/// Has the default options at every scale.
pub(super) fn small_engine(run: &Run) {
    let [data, copy] = ["data", "copy"].map(|name| run.dir.join(name));
    let (engine, mut producer) = run.phase("create", || {
        let engine = Engine::builder(&data).open().unwrap();
        let mut producer = backlogged(&engine, "t");
        send(&mut producer, SMALL, 1);
        run.wait_for_packs();
        (engine, producer)
    });
    run.target("disk_mib", mib(allocated_bytes(&data)), Resource(16.0));
    send(&mut producer, LARGE, 1_000);
    run.phase("backup", || engine.backup(&copy).unwrap());
    run.target("backup_mib", mib(allocated_bytes(&copy)), Resource(16.0));
    let restored = Engine::builder(&copy).open().unwrap();
    ack(
        &mut subscribe(&restored, "t", SubscriptionKind::Exclusive),
        1_001,
    );
}

fn allocated_bytes(path: &Path) -> u64 {
    let children = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = children.map(|it| allocated_bytes(&it.path())).sum();
    below + path.metadata().map_or(0, |it| it.blocks() * 512)
}

//! Growth with the number of entries that are delayed, unacked or compacted.

use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use pelton::diagnostics::Why;
use pelton::stats::Counter;
use pelton::threading::Clock;
use pelton::{Consumer, Delivery, Engine, Message, SubscriptionKind};
use pelton_wire::commands::{AckType, Command, InitialPosition, Subscribe};

use super::run::{LONG, MIB, Run, SMALL, backlog, backlogged, memory_mib, send, subscribe};
use super::served::Served;
use crate::bound::Bound::{Resource, Timing};
use crate::first_message::FirstMessage;

const LIMIT_MIB: u64 = 64;
const HOLES_LIMIT_MIB: u64 = 128;
const START_MS: u64 = 1_800_000_000_000;
const FIRST_DUE_MS: u64 = START_MS + 3_600_000;
/// The time between the deliveries of two delayed messages.
const SPACING_MS: u64 = 10;

fn shared(engine: &Engine) -> Consumer {
    subscribe(engine, "t", SubscriptionKind::Shared)
}

fn number_in(payload: &[u8]) -> u64 {
    u64::from_le_bytes(payload.try_into().unwrap())
}

fn check_limit(run: &Run, limit_mib: u64) {
    run.target("peak_mib", memory_mib("VmHWM"), Resource(limit_mib as f64));
}

/// Opens an engine whose clock runs in real time from `start_ms`, and jumps to each time it is sent.
fn open_at(run: &Run, start_ms: u64) -> (Engine, Sender<u64>) {
    let (clock, manual) = Clock::manual();
    manual.set_wall_ms(start_ms);
    let (jump, jumps) = mpsc::channel::<u64>();
    let (start, mut skipped) = (Instant::now(), Duration::ZERO);
    thread::spawn(move || {
        loop {
            if let Ok(wall_ms) = jumps.recv_timeout(Duration::from_millis(2)) {
                skipped += Duration::from_millis(wall_ms - start_ms)
                    .saturating_sub(start.elapsed() + skipped);
            }
            let now = start.elapsed() + skipped;
            manual.set_ns(now.as_nanos() as u64);
            manual.set_wall_ms(start_ms + now.as_millis() as u64);
        }
    });
    let builder = run.parked().clock(clock).memory_limit(LIMIT_MIB * MIB);
    (builder.open().unwrap(), jump)
}

/// A random permutation of `0..size` that needs no memory. It repeats one of the next power of two.
fn shuffled(mut index: u64, size: u64) -> u64 {
    let bits = size.next_power_of_two().ilog2();
    loop {
        for _ in 0..3 {
            index = (index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) % (1 << bits);
            index ^= index >> (bits / 2 + 1);
        }
        if index < size {
            return index;
        }
    }
}

/// Checks that a message without a delay passes all the others.
fn overtake(engine: &Engine, consumer: &mut Consumer) {
    let topic = engine.topic("t").open().unwrap();
    send(&mut topic.producer().open().unwrap(), SMALL, 1);
    let delivery = consumer
        .recv_timeout(LONG)
        .unwrap()
        .expect("the undelayed message");
    assert_eq!(delivery.payload(), SMALL);
    delivery.ack();
    consumer.flush_acks().unwrap();
}

/// Each payload is the message's rank by delivery time.
pub(super) fn delay<const RANDOM: bool>(run: &Run) {
    let (engine, _jump) = open_at(run, START_MS);
    let mut consumer = shared(&engine);
    let mut producer = engine.topic("t").open().unwrap().producer().open().unwrap();
    run.phase("send", || {
        for index in 0..run.size {
            let rank = if RANDOM {
                shuffled(index, run.size)
            } else {
                index
            };
            let due_ms = FIRST_DUE_MS + rank * SPACING_MS;
            producer
                .send_message(Message::new(&rank.to_le_bytes()).deliver_at_ms(due_ms))
                .unwrap();
        }
        producer.flush().unwrap();
        overtake(&engine, &mut consumer);
    });
    check_limit(run, LIMIT_MIB);
    engine.abort();
}

/// Receives the first messages in real time, and then others with the clock put forward in steps.
pub(super) fn deliver<const RANDOM: bool>(run: &Run) {
    let (engine, jump, mut consumer) = run.phase("restart", || {
        let (engine, jump) = open_at(run, START_MS.midpoint(FIRST_DUE_MS));
        let mut consumer = shared(&engine);
        overtake(&engine, &mut consumer);
        (engine, jump, consumer)
    });
    let clock = engine.clock();
    let skip_to = |wall_ms: u64| {
        jump.send(wall_ms).unwrap();
        pelton_testkit::wait_until(|| clock.wall_ms() >= wall_ms);
        // Wakes the shard, which does not expect a jump.
        engine.topics().unwrap();
    };
    let mut seen = vec![0_u8; run.size as usize / 8 + 1];
    let (mut next, mut received) = (0, 0);
    let mut receive_below = |end: u64| {
        let mut latest_ms = 0;
        while next < end {
            if seen[next as usize / 8] & (1 << (next % 8)) != 0 {
                next += 1;
                continue;
            }
            let delivery = consumer.recv_timeout(LONG).unwrap().expect("a due message");
            let rank = number_in(delivery.payload());
            let late_ms = clock
                .wall_ms()
                .checked_sub(FIRST_DUE_MS + rank * SPACING_MS);
            latest_ms = latest_ms.max(late_ms.expect("no early delivery"));
            let (byte, bit) = (&mut seen[rank as usize / 8], 1 << (rank % 8));
            assert_eq!(*byte & bit, 0, "{rank} came twice");
            *byte |= bit;
            received += 1;
            delivery.ack();
        }
        latest_ms
    };
    skip_to(FIRST_DUE_MS - 1_000);
    run.target(
        "late_ms",
        receive_below(run.size.min(100)) as f64,
        Timing(100.0),
    );
    // In random order, each delivery is a disk read of its own.
    let due = if RANDOM { run.size / 20 } else { run.size };
    let earlier = engine.metrics().unwrap().merged().counters;
    run.phase("deliver", || {
        for end in (1..=100).map(|step| due * step / 100) {
            skip_to(FIRST_DUE_MS + end * SPACING_MS);
            receive_below(end);
        }
    });
    let counters = engine.metrics().unwrap().merged().counters.since(&earlier);
    let commits = counters.get(Counter::Commits) as f64;
    let log_kib = counters.get(Counter::BytesWritten) as f64 / 1_024.0;
    run.note("deliver_commits", commits);
    run.note("deliver_kib_per_commit", log_kib / commits);
    consumer.flush_acks().unwrap();
    assert_eq!(backlog(&engine, "t"), run.size - received);
    check_limit(run, LIMIT_MIB);
}

/// Sends numbered messages to a topic without caps on unacked ones.
fn numbered(run: &Run, limit_mib: u64, messages: u64) -> Engine {
    let engine = run.parked().memory_limit(limit_mib * MIB).open().unwrap();
    let mut producer = backlogged(&engine, "t");
    let uncapped = engine.topic("t").open().unwrap().update_policy(|policy| {
        policy.max_unacked_messages_per_consumer = 0;
        policy.max_unacked_messages_per_subscription = 0;
    });
    uncapped.unwrap();
    for number in 0..messages {
        producer.send(number.to_le_bytes()).unwrap();
    }
    producer.close().unwrap();
    engine
}

/// Receives `messages`, or fewer if `explain` names a limit that holds dispatch. Returns how many.
fn receive_to_limit(
    engine: &Engine,
    consumer: &mut Consumer,
    messages: u64,
    settle: fn(u64, Delivery),
) -> u64 {
    let (mut received, mut waits) = (0, 0);
    while received < messages {
        if let Some(delivery) = consumer.recv_timeout(Duration::from_secs(1)).unwrap() {
            assert_eq!(number_in(delivery.payload()), received);
            settle(received, delivery);
            received += 1;
            continue;
        }
        let reasons = engine.explain().unwrap().remove(0).reasons;
        let is_limit = |why: &Why| {
            matches!(
                why,
                Why::MemoryFull { .. } | Why::UnackedCap { .. } | Why::AckRangesFull { .. }
            )
        };
        if let Some(reason) = reasons.iter().find(|it| is_limit(&it.why)) {
            println!("dispatch waits after {received} messages: {:?}", reason.why);
            break;
        }
        waits += 1;
        assert!(waits < 30, "stuck after {received} messages: {reasons:?}");
    }
    received
}

/// Acks the backlog, which must be these numbers in this order.
fn drain(run: &Run, engine: &Engine, numbers: impl Iterator<Item = u64>) {
    run.phase("drain", || {
        let mut consumer = shared(engine);
        for number in numbers {
            let delivery = consumer.recv_timeout(LONG).unwrap().expect("a message");
            assert_eq!(number_in(delivery.payload()), number);
            delivery.ack();
        }
        consumer.close().unwrap();
    });
    assert_eq!(backlog(engine, "t"), 0);
}

pub(super) fn unacked(run: &Run) {
    let engine = numbered(run, LIMIT_MIB, run.size);
    run.phase("hold", || {
        let mut consumer = shared(&engine);
        receive_to_limit(&engine, &mut consumer, run.size, |_, it| it.keep());
        consumer.close().unwrap();
    });
    drain(run, &engine, 0..run.size);
    check_limit(run, LIMIT_MIB);
}

/// Opens an engine again and again in one process, each time to write a backlog and read it.
pub(super) fn reopen(run: &Run) {
    for _ in 0..4 {
        assert!(numbered(run, LIMIT_MIB, run.size).shutdown(LONG).stored);
        let engine = run.parked().memory_limit(LIMIT_MIB * MIB).open().unwrap();
        drain(run, &engine, 0..run.size);
        assert!(engine.shutdown(LONG).stored);
        run.note("closed_mib", memory_mib("VmRSS"));
    }
    check_limit(run, LIMIT_MIB);
}

pub(super) fn make_holes(run: &Run) {
    let engine = numbered(run, HOLES_LIMIT_MIB, 2 * run.size);
    run.phase("ack", || {
        let mut consumer = shared(&engine);
        let ack_odd = |number, it: Delivery| if number % 2 == 1 { it.ack() } else { it.keep() };
        run.save(receive_to_limit(&engine, &mut consumer, 2 * run.size, ack_odd) as f64);
        consumer.close().unwrap();
    });
    check_limit(run, HOLES_LIMIT_MIB);
    engine.abort();
}

pub(super) fn fill_holes(run: &Run) {
    let builder = run.parked().memory_limit(HOLES_LIMIT_MIB * MIB);
    let engine = run.phase("restart", || builder.open().unwrap());
    let received = run.saved() as u64;
    drain(
        run,
        &engine,
        (0..received).step_by(2).chain(received..2 * run.size),
    );
    check_limit(run, HOLES_LIMIT_MIB);
}

/// Writes every key and then a tenth of them again, and compacts before and after ten more updates.
pub(super) fn compaction(run: &Run) {
    const PATH: &str = "persistent/public/default/t/compaction";
    let it = Served::start(run);
    let mut producer = backlogged(&it.engine, "t");
    let mut write = |numbers: std::ops::Range<u64>| {
        for number in numbers {
            let key = format!("key-{}", number % run.size);
            producer
                .send_message(Message::new(&number.to_le_bytes()).key(key.as_bytes()))
                .unwrap();
        }
        producer.flush().unwrap();
    };
    let compact = || {
        it.admin("PUT", PATH, "");
        let mut longest = Duration::ZERO;
        loop {
            thread::sleep(Duration::from_millis(50));
            let start = std::time::Instant::now();
            let status = it.admin("GET", PATH, "");
            longest = longest.max(start.elapsed());
            if status["status"] != "RUNNING" {
                assert_eq!(status["status"], "SUCCESS");
                return longest;
            }
        }
    };
    let end = run.size + run.size / 10 + 10;
    write(0..end - 10);
    run.note("memory_mib_before", memory_mib("VmHWM"));
    let longest = it.phase(run, "compact", compact);
    run.target("admin_wait_ms", longest.as_secs_f64() * 1e3, Timing(100.0));
    write(end - 10..end);
    run.phase("rerun", compact);
    let share = run.cpu_seconds_of("rerun") / run.cpu_seconds_of("compact");
    run.target("rerun_cpu_percent", 100.0 * share, Timing(5.0));

    let mut reader = it.client();
    reader.send(Subscribe {
        topic: "t",
        subscription: "view",
        read_compacted: Some(true),
        initial_position: Some(InitialPosition::Earliest),
        ..Subscribe::default()
    });
    reader.response(0).unwrap();
    for (index, number) in (end - run.size..end).enumerate() {
        if index % 10_000 == 0 {
            reader.flow(0, 10_000);
        }
        let id = reader.expect_entry("a message", |command, content| {
            let Command::Message(it) = command else {
                return None;
            };
            let entry = pelton_wire::Entry::decode(content).unwrap();
            assert_eq!(number_in(entry.payload), number);
            Some((it.message_id.ledger_id, it.message_id.entry_id))
        });
        // Dispatch waits for acks once too many entries lack them.
        if index % 10_000 == 9_999 {
            assert_eq!(reader.try_ack(0, AckType::Cumulative, &[id]), None);
        }
    }
}

//! The `ack-holes` scenario: ack cost, memory use and crash recovery time with a million ack holes.

use pelton::consumers::OnDrop;
use pelton::{
    Consumer, Durability, Engine, InitialPosition, Message, Policy, Position, SubscriptionKind,
    Topic,
};

use crate::bench::close;
use crate::bench::{Bench, Shape, shard_cpu_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::scenario::durability_name;
use crate::units;
use crate::verify::Verdict;
use crate::workload::payload::{HEADER_BYTES, Header};
use crate::workload::wait::STALL_NS;

pub(crate) const HOLES: u64 = 1_000_000;
/// Ack cost is measured separately for each step.
const STEPS: u64 = 10;
/// Allowed cost ratio between the last and the first step, leaving room for noise.
const COST_RATIO_MAX: f64 = 2.0;
const WINDOW: u32 = 8_192;
const TOPIC: &str = "holes";

pub(crate) fn run(bench: &mut Bench<'_>, holes: u64) -> Result<Part, LoadError> {
    let shape = Shape::one_to_one(bench.options);
    let mut part = Part::new("ack-holes", durability_name(shape.durability));
    let mut builder = bench.builder(shape.durability, "holes")?;
    if shape.durability != Durability::Memory {
        // Collection would run during the later steps, and count as the cost of their acks.
        builder = builder.log_bytes(u64::MAX);
    }
    let engine = builder.open().map_err(LoadError::engine)?;
    let (topic, mut consumer) = open(&engine, &shape)?;
    let clock = engine.clock();
    let start_ns = clock.now_ns();
    bench.progress(&format!(
        "ack-holes: publishing {} messages",
        units::count(2 * holes)
    ));
    publish(bench, &topic, 2 * holes)?;
    let mut first = None;
    let received = receive(&mut consumer, 2 * holes, |position, _| {
        first.get_or_insert(position);
    })?;
    let Some(first) = first else {
        return Err(LoadError::engine("no published message was delivered"));
    };
    let before_bytes = pelton_sys::process_rss_bytes();
    let mut steps_ns = Vec::new();
    for step in 0..STEPS {
        if bench.stopped() {
            break;
        }
        bench.progress(&format!("ack-holes: step {} of {STEPS}", step + 1));
        let cpu_ns = shard_cpu_ns();
        let each = holes / STEPS;
        for hole in step * each..(step + 1) * each {
            consumer
                .ack_position(first.nth(2 * hole + 1))
                .map_err(LoadError::engine)?;
        }
        consumer.flush_acks().map_err(LoadError::engine)?;
        steps_ns.push((shard_cpu_ns() - cpu_ns) as f64 / each as f64);
    }
    let after_bytes = pelton_sys::process_rss_bytes();
    let acked = steps_ns.len() as u64 * (holes / STEPS);
    // Simulate a crash.
    engine.abort();
    drop((consumer, topic, engine));
    bench.progress("ack-holes: recovering");
    let recovery_ns = clock.now_ns();
    let engine = bench.builder(shape.durability, "holes")?.open();
    let engine = engine.map_err(LoadError::engine)?;
    let recovery_ns = clock.now_ns() - recovery_ns;
    let (_topic, mut consumer) = open(&engine, &shape)?;
    let mut redelivered = 0;
    let mut duplicates = 0;
    receive(&mut consumer, 2 * holes - acked, |_, sequence| {
        redelivered += 1;
        duplicates += u64::from(sequence % 2 == 1 && sequence < 2 * acked);
    })?;
    part.seconds = (clock.now_ns() - start_ns) as f64 / 1e9;
    part.achieved_per_s = (received + redelivered) as f64 / part.seconds;
    part.bytes_per_s = part.achieved_per_s * HEADER_BYTES as f64;
    // Exactly the unacked messages must be redelivered.
    part.verdict = Verdict {
        published: 2 * holes,
        expected: 2 * holes,
        delivered: received,
        acked: acked + redelivered - duplicates,
        lost: (2 * holes - received) + (2 * holes - acked).saturating_sub(redelivered - duplicates),
        duplicated: duplicates,
        ..Verdict::default()
    };
    report(&mut part, &steps_ns, acked);
    report_memory(&mut part, before_bytes, after_bytes, acked);
    part.figures
        .push(("recovered in", units::duration(recovery_ns)));
    part.numbers
        .push(("recovery_ms".to_owned(), recovery_ns as f64 / 1e6));
    drop(consumer);
    close(bench, &engine)?;
    Ok(part)
}

fn open(engine: &Engine, shape: &Shape) -> Result<(Topic, Consumer), LoadError> {
    let topic = engine.topic(TOPIC).durability(shape.durability).open();
    let topic = topic.map_err(LoadError::engine)?;
    let mut policy = Policy::default();
    policy.max_unacked_messages_per_consumer = 0;
    policy.max_unacked_messages_per_subscription = 0;
    topic
        .update_policy(|it| it.clone_from(&policy))
        .map_err(LoadError::engine)?;
    let subscribe = topic
        .subscribe("sub")
        .kind(SubscriptionKind::Shared)
        .initial(InitialPosition::Earliest)
        .window(WINDOW)
        .on_drop(OnDrop::Keep);
    Ok((topic, subscribe.open().map_err(LoadError::engine)?))
}

fn publish(bench: &Bench<'_>, topic: &Topic, messages: u64) -> Result<(), LoadError> {
    let mut producer = topic.producer().open().map_err(LoadError::engine)?;
    let mut payload = [0; HEADER_BYTES];
    for sequence in 0..messages {
        if bench.stopped() {
            return Err(LoadError::Interrupted);
        }
        let header = Header {
            producer: 0,
            key: 0,
            sequence,
            intended_ns: 0,
        };
        header.write(&mut payload);
        let sent = producer.send_message(Message::new(&payload));
        sent.map_err(LoadError::engine)?;
    }
    producer.flush().map_err(LoadError::engine)
}

/// Receives up to `messages` messages without acking, giving up after [`STALL_NS`] without one.
/// Returns the number received.
fn receive(
    consumer: &mut Consumer,
    messages: u64,
    mut on_message: impl FnMut(Position, u64),
) -> Result<u64, LoadError> {
    let mut received = 0;
    let timeout = std::time::Duration::from_nanos(STALL_NS);
    while received < messages {
        let delivery = consumer.recv_timeout(timeout);
        let Some(delivery) = delivery.map_err(LoadError::engine)? else {
            break;
        };
        let header = Header::of_first(delivery.messages());
        on_message(
            delivery.position(),
            header.map_or(u64::MAX, |header| header.sequence),
        );
        received += 1;
    }
    Ok(received)
}

fn report(part: &mut Part, steps_ns: &[f64], acked: u64) {
    let (Some(first), Some(last)) = (steps_ns.first(), steps_ns.last()) else {
        return;
    };
    part.title = format!(
        "{} individual acks of every second entry, one subscription",
        units::count(acked)
    );
    part.description = "ack cost and memory use as ack holes accumulate";
    let cost = format!(
        "{first:.0} ns of the shard's CPU time each for the first tenth, {last:.0} ns for the last ({:.2} x)",
        last / first
    );
    part.figures.push(("ack", cost));
    part.numbers.push(("ack_first_ns".to_owned(), *first));
    part.numbers.push(("ack_last_ns".to_owned(), *last));
    if last / first > COST_RATIO_MAX {
        part.broken.push(format!(
            "the last acks cost {:.1} times as much as the first; the limit is {COST_RATIO_MAX}",
            last / first
        ));
    }
}

fn report_memory(part: &mut Part, before_bytes: u64, after_bytes: u64, acked: u64) {
    let each = after_bytes.saturating_sub(before_bytes) as f64 / acked.max(1) as f64;
    let memory = format!(
        "{} resident before the acks, {} after: {each:.1} B per hole",
        units::bytes(before_bytes as f64),
        units::bytes(after_bytes as f64)
    );
    part.figures.push(("memory", memory));
    part.numbers.push(("bytes_per_hole".to_owned(), each));
}

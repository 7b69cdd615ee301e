//! The Rust side of tests/c/bench.py. Keep its loops the same as those of tests/c/bench.c.
//!
//! Usage: `rust_bench cycle|stream|round_trip MESSAGES`
#![expect(
    clippy::disallowed_methods,
    reason = "both sides read the system's clock"
)]

use std::thread;
use std::time::Instant;

use pelton::{Consumer, Engine, Producer};

static PAYLOAD: [u8; 64] = [7; 64];
const BURST: usize = 100;

/// The library learns a size only at run time. A constant would let the compiler specialize the send.
fn payload() -> &'static [u8] {
    std::hint::black_box(PAYLOAD.as_slice())
}

fn open(engine: &Engine, name: &str) -> (Producer, Consumer) {
    let topic = engine.topic(name).open().unwrap();
    let consumer = topic.subscribe("bench").open().unwrap();
    (topic.producer().open().unwrap(), consumer)
}

#[inline(always)]
fn send(producer: &mut Producer, payload: &[u8]) {
    producer.send(payload).unwrap();
}

#[inline(always)]
fn receive(consumer: &mut Consumer) {
    let message = consumer.recv_message().unwrap();
    let payload = message.payload();
    assert!(payload.len() == PAYLOAD.len() && payload[0] == PAYLOAD[0]);
    message.ack();
}

/// Callgrind counts the instructions of this function.
#[inline(never)]
fn counted_burst(producer: &mut Producer, consumer: &mut Consumer) {
    let payload = payload();
    for _ in 0..BURST {
        send(producer, payload);
    }
    for _ in 0..BURST {
        receive(consumer);
    }
}

fn cycle(engine: &Engine, messages: usize) {
    let (mut producer, mut consumer) = open(engine, "there");
    for _ in 0..messages / BURST {
        counted_burst(&mut producer, &mut consumer);
        // Valgrind runs one thread at a time. This wait lets the shard refill the tail.
        consumer.flush_acks().unwrap();
    }
}

/// Prints messages per second.
fn stream(engine: &Engine, messages: usize) {
    let (mut producer, mut consumer) = open(engine, "there");
    let payload = payload();
    let start = Instant::now();
    thread::scope(|scope| {
        scope.spawn(move || (0..messages).for_each(|_| send(&mut producer, payload)));
        (0..messages).for_each(|_| receive(&mut consumer));
    });
    println!("{}", messages as f64 / start.elapsed().as_secs_f64());
}

/// Prints the median in nanoseconds.
fn round_trip(engine: &Engine, messages: usize) {
    let (mut ping, mut pings) = open(engine, "there");
    let (mut pong, mut pongs) = open(engine, "back");
    let payload = payload();
    let mut times = vec![0; messages];
    thread::scope(|scope| {
        scope.spawn(move || {
            for _ in 0..messages {
                receive(&mut pings);
                send(&mut pong, payload);
            }
        });
        for time in &mut times {
            let start = Instant::now();
            send(&mut ping, payload);
            receive(&mut pongs);
            *time = start.elapsed().as_nanos() as u64;
        }
    });
    times.sort_unstable();
    println!("{}", times[messages / 2]);
}

fn main() {
    let argument = |index| std::env::args().nth(index).expect("a scene and a count");
    let messages = argument(2).parse().expect("a count");
    let engine = Engine::in_memory().open().unwrap();
    match argument(1).as_str() {
        "cycle" => cycle(&engine, messages),
        "stream" => stream(&engine, messages),
        "round_trip" => round_trip(&engine, messages),
        other => panic!("unknown scene {other:?}"),
    }
}

//! The time that the flight recorder adds, in percent.

use std::time::Instant;

use pelton::{Builder, Engine};

use crate::data_dir;
use crate::workloads::{attach, bursts, receive};

/// Engines differ by more than the recorder, through their threads' CPUs and their memory's
/// layout, so there are many of them.
const PAIRS: usize = 61;

/// The runs of each engine. The first is its warm-up.
const RUNS: usize = 12;

/// Returns the median over pairs of engines, whose short runs alternate.
fn overhead<W: FnMut()>(open: impl Fn(&dyn Fn(Builder) -> Builder) -> W) -> Option<f64> {
    let median = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    let pair = |index: usize| {
        let is_first_on = index.is_multiple_of(2);
        let mut work =
            [is_first_on, !is_first_on].map(|is_on| open(&|it| it.flight_recorder(is_on)));
        let ratios = (0..RUNS).map(|_| {
            let [first, second] = work.each_mut().map(|work| {
                let start = Instant::now();
                work();
                start.elapsed().as_secs_f64()
            });
            if is_first_on {
                first / second
            } else {
                second / first
            }
        });
        median(ratios.collect::<Vec<_>>().split_off(1))
    };
    Some(100.0 * (median((0..PAIRS).map(pair).collect()) - 1.0))
}

/// The shortest turns, on one thread, so that nothing hides the recorder.
pub(crate) fn lone_message(_: &str) -> Option<f64> {
    overhead(|configure| {
        let (engine, mut driver) = configure(Engine::in_memory()).open_driven().unwrap();
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        move || {
            let _alive = &engine;
            for _ in 0..20_000 {
                producer.send([7; 64]).unwrap();
                driver.run_once();
                consumer.try_recv().unwrap().unwrap().ack();
            }
        }
    })
}

pub(crate) fn round_trip(_: &str) -> Option<f64> {
    overhead(|configure| one_in_flight(configure(Engine::in_memory()), 10_000))
}

pub(crate) fn in_bursts(_: &str) -> Option<f64> {
    overhead(|configure| {
        let engine = configure(Engine::in_memory()).open().unwrap();
        let (mut producer, mut consumer) = attach(&engine);
        move || {
            let _alive = &engine;
            bursts(&mut producer, &mut consumer, 32_000);
        }
    })
}

pub(crate) fn synced(_: &str) -> Option<f64> {
    overhead(|configure| {
        let dir = data_dir();
        let mut work = one_in_flight(
            configure(Engine::builder(dir.path()).segment_bytes(4 << 20)),
            50,
        );
        move || {
            let _alive = &dir;
            work();
        }
    })
}

fn one_in_flight(builder: Builder, messages: usize) -> impl FnMut() {
    let engine = builder.open().unwrap();
    let (mut producer, mut consumer) = attach(&engine);
    move || {
        let _alive = &engine;
        for _ in 0..messages {
            producer.send([7; 64]).unwrap();
            receive(&mut consumer);
        }
    }
}

//! Atomic writes against plain sends and acks, with messages of 256 bytes.

use pelton::pipeline::AtomicWriter;
use pelton::threading::Clock;
use pelton::{
    Consumer, Delivery, Durability, Engine, InitialPosition, RecvError, SubscriptionKind, Topic,
};
use pelton_metrics::Histogram;

use super::Result;
use super::queue::{Task, beside};
use super::row::{CpuMeter, Reading, Round};
use super::scene::Scene;
use super::setup::Setup;
use crate::DIGITS;

const PAYLOAD: [u8; 256] = [7; 256];

pub(super) fn scenes() -> [Scene; 2] {
    [
        scene("atomic.single", 2_000, one_at_a_time),
        scene("atomic.workers", 100_000, four_workers),
    ]
}

fn scene(name: &str, inputs: u64, measure: fn(&Stage<'_>, bool) -> Result<Round>) -> Scene {
    let side = |is_atomic| {
        move |setup: &Setup| {
            setup.with(setup.builder(Durability::Synced)?, &|engine| {
                let stage = Stage::new(engine, setup.scaled(inputs))?;
                measure(&stage, is_atomic)
            })
        }
    };
    Scene::new(name, side(true), side(false))
}

/// A terminated source with a backlog, and two destinations.
struct Stage<'a> {
    topics: [Topic; 3],
    engine: &'a Engine,
    inputs: u64,
}

impl Stage<'_> {
    fn new(engine: &Engine, inputs: u64) -> Result<Stage<'_>> {
        let open = |name| -> Result<Topic> {
            let topic = engine.topic(name).open()?;
            topic.create_subscription("s", InitialPosition::Earliest)?;
            Ok(topic)
        };
        let topics = [open("in")?, open("a")?, open("b")?];
        let mut producer = topics[0].producer().open()?;
        for _ in 0..inputs {
            producer.send(PAYLOAD)?;
        }
        producer.close()?;
        topics[0].terminate()?;
        Ok(Stage {
            topics,
            engine,
            inputs,
        })
    }

    fn open_worker(&self) -> Result<(Consumer, AtomicWriter)> {
        let [source, a, b] = &self.topics;
        let writer = self
            .engine
            .atomic_writer()
            .source(source)
            .destination(a)
            .destination(b)
            .open()?;
        Ok((
            source
                .subscribe("s")
                .kind(SubscriptionKind::Shared)
                .open()?,
            writer,
        ))
    }

    fn write(
        &self,
        writer: &mut AtomicWriter,
        input: Delivery,
    ) -> Result<pelton::pipeline::WriteReceipt> {
        let mut write = writer.write()?;
        for message in input.messages() {
            write.send(&self.topics[1], message.payload)?;
            write.send(&self.topics[2], message.payload)?;
        }
        write.ack(input)?;
        Ok(write.commit())
    }

    /// The plain worker acks without waiting for its receipts, which is the fastest way and not a safe one.
    fn work(&self, is_atomic: bool) -> Result<()> {
        let (mut consumer, mut writer) = self.open_worker()?;
        let (mut a, mut b) = (
            self.topics[1].producer().open()?,
            self.topics[2].producer().open()?,
        );
        loop {
            let input = match consumer.recv() {
                Err(RecvError::EndOfTopic { .. }) => break,
                received => received?,
            };
            if is_atomic {
                self.write(&mut writer, input)?;
            } else {
                for message in input.messages() {
                    a.send(message.payload)?;
                    b.send(message.payload)?;
                }
                input.ack();
            }
        }
        a.close().and(b.close())?;
        Ok(writer.flush()?)
    }
}

/// Times a write of two sends and an ack, or else the receipt of one send.
fn one_at_a_time(stage: &Stage<'_>, is_atomic: bool) -> Result<Round> {
    let (mut consumer, mut writer) = stage.open_worker()?;
    let mut producer = stage.topics[1].producer().open()?;
    let (clock, cpu) = (Clock::new(), CpuMeter::start());
    let mut times = Histogram::unbounded(DIGITS);
    for _ in 0..stage.inputs {
        let input = is_atomic.then(|| consumer.recv()).transpose()?;
        let start_ns = clock.now_ns();
        match input {
            Some(input) => _ = stage.write(&mut writer, input)?.wait()?,
            None => _ = producer.send(PAYLOAD)?.wait()?,
        }
        times.record(clock.now_ns() - start_ns);
    }
    Ok(Round::latency(times, [cpu.each(stage.inputs)]))
}

fn four_workers(stage: &Stage<'_>, is_atomic: bool) -> Result<Round> {
    let (clock, cpu) = (Clock::new(), CpuMeter::start());
    let start_ns = clock.now_ns();
    let workers = (0..4).map(|_| Box::new(|| stage.work(is_atomic)) as Task<'_>);
    beside(workers.collect(), &mut || Ok(()))?;
    let per_s = stage.inputs as f64 * 1e9 / (clock.now_ns() - start_ns) as f64;
    let round = Round::new([Reading::rate(per_s), cpu.each(stage.inputs)]);
    for topic in &stage.topics[1..] {
        if topic.subscriptions()?[0].backlog_messages != stage.inputs {
            return Err("outputs are lost or repeated".into());
        }
    }
    Ok(round)
}

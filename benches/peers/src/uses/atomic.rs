//! Atomic writes against plain sends and acks, with messages of 256 bytes.

use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use pelton::{
    AtomicWriter, Consumer, Delivery, Engine, InitialPosition, RecvError, SubscriptionKind, Topic,
};

use super::median;

const PAYLOAD: [u8; 256] = [7; 256];

/// A terminated source with a backlog, and two destinations.
struct Setup {
    topics: [Topic; 3],
    engine: Engine,
    _dir: tempfile::TempDir,
}

impl Setup {
    fn new(data: &Path, inputs: u64) -> Result<Setup> {
        let dir = tempfile::tempdir_in(data)?;
        let engine = Engine::builder(dir.path()).open()?;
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
        Ok(Setup {
            topics,
            engine,
            _dir: dir,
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

    fn write(&self, writer: &mut AtomicWriter, input: Delivery) -> Result<pelton::WriteReceipt> {
        let mut write = writer.write()?;
        write.send(&self.topics[1], input.payload())?;
        write.send(&self.topics[2], input.payload())?;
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
                a.send(input.payload())?;
                b.send(input.payload())?;
                input.ack();
            }
        }
        a.close().and(b.close())?;
        Ok(writer.flush()?)
    }
}

/// Times a write of two sends and an ack, or else the receipt of one send.
pub(super) fn one_at_a_time(is_atomic: bool, data: &Path) -> Result<[f64; 1]> {
    const WRITES: u64 = 2_000;
    let setup = Setup::new(data, WRITES)?;
    let (mut consumer, mut writer) = setup.open_worker()?;
    let (mut producer, mut times) = (setup.topics[1].producer().open()?, Vec::new());
    for _ in 0..WRITES {
        let input = is_atomic.then(|| consumer.recv()).transpose()?;
        let start = Instant::now();
        match input {
            Some(input) => _ = setup.write(&mut writer, input)?.wait()?,
            None => _ = producer.send(PAYLOAD)?.wait()?,
        }
        times.push(start.elapsed().as_secs_f64() * 1e6);
    }
    Ok([median(times)])
}

pub(super) fn four_workers(is_atomic: bool, data: &Path) -> Result<[f64; 1]> {
    const INPUTS: u64 = 100_000;
    let (setup, start) = (Setup::new(data, INPUTS)?, Instant::now());
    thread::scope(|scope| {
        let workers = [(); 4].map(|()| scope.spawn(|| setup.work(is_atomic)));
        workers
            .into_iter()
            .try_for_each(|it| it.join().expect("a worker has panicked"))
    })?;
    let rate = INPUTS as f64 / start.elapsed().as_secs_f64() / 1e3;
    for topic in &setup.topics[1..] {
        ensure!(
            topic.subscriptions()?[0].backlog_messages == INPUTS,
            "outputs are lost or repeated"
        );
    }
    Ok([rate])
}

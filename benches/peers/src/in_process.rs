//! Channels inside one process: one thread sends 64 B messages and another receives them.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use crossbeam_channel::Sender;
use disruptor::{BusySpin, ProcessorSettings as _, Producer as _};
use pelton::{Engine, Idle, Verdict};

use crate::workload::{
    CAPACITY, Checker, Due, Histogram, Peer, Schedule, TIMEOUT, histogram, message,
};

const BYTES: usize = 64;

/// Sends between two clock reads while throughput is measured.
const SENDS_PER_CLOCK_READ: u32 = 256;

/// Bytes 8 to 15 hold the send time in nanoseconds since the start, or one of these.
const UNTIMED: u64 = 0;
const LAST: u64 = u64::MAX;

type Message = [u8; BYTES];

/// A channel. `connect` gives the sink to a receiving thread and calls [`Source::drive`].
pub struct Channel {
    label: &'static str,
    connect: fn(&mut Source, Sink) -> Result<()>,
}

pub const CROSSBEAM: Channel = Channel {
    label: "crossbeam-channel",
    connect: |source, mut sink| {
        let (sender, receiver) = crossbeam_channel::bounded::<Message>(CAPACITY);
        thread::spawn(move || receiver.iter().for_each(|message| sink.receive(&message)));
        source.drive(|message| Ok(sender.send(message)?))
    },
};

pub const TOKIO: Channel = Channel {
    label: "tokio mpsc",
    connect: |source, mut sink| {
        let (sender, mut receiver) = tokio::sync::mpsc::channel::<Message>(CAPACITY);
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let receive = async move {
            let mut messages = Vec::with_capacity(CAPACITY);
            while receiver.recv_many(&mut messages, CAPACITY).await > 0 {
                messages
                    .drain(..)
                    .for_each(|message| sink.receive(&message));
            }
        };
        thread::spawn(move || runtime.block_on(receive));
        source.drive(|message| Ok(sender.blocking_send(message)?))
    },
};

/// Returns the CPU on which the spinning handlers run.
fn last_cpu() -> Result<usize> {
    let cpu = core_affinity::get_core_ids().and_then(|mut cpus| cpus.pop());
    Ok(cpu.context("the allowed CPUs are unknown")?.id)
}

pub const DISRUPTOR: Channel = Channel {
    label: "disruptor, spinning",
    connect: |source, mut sink| {
        let mut producer = disruptor::build_single_producer(CAPACITY, || [0; BYTES], BusySpin)
            .pin_at_core(last_cpu()?)
            .handle_events_with(move |message: &Message, _, _| sink.receive(message))
            .build();
        source.drive(|message| {
            producer.publish(|slot| *slot = message);
            Ok(())
        })
    },
};

pub const PELTON_HANDLER: Channel = Channel {
    label: "Pelton handler, spinning",
    connect: |source, mut sink| {
        let builder = Engine::in_memory().idle(Idle::Busy);
        let engine = builder.cpus([last_cpu()?]).open()?;
        let topic = engine.topic("peers").open()?;
        let _guard = topic.subscribe("peers").handler(move |entry| {
            sink.receive(entry.payload());
            Verdict::Ack
        })?;
        let mut producer = topic.producer().open()?;
        source.drive(|message| Ok(producer.send(message).map(drop)?))
    },
};

pub const PELTON_CONSUMER: Channel = Channel {
    label: "Pelton consumer",
    connect: |source, mut sink| {
        let engine = Engine::in_memory().open()?;
        let topic = engine.topic("peers").open()?;
        let mut consumer = topic.subscribe("peers").open()?;
        thread::spawn(move || {
            let mut receive = |entry: pelton::Entry<'_>| {
                sink.receive(entry.payload());
                Verdict::Ack
            };
            // Ends when the engine is dropped.
            while consumer.for_each(CAPACITY, &mut receive).is_ok() {}
        });
        let mut producer = topic.producer().open()?;
        source.drive(|message| Ok(producer.send(message).map(drop)?))
    },
};

impl Channel {
    fn run(&self, duration: Duration, paced: bool) -> Result<Source> {
        let (epoch, (done, results)) = (Instant::now(), crossbeam_channel::bounded(1));
        let mut source = Source {
            epoch,
            duration,
            paced,
            results,
            latency: histogram(),
            per_s: 0.0,
        };
        let sink = Sink {
            epoch,
            checker: Checker::default(),
            latency: histogram(),
            done,
        };
        (self.connect)(&mut source, sink)?;
        Ok(source)
    }
}

impl Peer for Channel {
    fn label(&self) -> String {
        self.label.to_owned()
    }

    fn latency(&mut self, duration: Duration) -> Result<Histogram> {
        Ok(self.run(duration, true)?.latency)
    }

    fn throughput(&mut self, duration: Duration) -> Result<f64> {
        Ok(self.run(duration, false)?.per_s)
    }
}

/// The sink's results, and the arrival time of the last message.
type Received = (Checker<BYTES>, Histogram, Instant);

/// The sending side of a round, and afterwards its results.
struct Source {
    epoch: Instant,
    duration: Duration,
    paced: bool,
    results: crossbeam_channel::Receiver<Received>,
    latency: Histogram,
    per_s: f64,
}

impl Source {
    /// Sends the round's messages and waits until all have arrived.
    fn drive(&mut self, mut send: impl FnMut(Message) -> Result<()>) -> Result<()> {
        let (start, mut sent) = (Instant::now(), 0);
        let mut send = |time_ns: u64| {
            let mut message = message(sent);
            message[8..16].copy_from_slice(&time_ns.to_le_bytes());
            sent += 1;
            send(message)
        };
        if self.paced {
            let mut schedule = Schedule::new(self.duration);
            while schedule.wait() {
                while let Some(Due(due)) = schedule.take() {
                    send(due.map_or(UNTIMED, |due| (due - self.epoch).as_nanos() as u64))?;
                }
            }
        } else {
            while start.elapsed() < self.duration {
                (0..SENDS_PER_CLOCK_READ).try_for_each(|_| send(UNTIMED))?;
            }
        }
        send(LAST)?;
        let received = self.results.recv_timeout(TIMEOUT);
        let (checker, latency, end) = received.context("the last message did not arrive")?;
        (self.latency, self.per_s) = (latency, sent as f64 / (end - start).as_secs_f64());
        checker.verdict(sent)
    }
}

/// The receiving side of a round.
struct Sink {
    epoch: Instant,
    checker: Checker<BYTES>,
    latency: Histogram,
    done: Sender<Received>,
}

impl Sink {
    fn receive(&mut self, message: &[u8]) {
        self.checker.check(message);
        let time = message.get(8..).and_then(<[u8]>::first_chunk);
        match time.map_or(UNTIMED, |bytes| u64::from_le_bytes(*bytes)) {
            UNTIMED => {}
            LAST => {
                let (end, checker) = (Instant::now(), std::mem::take(&mut self.checker));
                let _ = self.done.send((checker, self.latency.clone(), end));
            }
            due_ns => {
                let now_ns = self.epoch.elapsed().as_nanos() as u64;
                self.latency
                    .saturating_record(now_ns.saturating_sub(due_ns));
            }
        }
    }
}

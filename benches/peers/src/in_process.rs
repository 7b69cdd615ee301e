//! More queues for the harness of `pelton_overview`: one thread sends 64 B messages and
//! another receives them.

use std::thread;

use disruptor::{BusySpin, ProcessorSettings as _, Producer as _};
use pelton::threading::Idle;
use pelton::{Engine, Verdict};
use pelton_overview::{BACKLOG_BYTES, Called, Measure, Result, Round, Sender, Setup, callback};

const BYTES: usize = 64;

/// As many messages as a topic holds.
const CAPACITY: usize = BACKLOG_BYTES / BYTES;

/// The most messages that a task takes in one call, as in the loop of Pelton's consumer.
const BATCH: usize = 1_024;

type Message = [u8; BYTES];

/// Opens a queue, and runs one round on it.
pub type Queue = fn(Measure, &Setup) -> Result<Round>;

pub const CROSSBEAM: Queue = Measure::on_channel::<BYTES>;
pub const PELTON_CONSUMER: Queue = Measure::on_consumer::<BYTES>;

/// A sender that passes each message to a function.
#[derive(Clone)]
pub struct SendWith<F>(pub F);

impl<const N: usize, F: FnMut([u8; N]) -> Result<()> + Send> Sender<N> for SendWith<F> {
    #[inline(always)]
    fn send(&mut self, message: [u8; N]) -> Result<()> {
        self.0(message)
    }
}

pub fn tokio(measure: Measure, setup: &Setup) -> Result<Round> {
    let (sender, called) = open_tokio::<BYTES>(CAPACITY)?;
    measure.on_callback(setup, sender, called)
}

/// Opens a channel from threads to a task.
pub fn open_tokio<const N: usize>(capacity: usize) -> Result<(impl Sender<N> + Clone, Called)> {
    let (mut callback, called) = callback();
    let (sender, mut receiver) = tokio::sync::mpsc::channel::<[u8; N]>(capacity);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let receive = async move {
        let mut messages = Vec::with_capacity(BATCH);
        while receiver.recv_many(&mut messages, BATCH).await > 0 {
            messages.drain(..).for_each(|it| callback.call(&it));
        }
    };
    thread::spawn(move || runtime.block_on(receive));
    // `blocking_send` costs more, even if the channel has room.
    let send = move |it| Ok(sender.try_send(it).or_else(|_| sender.blocking_send(it))?);
    Ok((SendWith(send), called))
}

/// Returns the CPU on which the spinning handlers run.
fn last_cpu() -> Result<usize> {
    let cpu = core_affinity::get_core_ids().and_then(|mut cpus| cpus.pop());
    Ok(cpu.ok_or("the allowed CPUs are unknown")?.id)
}

pub fn disruptor(measure: Measure, setup: &Setup) -> Result<Round> {
    let (mut callback, called) = callback();
    let mut producer = disruptor::build_single_producer(CAPACITY, || [0; BYTES], BusySpin)
        .pin_at_core(last_cpu()?)
        .handle_events_with(move |message: &Message, _, _| callback.call(message))
        .build();
    let send = SendWith(|message| {
        producer.publish(|slot| *slot = message);
        Ok(())
    });
    measure.on_callback(setup, send, called)
}

pub fn pelton_handler(measure: Measure, setup: &Setup) -> Result<Round> {
    let builder = Engine::in_memory().idle(Idle::Busy).cpus([last_cpu()?]);
    setup.with(builder, &|engine| {
        let (mut callback, called) = callback();
        let topic = engine.topic("peers").open()?;
        let _guard = topic.subscribe("peers").handler(move |entry| {
            entry.messages().for_each(|it| callback.call(it.payload));
            Verdict::Ack
        })?;
        measure.on_callback::<BYTES>(setup, topic.producer().open()?, called)
    })
}

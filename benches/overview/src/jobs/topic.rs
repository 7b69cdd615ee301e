//! Pelton's side of the scenes: a topic with default options, and a `Sender`.
#![expect(
    clippy::disallowed_types,
    reason = "a worker locks its callback, and no shard uses it"
)]

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use pelton::threading::Idle;
use pelton::workers::Stop;
use pelton::{Builder, Topic};

use super::{BYTES, Job, Trial, check_empty};
use crate::{Callback, Result, Round, SUBSCRIPTION, Sender, callback};

/// The loop of a receiver that has subscribed. It returns once the topic is terminated or the
/// receiver is stopped.
type Receive = Box<dyn FnOnce(Callback, Stop) -> Result<()> + Send>;

/// A sender that waits for the receipt of each job.
#[derive(Clone)]
struct Storing(pelton::Sender);

impl Sender<BYTES> for Storing {
    fn send(&mut self, job: Job) -> Result<()> {
        Ok(self.0.store(&job[..]).map(drop)?)
    }
}

/// Receives with a consumer.
pub fn consumer(trial: &Trial<'_>) -> Result<Round> {
    run(trial, |defaults| defaults, subscribe)
}

/// Receives with a consumer that never parks, as the disruptor does.
pub fn spinning(trial: &Trial<'_>) -> Result<Round> {
    let spin = |builder: Builder| builder.idle(Idle::Park).waiting(Idle::Busy);
    run(trial, spin, subscribe)
}

/// Receives with a worker that has retries and a timeout, as a job framework does.
pub fn worker(trial: &Trial<'_>) -> Result<Round> {
    run(trial, |defaults| defaults, open_worker)
}

fn subscribe(topic: &Topic) -> Result<Receive> {
    let mut consumer = topic.subscribe(SUBSCRIPTION).open()?;
    Ok(Box::new(move |mut callback, _| {
        for message in consumer.messages() {
            let message = message?;
            callback.call(message.payload());
            message.ack();
        }
        Ok(consumer.flush_acks()?)
    }))
}

fn open_worker(topic: &Topic) -> Result<Receive> {
    let workers = topic.workers(SUBSCRIPTION).concurrency(1).attempts(5);
    let workers = workers.timeout(Duration::from_secs(30)).open()?;
    Ok(Box::new(move |callback, stop| {
        let callback = Arc::new(Mutex::new(callback));
        workers.run(stop, move |job| -> Result<()> {
            callback.lock().expect("no job panics").call(job.payload());
            Ok(())
        })?;
        Ok(())
    }))
}

fn run(
    trial: &Trial<'_>,
    configure: fn(Builder) -> Builder,
    open: fn(&Topic) -> Result<Receive>,
) -> Result<Round> {
    let builder = configure(trial.setup.builder(trial.durability)?);
    trial.setup.with(builder, &|engine| {
        let topic = engine.topic("jobs").durability(trial.durability).open()?;
        let (receive, sender) = (open(&topic)?, topic.sender().open()?);
        let ((callback, called), stop) = (callback(), Stop::new());
        let stopped = stop.clone();
        let receiver = thread::Builder::new().name("receiver".to_owned());
        let receiver = receiver.spawn(move || receive(callback, stopped))?;
        let round = match trial.load.stores {
            true => trial.run(Storing(sender), called),
            false => trial.run(sender, called),
        };
        stop.stop();
        let round = round?;
        topic.terminate()?;
        receiver.join().expect("it does not panic")?;
        check_empty(topic.subscriptions()?[0].backlog_messages).map(|()| round)
    })
}

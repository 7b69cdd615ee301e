//! The alternatives in memory. They have no acks.

use std::thread;

use disruptor::{BusySpin, Producer as _};
use pelton_overview::{Result, Round, callback};

use super::batch::Batches;
use super::{BYTES, CAPACITY, Job, Trial};
use crate::in_process::{SendWith, open_tokio};

/// The most jobs that the disruptor publishes in one call.
const BATCH: usize = 256;

pub fn flume(trial: &Trial<'_>) -> Result<Round> {
    let (mut callback, called) = callback();
    let (sender, jobs) = flume::bounded::<Job>(CAPACITY);
    thread::spawn(move || jobs.iter().for_each(|job| callback.call(&job)));
    trial.run(SendWith(move |job| Ok(sender.send(job)?)), called)
}

pub fn tokio(trial: &Trial<'_>) -> Result<Round> {
    let (sender, called) = open_tokio(CAPACITY)?;
    trial.run(sender, called)
}

/// Uses a single producer and `batch_publish`, as the disruptor's README advises.
pub fn disruptor(trial: &Trial<'_>) -> Result<Round> {
    let (mut callback, called) = callback();
    let mut producer = disruptor::build_single_producer(CAPACITY, || [0; BYTES], BusySpin)
        .handle_events_with(move |job: &Job, _, _| callback.call(job))
        .build();
    let sender = Batches::new(BATCH, move |jobs: &[Job]| {
        producer.batch_publish(jobs.len(), |slots| {
            slots.zip(jobs).for_each(|(slot, job)| *slot = *job);
        });
        Ok(())
    });
    trial.run_on(pelton_overview::Queue::from_sender(sender, called))
}

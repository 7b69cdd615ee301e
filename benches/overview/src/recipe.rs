//! The job queue of `docs/embedding/RECIPES.md`, as a queue for the measures.
//!
//! The marked lines are the recipe's. `tests/tidy/manual.rs` fails if the two differ.

use std::iter::repeat_n;
use std::mem;
use std::time::Duration;

use pelton::workers::{Stop, Workers};
use pelton::{Engine, InitialPosition, Message, Receipt, Topic};

use crate::Result;
use crate::checks::Record;
use crate::features::{self, Extra};
use crate::peers::{self, Like};
use crate::queue::{Padded, Queue, Receivers, Sender, Task, per_thread};

/// The recipe's concurrency, which its peer gets too.
pub(crate) const WORKERS: usize = 4;

fn open_topic(engine: &Engine) -> Result<(Topic, pelton::Sender)> {
    let jobs = engine.topic("jobs").open()?; // recipe
    jobs.set_id_time(Duration::from_hours(24))?; // recipe
    jobs.create_subscription("workers", InitialPosition::Earliest)?; // recipe
    let sender = jobs.sender().open()?; // recipe
    // No shard has room for a day of ids at these rates, so the topic gets the same count as its peer.
    jobs.set_id_window(Duration::from_hours(24), features::IDS_MAX as u32)?;
    Ok((jobs, sender))
}

#[inline(always)]
fn send(sender: &pelton::Sender, payload: &[u8], id: &[u8]) -> Result<Receipt> {
    let receipt = sender.send(Message::new(payload).id(id))?; // recipe
    Ok(receipt)
}

#[rustfmt::skip]
fn open_workers(jobs: &Topic) -> Result<Workers> {
    let workers = jobs.workers("workers").concurrency(4).attempts(5).timeout(Duration::from_secs(30)).spare_threads(100).open()?; // recipe
    Ok(workers)
}

fn work(
    workers: Workers,
    stop: Stop,
    mut run: impl FnMut(&[u8]) -> Result<()> + Clone + Send + 'static,
) -> Result<()> {
    workers.run(stop, move |job| run(job.payload()))?; // recipe
    Ok(())
}

/// Opens the recipe's topic, with its sender and its workers.
pub fn open(engine: &Engine) -> Result<Queue<JobSender, JobWorkers>> {
    let (jobs, sender) = open_topic(engine)?;
    Ok(Queue::from_sender(
        JobSender(sender),
        JobWorkers::new(open_workers(&jobs)?, WORKERS),
    ))
}

/// Opens the recipe's peer in memory: one channel with a locked set of ids.
pub fn peer<const BYTES: usize>(like: Like) -> Queue<impl Sender<BYTES>, impl Receivers> {
    features::add(Extra::Ids, peers::channel::<BYTES>(like, 1, WORKERS))
}

/// Like [`open`], for threads that share the sender and call `store`.
pub(crate) fn open_storing(
    engine: &Engine,
    threads: usize,
) -> Result<Queue<StoringSender, JobWorkers>> {
    let (jobs, sender) = open_topic(engine)?;
    Ok(Queue {
        senders: per_thread(repeat_n(sender, threads).map(StoringSender)),
        receivers: JobWorkers::new(open_workers(&jobs)?, WORKERS),
    })
}

/// Gives each job its sequence number as its id.
#[derive(Debug)]
pub struct JobSender(pelton::Sender);

impl<const BYTES: usize> Sender<BYTES> for JobSender {
    #[inline(always)]
    fn send(&mut self, job: [u8; BYTES]) -> Result<()> {
        send(&self.0, &job, &job[..8]).map(drop)
    }
}

/// Like [`JobSender`], but waits until each job is stored.
pub(crate) struct StoringSender(pelton::Sender);

impl<const BYTES: usize> Sender<BYTES> for StoringSender {
    fn send(&mut self, job: [u8; BYTES]) -> Result<()> {
        Ok(self.0.store(Message::new(&job).id(&job[..8])).map(drop)?)
    }
}

/// Workers for one round. Jobs start in order, so the first end marker can stop them all.
#[derive(Debug)]
pub struct JobWorkers {
    workers: Option<Workers>,
    count: usize,
}

impl JobWorkers {
    fn new(workers: Workers, count: usize) -> JobWorkers {
        let workers = Some(workers);
        JobWorkers { workers, count }
    }
}

impl Receivers for JobWorkers {
    fn count(&self) -> usize {
        self.count
    }

    fn tasks<'a>(&'a mut self, records: &'a mut [Padded<impl Record>]) -> Vec<Task<'a>> {
        let workers = self.workers.take().expect("the workers run once");
        let (give, spare) = crossbeam_channel::unbounded();
        for record in &mut *records {
            give.send(mem::take(&mut record.0))
                .expect("it has a receiver");
        }
        let mut loan = Loan {
            record: None,
            spare: spare.clone(),
            give,
        };
        vec![Box::new(move || {
            let stop = Stop::new();
            work(workers, stop.clone(), move |job| {
                if !loan.record().record(job) {
                    stop.stop();
                }
                Ok(())
            })?;
            for record in records {
                record.0 = spare.recv()?;
            }
            Ok(())
        })]
    }
}

/// A worker's closure cannot borrow its record, and a shared one would slow the workers down. So
/// each clone takes a record with its first job, and gives it back when it is dropped.
struct Loan<R> {
    record: Option<R>,
    spare: crossbeam_channel::Receiver<R>,
    give: crossbeam_channel::Sender<R>,
}

impl<R> Loan<R> {
    #[inline]
    fn record(&mut self) -> &mut R {
        let take = || self.spare.try_recv().expect("each worker has a record");
        self.record.get_or_insert_with(take)
    }
}

impl<R> Clone for Loan<R> {
    fn clone(&self) -> Loan<R> {
        Loan {
            record: None,
            spare: self.spare.clone(),
            give: self.give.clone(),
        }
    }
}

impl<R> Drop for Loan<R> {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            self.give.send(record).expect("it has a receiver");
        }
    }
}

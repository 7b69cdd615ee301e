//! Loads of jobs, and the two queues that every table of them has: a topic and the hand-written floor.
//!
//! The overview runs these alone, and `benches/peers` adds the libraries of the README's table.

pub mod floor;
pub mod topic;

use std::time::Duration;

use pelton::Durability;

use crate::{
    Arrivals, Called, InOrder, Measure, OnceEach, Queue, Receivers, Result, Round, Sender, Setup,
    compute,
};

/// The size of a job.
pub const BYTES: usize = 128;

/// The message of a job.
pub type Job = [u8; BYTES];

/// The most jobs in one transaction of a stream. Pelton groups its sends itself, so with a small
/// number, a scene would only count the syncs of the alternative.
pub const TRANSACTION_JOBS: usize = 4_096;

/// Opens a queue, runs a trial on it, and checks that it is left empty.
pub type Side = fn(&Trial<'_>) -> Result<Round>;

/// How jobs are sent.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The times of the sends, and what is measured.
    pub measure: Measure,
    /// The number of senders.
    pub threads: usize,
    /// Whether a sender waits until each job is as durable as its queue promises.
    pub stores: bool,
}

/// One sender at full speed.
pub const STREAM: Load = Load {
    measure: Measure::STREAM,
    threads: 1,
    stores: false,
};

/// Jobs at random times.
pub const PACED: Load = Load {
    measure: Measure::Paced {
        arrivals: Arrivals::Random,
        per_s: 2_000,
        messages: 4_000,
        work: |_| compute(Duration::from_micros(5)),
    },
    ..STREAM
};

/// Jobs at random times, from a sender that waits until each is stored.
pub const PACED_STORE: Load = Load {
    stores: true,
    ..PACED
};

/// One round of one side of a scene.
#[derive(Debug)]
pub struct Trial<'a> {
    /// The round's directory and scale.
    pub setup: &'a Setup,
    /// The guarantee that the queue must give.
    pub durability: Durability,
    /// How jobs are sent.
    pub load: Load,
    /// Whether the jobs must arrive in the order of their sends. It applies to all queues of a table alike, because
    /// the check has a cost.
    pub is_ordered: bool,
}

impl Trial<'_> {
    /// Runs the load with a clone of `sender` for each thread.
    ///
    /// # Errors
    /// If the queue fails, or loses, repeats or wrongly reorders a job.
    pub fn run(&self, sender: impl Sender<BYTES> + Clone, called: Called) -> Result<Round> {
        let senders = vec![sender; self.load.threads];
        self.run_on(Queue::from_senders(senders, called))
    }

    /// Runs the load on a queue that has its senders already.
    ///
    /// # Errors
    /// As for [`Trial::run`].
    pub fn run_on(&self, queue: Queue<impl Sender<BYTES>, impl Receivers>) -> Result<Round> {
        let (measure, setup) = (self.load.measure, self.setup);
        match self.is_ordered {
            true => measure.on_job_queue::<BYTES, InOrder<BYTES>>(setup, queue),
            false => measure.on_job_queue::<BYTES, OnceEach>(setup, queue),
        }
    }

    /// Returns the most jobs in one commit of a queue that could take `jobs_max`.
    #[must_use]
    pub fn jobs_per_commit(&self, jobs_max: usize) -> usize {
        if self.load.stores { 1 } else { jobs_max }
    }
}

/// Checks that every job has been acked or deleted.
///
/// # Errors
/// If any is left.
pub fn check_empty(jobs_left: u64) -> Result<()> {
    match jobs_left {
        0 => Ok(()),
        _ => Err(format!("{jobs_left} jobs were left without an ack").into()),
    }
}

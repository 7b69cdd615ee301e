//! Scenes that compare Pelton with the queues that a program could embed instead.
//!
//! Both sides of a scene give the same guarantee, have one receiver, and pass their jobs to the same
//! callback. The alternatives get what a competent user would add to them: a group commit, a wake-up
//! instead of polling, and deletes that join the next commit, as Pelton's acks do.

mod apalis;
mod batch;
mod channels;
mod fjall;
mod floor;
mod okaywal;
mod sqlite;
mod table;
mod topic;

use std::time::Duration;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton_overview::{
    Arrivals, Called, Length, Measure, Receivers, Result, Round, Scene, Sender, Setup, compute,
};

use self::batch::Batches;

const BYTES: usize = 128;

type Job = [u8; BYTES];

/// The jobs that a channel holds, and that a table holds before its senders wait.
const CAPACITY: usize = 1 << 16;

/// Opens a queue, runs a trial on it, and checks that it is left empty.
type Queue = fn(&Trial<'_>) -> Result<Round>;

/// How jobs are sent.
#[derive(Clone, Copy)]
struct Load {
    measure: Measure,
    threads: usize,
    /// Whether a sender waits until each job is as durable as its queue promises.
    stores: bool,
}

const SECOND: Length = Length::Ns(1_000_000_000);

const STREAM: Load = Load {
    measure: Measure::STREAM,
    threads: 1,
    stores: false,
};

const PACED: Load = Load {
    measure: Measure::Paced {
        arrivals: Arrivals::Random,
        per_s: 2_000,
        messages: 4_000,
        work: |_| compute(Duration::from_micros(5)),
    },
    ..STREAM
};

const fn store(threads: usize) -> Load {
    Load {
        measure: Measure::Unpaced {
            length: SECOND,
            work: |_| (),
        },
        threads,
        stores: true,
    }
}

const LOADS: [(&str, Load); 5] = [
    ("paced", PACED),
    ("stream", STREAM),
    (
        "paced_store",
        Load {
            stores: true,
            ..PACED
        },
    ),
    ("store_1", store(1)),
    ("store_16", store(16)),
];

/// The name of each alternative, the durability to which it is set, its queue and Pelton's.
const PAIRS: [(&str, Durability, Queue, Queue); 13] = [
    ("floor", Synced, floor::run, topic::consumer),
    ("floor", Written, floor::run, topic::consumer),
    ("floor", Memory, floor::run, topic::consumer),
    ("sqlite", Synced, sqlite::run, topic::consumer),
    ("sqlite", Written, sqlite::run, topic::consumer),
    ("fjall", Synced, fjall::run, topic::consumer),
    ("fjall", Written, fjall::run, topic::consumer),
    ("okaywal", Synced, okaywal::run, topic::consumer),
    ("apalis", Synced, apalis::run, topic::worker),
    ("apalis", Written, apalis::run, topic::worker),
    ("flume", Memory, channels::flume, topic::consumer),
    ("tokio", Memory, channels::tokio, topic::consumer),
    ("disruptor", Memory, channels::disruptor, topic::spinning),
];

pub fn scenes() -> Vec<Scene> {
    let mut scenes = Vec::new();
    for (group, durability, theirs, ours) in PAIRS {
        let (prefix, loads) = match durability {
            Synced => ("synced_", &LOADS[..]),
            // The floor's file has only one writer.
            Written if group == "floor" => ("written_", &LOADS[..4]),
            Written => ("written_", &LOADS[..]),
            // A channel has no call that waits until a job is stored.
            _ => ("", &LOADS[..2]),
        };
        for &(name, load) in loads {
            let side = |queue: Queue| {
                move |setup: &Setup| {
                    queue(&Trial {
                        setup,
                        durability,
                        load,
                    })
                }
            };
            let name = format!("{group}.{prefix}{name}");
            scenes.push(Scene::new(&name, side(ours), side(theirs)));
        }
    }
    scenes
}

/// One round of one side of a scene.
struct Trial<'a> {
    setup: &'a Setup,
    durability: Durability,
    load: Load,
}

impl Trial<'_> {
    /// Runs the load with a clone of `sender` for each thread.
    fn run(&self, sender: impl Sender<BYTES> + Clone, called: Called) -> Result<Round> {
        let senders = vec![sender; self.load.threads];
        self.run_on(pelton_overview::Queue::from_senders(senders, called))
    }

    fn run_on(
        &self,
        queue: pelton_overview::Queue<impl Sender<BYTES>, impl Receivers>,
    ) -> Result<Round> {
        self.load.measure.on_job_queue(self.setup, queue)
    }

    /// Runs the load on a queue whose `commit` returns once up to `jobs_max` jobs are stored.
    fn run_commits(
        &self,
        jobs_max: usize,
        commit: impl FnMut(&[Job]) -> Result<()> + Clone + Send,
        called: Called,
    ) -> Result<Round> {
        let jobs_max = if self.load.stores { 1 } else { jobs_max };
        self.run(Batches::new(jobs_max, commit), called)
    }
}

/// Fails unless every job has been acked or deleted.
fn check_empty(jobs_left: u64) -> Result<()> {
    match jobs_left {
        0 => Ok(()),
        _ => Err(format!("{jobs_left} jobs were left without an ack").into()),
    }
}

//! Jobs that wait or run for a long time keep the resident memory within the limit, and stop no other job.
//!
//! `PELTON_JOBS` sets the number of jobs that pass a memory topic. For the full size, run
//! `PELTON_JOBS=10000000 cargo test --release --workspace --test isolated job_memory -- --nocapture`.
#![expect(
    clippy::disallowed_methods,
    reason = "tests start threads of their own"
)]

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use pelton::{Engine, InitialPosition, Message, Topic};

use crate::in_own_process;
use crate::volume::volume;

const LIMIT: u64 = 64 << 20;
const HOUR: Duration = Duration::from_secs(3_600);

/// What becomes of the jobs that do not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Backoff,
    Delayed,
    Running,
}

/// Of `count` jobs of 1 kB, one in `period` waits.
#[derive(Clone, Copy, Debug)]
struct Jobs {
    count: u64,
    period: u64,
    wait: Wait,
}

impl Jobs {
    fn one_in_10_000(wait: Wait) -> Jobs {
        Jobs {
            count: std::env::var("PELTON_JOBS").map_or(100_000, |it| it.parse().unwrap()),
            period: 10_000,
            wait,
        }
    }

    fn waiting(self) -> u64 {
        self.count.div_ceil(self.period)
    }

    fn send(self, topic: &Topic) {
        let (mut producer, mut payload) = (topic.producer().open().unwrap(), [7; 1_000]);
        for number in 0..self.count {
            payload[..8].copy_from_slice(&number.to_le_bytes());
            let mut message = Message::new(&payload);
            if self.wait == Wait::Delayed && number % self.period == 0 {
                message = message.deliver_after(HOUR);
            }
            producer.send_message(message).unwrap();
        }
        producer.close().unwrap();
    }

    /// Runs workers until all other jobs have succeeded, and checks the resident memory meanwhile.
    fn run(self, topic: &Topic) {
        let busy = match self.wait {
            Wait::Running => self.waiting() as usize,
            Wait::Backoff | Wait::Delayed => 0,
        };
        let workers = topic.workers("w").concurrency(busy + 4);
        let workers = workers.backoff(HOUR, HOUR).open().unwrap();
        let (done, peak) = (&Cell::new(0), &Cell::new(0));
        let mut run = pin!(workers.run_async(pending::<()>(), |job| async move {
            let number = u64::from_le_bytes(*job.payload().first_chunk().unwrap());
            match self.wait {
                _ if number % self.period > 0 => done.set(done.get() + 1),
                Wait::Running => pending().await,
                Wait::Backoff | Wait::Delayed => return Err("not yet"),
            }
            if done.get() % 1_000 == 0 {
                peak.set(resident_bytes().max(peak.get()));
            }
            Ok(())
        }));
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(poll_fn(|context| {
            assert!(run.as_mut().poll(context).is_pending());
            match done.get() == self.count - self.waiting() {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        }));
        println!("{self:?}: at most {} MiB resident", peak.get() >> 20);
        assert!((1..=LIMIT).contains(&peak.get()));
    }

    fn pass_memory_topic(self) {
        let engine = Engine::in_memory().memory_limit(LIMIT).open().unwrap();
        let topic = open_topic(&engine);
        let sending = topic.clone();
        let sender = std::thread::spawn(move || self.send(&sending));
        self.run(&topic);
        sender.join().unwrap();
    }
}

fn open_topic(engine: &Engine) -> Topic {
    let topic = engine.topic("jobs").open().unwrap();
    topic
        .create_subscription("w", InitialPosition::Earliest)
        .unwrap();
    topic
}

/// Leaves out the pages of the executable, which is many times larger without optimization.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let field = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = field.unwrap().trim().trim_end_matches(" kB");
    kib.parse::<u64>().unwrap() << 10
}

#[test]
fn jobs_in_backoff() {
    in_own_process(|| Jobs::one_in_10_000(Wait::Backoff).pass_memory_topic());
}

#[test]
fn delayed_jobs() {
    in_own_process(|| Jobs::one_in_10_000(Wait::Delayed).pass_memory_topic());
}

#[test]
fn running_jobs() {
    in_own_process(|| Jobs::one_in_10_000(Wait::Running).pass_memory_topic());
}

/// Every buffer holds a job that runs on, so none of them could ever be freed.
const MANY_RUNNING: Jobs = Jobs {
    count: 200_000,
    period: 100,
    wait: Wait::Running,
};

#[test]
fn many_running_jobs() {
    let jobs = Jobs {
        count: MANY_RUNNING.count / 2,
        ..MANY_RUNNING
    };
    in_own_process(|| jobs.pass_memory_topic());
}

#[test]
fn many_running_jobs_of_a_backlog_on_disk() {
    in_own_process(|| {
        let directory = tempfile::tempdir().unwrap();
        let builder = Engine::builder(directory.path()).memory_limit(LIMIT);
        let engine = builder.open().unwrap();
        let topic = open_topic(&engine);
        let jobs = Jobs {
            count: volume(MANY_RUNNING.count / 2, MANY_RUNNING.count),
            ..MANY_RUNNING
        };
        jobs.send(&topic);
        jobs.run(&topic);
    });
}

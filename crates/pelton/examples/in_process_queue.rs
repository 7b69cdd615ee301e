//! A memory topic in place of a bounded channel, with two threads that send and two workers. Unlike in a
//! channel, a job that fails is delivered again.
//!
//! `cargo run -p pelton --example in_process_queue`

use std::error::Error;
use std::ops::Range;
use std::time::Duration;

use pelton::{Engine, Sender, SharedConsumer};

const JOBS: u32 = 10_000;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn submit(sender: &Sender, jobs: Range<u32>) -> Result<()> {
    for job in jobs {
        sender.send(job.to_le_bytes())?; // waits while the topic and the queue are full
    }
    Ok(sender.flush()?)
}

/// Works until the topic ends, and returns the number of jobs done.
fn work(mut worker: SharedConsumer) -> Result<u32> {
    let mut done = 0;
    for job in worker.messages() {
        let job = job?;
        let number = u32::from_le_bytes(job.payload().try_into()?);
        if number % 1_000 == 7 && job.redelivery_count() == 0 {
            job.nack(); // redelivered to either worker after the backoff
        } else {
            done += 1;
            job.ack();
        }
    }
    Ok(done)
}

fn main() -> Result<()> {
    let engine = Engine::in_memory().open()?;
    let jobs = engine.topic("jobs").open()?;
    jobs.update_policy(|policy| policy.backlog_quota.limit_size = 64 << 10)?;
    let pool = jobs
        .subscribe("workers")
        .redelivery_backoff(Duration::from_millis(10), Duration::from_secs(60))
        .open_shared()?;
    let sender = jobs.sender().open()?;

    std::thread::scope(|scope| {
        let workers = [pool.clone(), pool].map(|it| scope.spawn(|| work(it)));
        let senders = [0..JOBS / 2, JOBS / 2..JOBS].map(|it| scope.spawn(|| submit(&sender, it)));
        let sent = senders.map(|it| it.join().expect("senders do not panic"));
        jobs.terminate()?;
        sent.into_iter().collect::<Result<()>>()?;

        let [first, second] = workers.map(|it| it.join().expect("workers do not panic"));
        let (first, second) = (first?, second?);
        println!("the workers have done {first} and {second} jobs");
        assert_eq!(first + second, JOBS, "every job was done once");
        Ok(())
    })
}

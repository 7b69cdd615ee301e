//! A durable work queue on tokio, with backpressure, retries, metrics and a clean shutdown.
//!
//! `cargo run -p pelton --example async_service`

use std::error::Error;
use std::time::Duration;

use pelton::{DeadLetter, DispatchRate, Engine, InitialPosition, RecvError, Topic};

const JOBS: u32 = 1_000;
/// This job fails every time.
const POISON: u32 = 13;

type BoxError = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), BoxError> {
    // Opening recovers the directory, which blocks, so it comes before the runtime.
    let directory = tempfile::tempdir()?;
    let engine = Engine::builder(directory.path()).open()?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(run(&engine))
}

async fn run(engine: &Engine) -> Result<(), BoxError> {
    let jobs = engine.topic("jobs").begin().await?;
    // Without a subscription, jobs sent before the worker starts would be discarded.
    jobs.begin_create_subscription("workers", InitialPosition::Earliest)
        .await?;
    // Settings that the closure does not touch keep their values.
    let configure = jobs.update_policy_async(|policy| {
        policy.dispatch_rate = DispatchRate::messages_per_second(50_000);
        policy.dead_letter = Some(DeadLetter {
            max_redeliver_count: 3,
            ..DeadLetter::default()
        });
    });
    configure.await?;

    let worker = tokio::spawn(work(jobs.clone()));
    let mut producer = jobs.producer().begin().await?;
    for job in 0..JOBS {
        producer.send_async(job.to_le_bytes()).await?; // waits while the queue is full
    }
    producer.flush_async().await?; // every job is on disk
    jobs.begin_terminate().await?;
    println!("{} jobs done", worker.await??);

    for topic in engine.begin_topics().await? {
        println!("topic {}", topic.name);
    }
    let metrics = engine.begin_metrics().await?.to_prometheus();
    let dead_letters = |line: &&str| line.starts_with("pelton_dead_letters_total");
    for line in metrics.lines().filter(dead_letters) {
        println!("{line}");
    }
    println!("{}", engine.begin_shutdown(Duration::from_secs(5)).await);
    Ok(())
}

/// Works until the topic has ended, and returns the number of jobs done.
async fn work(jobs: Topic) -> Result<u32, BoxError> {
    let mut consumer = jobs
        .subscribe("workers")
        .redelivery_backoff(Duration::from_millis(10), Duration::from_secs(60))
        .begin()
        .await?;
    let mut done = 0;
    loop {
        let job = match consumer.recv_message_async().await {
            Err(RecvError::EndOfTopic { .. }) => return Ok(done),
            job => job?,
        };
        if job.payload() == POISON.to_le_bytes() {
            job.nack(); // returns after 10, 20 and 40 ms, then becomes a dead letter
        } else {
            done += 1;
            job.ack();
        }
    }
}

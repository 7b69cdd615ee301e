//! A durable work queue on tokio, with backpressure, retries, metrics and a clean shutdown.
//!
//! `cargo run -p pelton --example async_service`

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use pelton::Engine;
use pelton::policy::DispatchRate;
use pelton::workers::Job;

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
    // Settings that the closure does not touch keep their values.
    let rate = DispatchRate::messages_per_second(50_000);
    jobs.update_policy_async(|policy| policy.dispatch_rate = rate)
        .await?;

    let workers = jobs.workers("workers").concurrency(8).attempts(2);
    // A service would wait for a signal here. These workers stop at the end of the topic.
    let stop = std::future::pending::<()>();
    let running = tokio::spawn(workers.begin().await?.run_async(stop, work));

    let mut producer = jobs.producer().begin().await?;
    for job in 0..JOBS {
        producer.send_async(job.to_le_bytes()).await?; // waits while the queue is full
    }
    producer.flush_async().await?; // every job is on disk
    jobs.begin_terminate().await?;
    println!("{} jobs done", running.await??.succeeded);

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

async fn work(job: Arc<Job>) -> Result<(), BoxError> {
    match u32::from_le_bytes(job.payload().try_into()?) {
        POISON => Err("unlucky".into()), // is retried once, and then becomes a dead letter
        _ => Ok(()),
    }
}

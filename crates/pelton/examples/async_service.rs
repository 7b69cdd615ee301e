//! A durable work queue on tokio, with backpressure, retries, metrics and a clean shutdown.
//!
//! `cargo run -p pelton --example async_service`
//!
//! With `-- --hang DIR`, one worker hangs, so the service keeps running and its queue is stuck. The
//! troubleshooting guide finds the cause from another terminal, starting with `pelton top --dir DIR`.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::workers::Job;
use pelton::{Engine, Message};

const JOBS: u32 = 1_000;
const CUSTOMERS: u32 = 10;

type BoxError = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), BoxError> {
    match &Vec::from_iter(std::env::args_os().skip(1))[..] {
        [] => serve(&open(tempfile::tempdir()?.path())?, false),
        [flag, directory] if flag == "--hang" => serve(&open(directory.as_ref())?, true),
        _ => Err("usage: async_service [--hang DIR]".into()),
    }
}

/// Opening recovers the directory, which blocks, so it comes before the runtime.
pub(crate) fn open(directory: &Path) -> Result<Engine, BoxError> {
    let builder = Engine::builder(directory)
        .control(true) // lets the `pelton` command look inside
        .flight_recorder(true); // for `pelton trace`
    Ok(builder.open()?)
}

pub(crate) fn serve(engine: &Engine, hangs: bool) -> Result<(), BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(run(engine, hangs))
}

async fn run(engine: &Engine, hangs: bool) -> Result<(), BoxError> {
    let jobs = engine.topic("jobs").begin().await?;
    // Settings that the closure does not touch keep their values.
    let rate = DispatchRate::messages_per_second(50_000);
    jobs.update_policy_async(|policy| policy.dispatch_rate = rate)
        .await?;

    // The jobs of one customer run in order.
    let workers = jobs.workers("workers").concurrency(8).attempts(2).by_key();
    // A service would wait for a signal here. These workers stop at the end of the topic.
    let stop = std::future::pending::<()>();
    let work = move |job| work(job, hangs);
    let running = tokio::spawn(workers.begin().await?.run_async(stop, work));

    // Any task could use a clone of this.
    let sender = jobs.sender().begin().await?;
    for job in 0..JOBS {
        let invoice = format!("invoice {job}");
        let customer = format!("customer {}", job % CUSTOMERS);
        let message = Message::new(invoice.as_bytes()).key(customer.as_bytes());
        sender.send_async(message).await?; // waits while the queue is full
    }
    sender.flush_async().await?; // every job is on disk
    if hangs {
        println!("running until Ctrl-C; look inside with `pelton top --dir DIR`");
    } else {
        jobs.begin_terminate().await?;
    }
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

async fn work(job: Arc<Job>, hangs: bool) -> Result<(), BoxError> {
    match job.payload() {
        // It is retried once, and then becomes a dead letter.
        b"invoice 13" => Err("the customer has no address".into()),
        b"invoice 504" if hangs => std::future::pending().await,
        _ => Ok(()),
    }
}

//! The job framework apalis on SQLite, set up as its event-driven worker, with raw bytes for JSON.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{io, thread};

use apalis::prelude::*;
use apalis_sqlite::{Config, SqliteConnectOptions, SqlitePoolOptions, SqliteStorage};
use futures::StreamExt as _;
use pelton_overview::{Callback, Result, Round, callback, is_end_marker};
use sqlx::SqlitePool;
use tokio::runtime::Runtime;

use super::batch::{Group, run_commits};
use super::{Job, Trial, check_empty, sqlite};

/// The most jobs in one push or fetch. So many already take far longer than a sync.
const BATCH: usize = 256;

/// The backlog at which senders wait. Pushing is faster than running, so it would grow without end.
const BACKLOG: u64 = 8 * BATCH as u64;

#[derive(Clone)]
struct Raw;

impl Codec<Vec<u8>> for Raw {
    type Error = io::Error;
    type Compact = Vec<u8>;

    fn encode(&self, job: &Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(job.clone())
    }

    fn decode(&self, job: &Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(job.clone())
    }
}

/// The worker's callback and its count of handled jobs, which the senders use too.
struct Handler {
    /// It is taken when the queue fails, which ends the round.
    callback: Mutex<Option<Callback>>,
    handled: AtomicU64,
}

impl Handler {
    fn callback(&self) -> MutexGuard<'_, Option<Callback>> {
        self.callback.lock().expect("no job panics")
    }

    fn wait_until_handled(&self, jobs: u64) -> Result<()> {
        while self.handled.load(Ordering::Acquire) < jobs {
            if self.callback().is_none() {
                return Err("the worker has stopped".into());
            }
            thread::sleep(Duration::from_micros(50));
        }
        Ok(())
    }
}

async fn work(job: Vec<u8>, handler: Data<Arc<Handler>>) -> Result<()> {
    let mut callback = handler.callback();
    callback.as_mut().ok_or("the round is over")?.call(&job);
    handler.handled.fetch_add(1, Ordering::Release);
    Ok(())
}

/// Opens one connection, because several writers of SQLite would sleep while they wait for each
/// other. It does not call `SqliteStorage::setup`, which turns syncing off.
async fn connect(trial: &Trial<'_>) -> Result<SqlitePool> {
    let file = trial.setup.dir()?.join("jobs.db");
    let mut options = SqliteConnectOptions::new().filename(file);
    for (name, value) in sqlite::pragmas(trial.durability) {
        options = options.pragma(name, value);
    }
    let options = options.pragma("temp_store", "MEMORY");
    let pool = SqlitePoolOptions::new().max_connections(1);
    let pool = pool.test_before_acquire(false);
    let pool = pool.connect_with(options.create_if_missing(true)).await?;
    SqliteStorage::migrations().run(&pool).await?;
    // With this index of the jobs by their worker, SQLite answers an ack by visiting all finished jobs.
    sqlx::query("DROP INDEX LIdx").execute(&pool).await?;
    Ok(pool)
}

pub fn run(trial: &Trial<'_>) -> Result<Round> {
    let runtime = &Runtime::new()?;
    let pool = &runtime.block_on(connect(trial))?;
    let config = Config::default().queue("jobs").batch_size(BATCH);
    let storage = SqliteStorage::<Vec<u8>>::new(pool).with_config(config.lock_tasks(false));
    let storage = storage.with_codec(Raw);

    let (callback, called) = callback();
    let handler = &Arc::new(Handler {
        callback: Mutex::new(Some(callback)),
        handled: AtomicU64::new(0),
    });
    let (wake, wakes) = futures::channel::mpsc::unbounded::<()>();
    let strategy = Strategy::new().stream(wakes.ready_chunks(BATCH));
    let strategy = strategy.interval(Duration::from_millis(5));
    let worker = WorkerBuilder::new("worker").backend(storage.clone().poll_with_strategy(strategy));
    let worker = worker.data(Arc::clone(handler)).build(work);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = worker.run_until(async { stopped.await.map_err(io::Error::other) });
    let ended = Arc::clone(handler);
    let worker =
        runtime.spawn(async move { worker.await.inspect_err(|_| *ended.callback() = None) });

    let group = Group::default();
    let storage = Mutex::new(storage);
    let push = |first: u64, jobs: &[Job]| {
        // The jobs of one fetch run in any order, so an end marker waits for all before it.
        let is_end = is_end_marker(&jobs[0]);
        handler.wait_until_handled(first.saturating_sub(if is_end { 0 } else { BACKLOG }))?;
        let mut storage = storage.lock().expect("no sender panics");
        runtime.block_on(storage.push_bulk(jobs.iter().map(|it| it.to_vec()).collect()))?;
        Ok(wake.unbounded_send(())?)
    };
    let commit = |jobs: &[Job]| {
        let stored = group.store(jobs, push);
        stored.inspect_err(|_| *handler.callback() = None)
    };
    let round = run_commits(trial, BATCH, commit, called);

    // If the worker has already stopped, its result says why.
    let _ = stop.send(());
    runtime.block_on(worker)??;
    let round = round?;
    let unfinished = sqlx::query_scalar("SELECT count(*) FROM Jobs WHERE status != 'Done'");
    let jobs_left: i64 = runtime.block_on(unfinished.fetch_one(pool))?;
    runtime.block_on(pool.close());
    check_empty(jobs_left as u64).map(|()| round)
}

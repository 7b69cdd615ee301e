//! Workers that are futures, on any executor.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::Workers;
use super::group::Group;
use super::job::{Job, JobError, catch_panic};
use super::progress::Report;
use super::run::{Run, RunGuard};
use super::sleep::sleep;
use super::slow_jobs::CHECK_INTERVAL;
use super::worker::Worker;
use crate::error::WorkersError;
use crate::stop::Stop;

/// One worker, which [`Workers::run_async_on`] passes to its spawner.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Workers {
    /// Runs async jobs until `stop` has completed and the workers have [stopped](Workers#stopping).
    ///
    /// `stop` is any future, such as a [`Stop`].
    ///
    /// It works on any executor, and needs no timer from it. The jobs run concurrently within the calling
    /// task, so they can borrow and need not be `Send`. To use several threads, see
    /// [`Workers::run_async_on`]. Each worker calls its own clone of `work`.
    ///
    /// A job is dropped when it [times out](super::WorkersBuilder::timeout), a whole timeout after it was
    /// cancelled, or at the end of the grace period. A shutdown of the engine ends that period.
    ///
    /// # Errors
    /// Fails if the engine shuts down or a topic is deleted, or if the acks cannot be stored.
    ///
    /// # Cancel safety
    /// Dropping the future drops the running jobs, which return to the subscription as after a stop. It
    /// does not wait for acks to be stored.
    ///
    /// # Examples
    /// ```
    /// # async fn deliver(_: &[u8]) -> std::io::Result<()> { Ok(()) }
    /// # async fn serve(jobs: pelton::Topic, sigterm: impl Future) -> Result<(), pelton::error::WorkersError> {
    /// let workers = jobs.workers("mail").concurrency(8).attempts(5).begin().await?;
    /// workers.run_async(sigterm, |job| async move { deliver(job.payload()).await }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_async<F, A, E>(
        self,
        stop: impl Future,
        work: F,
    ) -> Result<Report, WorkersError>
    where
        F: FnMut(Arc<Job>) -> A + Clone,
        A: Future<Output = Result<(), E>>,
        E: Into<JobError>,
    {
        let guard = RunGuard::new(self);
        let workers = Worker::all(&guard.run).map(move |it| run_worker(it, false, work.clone()));
        let clock = guard.run.workers.topic.engine.clock.clone();
        let mut group = Group::new(workers.collect(), clock);
        supervise(&guard.run, stop, move |waker| group.poll(waker)).await;
        guard.finish().await
    }

    /// Like [`Workers::run_async`], but makes each worker a task of its own, so that jobs run in parallel.
    ///
    /// `spawn` is called once for each worker, and can be `tokio::spawn`. What it returns is kept until
    /// the workers have stopped.
    ///
    /// # Errors
    /// Fails like [`Workers::run_async`], and if the executor drops a task.
    pub async fn run_async_on<F, A, E, H>(
        self,
        mut spawn: impl FnMut(Task) -> H,
        stop: impl Future,
        work: F,
    ) -> Result<Report, WorkersError>
    where
        F: FnMut(Arc<Job>) -> A + Clone + Send + 'static,
        A: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<JobError> + 'static,
    {
        let (guard, mut handles) = (RunGuard::new(self), Vec::new());
        let run = &guard.run;
        // The tasks are spawned after the first look at `stop`, which may have completed already.
        let spawn_once = move |_: &Waker| {
            if handles.is_empty() {
                handles.extend(
                    Worker::all(run).map(|it| spawn(Box::pin(run_worker(it, true, work.clone())))),
                );
            }
        };
        supervise(run, stop, spawn_once).await;
        guard.finish().await
    }
}

/// Waits for the stop, and then for the workers or the end of the grace period. Calls `drive` in each poll.
async fn supervise(run: &Run, stop: impl Future, mut drive: impl FnMut(&Waker)) {
    let mut stop = pin!(stop);
    let mut grace = pin!(sleep(&run.workers.topic, run.workers.options.grace_period));
    let mut checks = pin!(report_slow_jobs(run));
    let mut links = Vec::new();
    poll_fn(|context| {
        if !run.is_stopped(None) {
            let (polled, signals) = Stop::find_polled(|| stop.as_mut().poll(context).is_ready());
            if !signals.is_empty() {
                let new = Vec::from_iter(signals.iter().map(|it| run.link(it)));
                links.splice(.., new);
            }
            if polled {
                run.stop(Ok(()));
            }
        }
        drive(context.waker());
        let _never_ready = checks.as_mut().poll(context);
        if !run.is_stopped(Some(context.waker())) {
            Poll::Pending
        } else if run.have_all_ended(None) {
            Poll::Ready(())
        } else {
            grace.as_mut().poll(context).map(drop)
        }
    })
    .await;
}

async fn report_slow_jobs(run: &Run) {
    let Workers { topic, options, .. } = &run.workers;
    while options.warn_after.is_some() && sleep(topic, CHECK_INTERVAL).await {
        run.check_timers();
    }
    pending().await
}

async fn run_worker<A, E>(worker: Worker, is_spawned: bool, work: impl FnMut(Arc<Job>) -> A)
where
    A: Future<Output = Result<(), E>>,
    E: Into<JobError>,
{
    let mut sends = worker.sends();
    let mut jobs = pin!(run_jobs(worker, is_spawned, work));
    poll_fn(|context| sends.watch(|| jobs.as_mut().poll(context))).await;
}

async fn run_jobs<A, E>(mut worker: Worker, is_spawned: bool, mut work: impl FnMut(Arc<Job>) -> A)
where
    A: Future<Output = Result<(), E>>,
    E: Into<JobError>,
{
    let mut job = Arc::new(worker.new_job());
    loop {
        match worker.pools.recv_async().await {
            Ok(message) if let Some(identity) = worker.start(&message) => {
                Arc::get_mut(&mut job)
                    .expect("a job that is kept is replaced")
                    .begin(message, identity);
                let has_woken_others = is_spawned && worker.pools.take_has_woken_others();
                let future = async {
                    // A task that another one wakes may have to wait for the thread of that one, as in tokio's
                    // LIFO slot. This job could keep the thread for long, so let the other worker start first.
                    if has_woken_others {
                        yield_now().await;
                    }
                    work(Arc::clone(&job)).await.map_err(Into::into)?;
                    job.adopt_outputs(true);
                    match job.must_await_receipts(worker.is_keyed()) {
                        true => job.await_receipts(worker.is_keyed()).await,
                        false => Ok(()),
                    }
                };
                let Some(result) = attempt(&worker, &job, future).await else {
                    return;
                };
                // What a failed attempt has sent must not count for the next job.
                job.adopt_outputs(false);
                match Job::end_shared(&mut job) {
                    (message, None) => worker.finish(message, result),
                    (message, awaited) => worker.finish_after(awaited, message, result),
                };
            }
            Ok(message) => message.give_back(),
            Err(error) => {
                if worker.on_error(error).is_break() {
                    return;
                }
            }
        }
    }
}

/// Runs a job's future until it ends or times out. Returns `None` if the worker is abandoned first.
async fn attempt(
    worker: &Worker,
    job: &Job,
    future: impl Future<Output = Result<(), JobError>>,
) -> Option<Result<(), JobError>> {
    let Workers { topic, options, .. } = &worker.run().workers;
    // The shard forgets the timeout of a cancelled job, so one that hangs would keep its worker for good.
    let mut after_cancel = pin!(options.timeout.map(|it| sleep(topic, it)));
    let mut is_overdue = |context: &mut Context<'_>| {
        job.watch().register(context.waker());
        let timer = after_cancel
            .as_mut()
            .as_pin_mut()
            .filter(|_| job.is_cancelled());
        job.has_timed_out() || timer.is_some_and(|it| it.poll(context).is_ready())
    };
    let mut future = pin!(Some(future));
    let result = poll_fn(|context| {
        let running = future.as_mut().as_pin_mut().expect("it is dropped later");
        Poll::Ready(match catch_panic(|| running.poll(context)) {
            Ok(Poll::Ready(result)) => Some(result),
            Err(panic) => Some(Err(panic)),
            _ if worker.progress().is_abandoned(context.waker()) => None,
            _ if is_overdue(context) => Some(Err("the job timed out".into())),
            Ok(Poll::Pending) => return Poll::Pending,
        })
    })
    .await;
    // The destructors of an unfinished job can panic too. It has failed already.
    let _ = catch_panic(|| future.set(None));
    result
}

async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| match std::mem::replace(&mut has_yielded, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

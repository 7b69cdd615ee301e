//! Connects a send with the job that makes it.
//!
//! A job sends through handles that know nothing of it. So a worker names itself in a thread-local,
//! for the life of its thread or for one poll of its future. Async jobs that share a task therefore
//! each get their own sends. A send looks there:
//!
//! - to learn whether it is a [follow-up](routes), and to make the job's ack wait for it;
//! - when it is about to wait, so that the shard can tell jobs that wait from jobs that are slow;
//! - when it fails, because the error that the job then returns can be of any type and have any text.

mod outstanding;
mod routes;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

pub(crate) use self::outstanding::Outstanding;
pub(crate) use self::routes::{Route, Routes, Source};
use crate::port::{Exemption, JobWatch, ProducerSignal};

thread_local! {
    static WORKER: RefCell<Option<Watched>> = const { RefCell::new(None) };
    /// Whether `WORKER` is set. Sends read this, because it has no destructor and so costs one load.
    static IS_IN_JOB: Cell<bool> = const { Cell::new(false) };
}

/// How many routes a worker finds without a lock.
const RECENT_ROUTES: usize = 8;

/// How a job has learned that an engine lacks room or has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    /// From an error of a send, a receipt or the open of a producer.
    Error,
    /// From a `Full`, while the topic held the sends or memory was short. Jobs that send in a loop
    /// get over this, and so do the sends that wait.
    Full,
}

/// Collects the sends of a worker's job, so that its ack can wait for them.
pub(crate) trait Outputs: Any + Send + Sync {
    /// Forgets a failed send, whose error the job has read. `turn` is that of its receipt.
    fn forget(&self, turn: (usize, u64));
}

struct Watched {
    /// One for each pool of the worker.
    watches: Box<[JobWatch]>,
    engine_id: u32,
    is_waiting: bool,
    on_refusal: Box<dyn Fn(Refusal) + Send + Sync>,
    routes: Arc<Routes>,
    recent_routes: Vec<Arc<Route>>,
    /// The collector of receipts. Producers define its type, and they depend on this module.
    outputs: Arc<dyn Outputs>,
}

impl Watched {
    fn end_wait(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            self.watches.iter().for_each(|it| it.set_awaited(None));
        }
    }

    fn route_to(&mut self, engine_id: u32, topic: &str) -> &Arc<Route> {
        let recent = &mut self.recent_routes;
        let known = recent.iter().position(|it| it.leads_to(engine_id, topic));
        let index = known.unwrap_or_else(|| {
            recent.truncate(RECENT_ROUTES - 1);
            recent.insert(0, self.routes.to(engine_id, topic));
            0
        });
        &recent[index]
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.end_wait();
    }
}

/// One worker, whose jobs' sends are watched.
pub(crate) struct JobSends(Option<Watched>);

impl JobSends {
    /// `outputs` is passed to [`with_outputs`], and `on_refusal` is called by [`note_refusal`].
    pub(crate) fn new(
        watches: Box<[JobWatch]>,
        engine_id: u32,
        routes: Arc<Routes>,
        outputs: Arc<dyn Outputs>,
        on_refusal: impl Fn(Refusal) + Send + Sync + 'static,
    ) -> JobSends {
        JobSends(Some(Watched {
            watches,
            engine_id,
            is_waiting: false,
            on_refusal: Box::new(on_refusal),
            routes,
            recent_routes: Vec::new(),
            outputs,
        }))
    }

    /// Runs a worker's thread, or one poll of its task. A send that is still pending records itself
    /// again in each poll.
    pub(crate) fn watch<T>(&mut self, run: impl FnOnce() -> T) -> T {
        struct Entered<'a>(&'a mut JobSends);
        impl Drop for Entered<'_> {
            fn drop(&mut self) {
                self.0.swap();
            }
        }
        self.0.iter_mut().for_each(Watched::end_wait);
        self.swap();
        let _entered = Entered(self);
        run()
    }

    fn swap(&mut self) {
        // The thread-local may already be destroyed during thread exit.
        let _ = WORKER.try_with(|current| {
            let current = &mut *current.borrow_mut();
            std::mem::swap(current, &mut self.0);
            IS_IN_JOB.set(current.is_some());
        });
    }
}

/// Returns whether this thread is running a worker.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn is_in_job() -> bool {
    IS_IN_JOB.get()
}

/// Returns whether a send to `topic` is a follow-up of the job on this thread, and of which kind.
#[inline(never)]
pub(crate) fn exemption(engine_id: u32, topic: &str) -> Exemption {
    with_worker(|it| it.route_to(engine_id, topic).exemption()).unwrap_or_default()
}

/// Returns the route of a send of the job on this thread.
pub(crate) fn route_to(engine_id: u32, topic: &str) -> Option<Arc<Route>> {
    with_worker(|it| Arc::clone(it.route_to(engine_id, topic)))
}

/// Passes the collector of the job on this thread to `access`, if there is one.
pub(crate) fn with_outputs<T: Outputs>(access: impl FnOnce(&T)) {
    with_worker(|it| access(<dyn Any>::downcast_ref(&*it.outputs).expect("all have one type")));
}

/// Calls [`Outputs::forget`] for the job on this thread, if there is one.
pub(crate) fn forget_output(turn: (usize, u64)) {
    with_worker(|it| it.outputs.forget(turn));
}

/// Records that the job on this thread, if there is one, waits for a producer of the given engine.
pub(crate) fn begin_wait(engine_id: u32, producer: &Arc<ProducerSignal>) {
    with_worker(|worker| {
        // The shard knows topics by their names, which another engine can have too.
        if worker.engine_id == engine_id {
            worker.is_waiting = true;
            (worker.watches.iter()).for_each(|it| it.set_awaited(Some(producer)));
        }
    });
}

/// Must follow each blocking wait.
pub(crate) fn end_wait() {
    with_worker(Watched::end_wait);
}

/// Records that the job on this thread, if there is one, has learned that an engine could not store a
/// message, for lack of room or because of a failure of its own.
#[cold]
pub(crate) fn note_refusal(how: Refusal) {
    with_worker(|it| (it.on_refusal)(how));
}

/// Also returns `None` if the thread-local is destroyed already, as it can be during thread exit.
fn with_worker<T>(access: impl FnOnce(&mut Watched) -> T) -> Option<T> {
    let found = WORKER.try_with(|it| it.borrow_mut().as_mut().map(access));
    found.ok()?
}

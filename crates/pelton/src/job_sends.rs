//! Tells the workers of a job in which send that job waits, and whether the engine has refused one.
//!
//! A job sends through handles that know nothing of it. So a worker names itself in a thread-local
//! while its code runs, and a send looks there when it is about to wait. The shard can then tell
//! jobs that wait for their own topic from jobs that are slow. A send that fails looks there too,
//! because the error that the job then returns can be of any type and have any text.

use std::cell::RefCell;
use std::sync::Arc;

use crate::port::{JobWatch, ProducerSignal};

thread_local! {
    static WORKER: RefCell<Option<Watched>> = const { RefCell::new(None) };
}

/// How a job has learned that an engine lacks room or has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    /// From an error of a send, a receipt or the open of a producer.
    Error,
    /// From a `Full`, while the topic held the sends or memory was short. Jobs that send in a loop
    /// get over this, and so do the sends that wait.
    Full,
}

struct Watched {
    /// One for each pool of the worker.
    watches: Box<[JobWatch]>,
    engine_id: u32,
    is_waiting: bool,
    on_refusal: Box<dyn Fn(Refusal) + Send + Sync>,
}

impl Watched {
    fn end_wait(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            self.watches.iter().for_each(|it| it.set_awaited(None));
        }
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
    /// `on_refusal` is called by [`note_refusal`].
    pub(crate) fn new(
        watches: Box<[JobWatch]>,
        engine_id: u32,
        on_refusal: impl Fn(Refusal) + Send + Sync + 'static,
    ) -> JobSends {
        JobSends(Some(Watched {
            watches,
            engine_id,
            is_waiting: false,
            on_refusal: Box::new(on_refusal),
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
        with_worker(|current| std::mem::swap(current, &mut self.0));
    }
}

/// Records that the job on this thread, if there is one, waits for a producer of the given engine.
pub(crate) fn begin_wait(engine_id: u32, producer: &Arc<ProducerSignal>) {
    with_worker(|current| {
        // The shard knows topics by their names, which another engine can have too.
        if let Some(worker) = current.as_mut().filter(|it| it.engine_id == engine_id) {
            worker.is_waiting = true;
            (worker.watches.iter()).for_each(|it| it.set_awaited(Some(producer)));
        }
    });
}

/// Must follow each blocking wait.
pub(crate) fn end_wait() {
    with_worker(|current| current.iter_mut().for_each(Watched::end_wait));
}

/// Records that the job on this thread, if there is one, has learned that an engine could not store a
/// message, for lack of room or because of a failure of its own.
#[cold]
pub(crate) fn note_refusal(how: Refusal) {
    with_worker(|current| current.iter().for_each(|it| (it.on_refusal)(how)));
}

/// Returns whether this thread is running a worker.
pub(crate) fn is_watched() -> bool {
    with_worker(|current| current.is_some()) == Some(true)
}

/// Returns `None` if the thread-local is destroyed already, as it can be during thread exit.
fn with_worker<T>(access: impl FnOnce(&mut Option<Watched>) -> T) -> Option<T> {
    WORKER.try_with(|it| access(&mut it.borrow_mut())).ok()
}

//! The signal that stops worker threads.

use std::sync::{Arc, MutexGuard, PoisonError, Weak};

use super::run::Run;

/// Stops [`Workers::run`](super::Workers::run) from another thread, or from a job.
///
/// Its clones are the same signal, which can stop any number of runs. Dropping it stops nothing.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let workers = engine.topic("jobs").open()?.workers("mail").open()?;
/// # fn deliver(_: &pelton::workers::Job) -> std::io::Result<()> { Ok(()) }
/// let stop = pelton::workers::Stop::new();
/// let signal = stop.clone();
/// let running = std::thread::spawn(|| workers.run(signal, deliver));
///
/// stop.stop();
/// assert!(running.join().unwrap()?.unfinished.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Stop {
    #[expect(
        clippy::disallowed_types,
        reason = "locked only when workers start or stop"
    )]
    state: Arc<std::sync::Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    is_stopped: bool,
    runs: Vec<Weak<Run>>,
}

impl Stop {
    /// Creates a signal that has not been given.
    #[must_use]
    pub fn new() -> Stop {
        Stop::default()
    }

    /// Stops the workers, also those that are run later. Once this returns, none takes another job. It
    /// does not wait for running jobs.
    ///
    /// It takes a lock, so do not call it within a signal handler.
    pub fn stop(&self) {
        let mut state = self.lock();
        state.is_stopped = true;
        for run in state.runs.drain(..).filter_map(|it| it.upgrade()) {
            run.stop(Ok(()));
        }
    }

    pub(super) fn attach(&self, run: &Arc<Run>) {
        let mut state = self.lock();
        if state.is_stopped {
            return run.stop(Ok(()));
        }
        state.runs.retain(|it| it.strong_count() > 0);
        state.runs.push(Arc::downgrade(run));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

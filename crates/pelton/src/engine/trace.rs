//! Traces of the flight recorder.

use super::Engine;
use super::stats::ask_shards;
use crate::error::{Action, Error};
use crate::{Pending, Trace};

impl Engine {
    /// Returns what the shards have done recently, or `None` unless
    /// [`Builder::flight_recorder`](crate::Builder::flight_recorder) is on.
    ///
    /// # Errors
    /// Fails if the engine has stopped, or if waiting would deadlock.
    ///
    /// # Examples
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("trace.json");
    /// let engine = pelton::Engine::in_memory().flight_recorder(true).open()?;
    /// engine.topic("orders").open()?;
    /// if let Some(trace) = engine.trace()? {
    ///     std::fs::write(path, trace.to_json())?;
    ///     for it in trace.of_topic("orders").of_subscription("router").slow_messages() {
    ///         println!("{}: {} ns, {}", it.position, it.took_ns, it.cause());
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn trace(&self) -> Result<Option<Trace>, Error> {
        self.wait_policy()
            .call(Action::ReadStats, || self.begin_trace())
    }

    /// The non-blocking form of [`Engine::trace`].
    pub fn begin_trace(&self) -> Pending<Result<Option<Trace>, Error>> {
        let trace = Trace::take(self.runtime.handles());
        ask_shards(self.wait_policy(), async move {
            trace.await.map_err(super::stats::closed)
        })
    }
}

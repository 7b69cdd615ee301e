//! Shutting down without blocking.

use std::sync::Arc;
use std::time::Duration;

use pelton_shard::{DROP_DEADLINE, spawn_named};

use super::Engine;
use crate::ShutdownReport;
use crate::pending::{Pending, poll_reply};
use crate::port::reply;

impl Engine {
    /// The non-blocking form of [`Engine::shutdown`].
    ///
    /// A temporary thread waits for the shards, so the executor needs no timer. On a thread that
    /// runs a shard, the report is ready at once and says that it has not
    /// [`waited`](ShutdownReport::waited).
    ///
    /// # Cancel safety
    /// The shutdown starts with this call, and continues if the [`Pending`] is dropped. Call either
    /// method again to wait for it.
    pub fn begin_shutdown(&self, wait: Duration) -> Pending<ShutdownReport> {
        if !self.wait_policy().may_block() || self.wait_policy().is_forked() {
            return Pending::ready(self.shutdown(wait));
        }
        self.runtime.start_shutdown(wait, false);
        let (runtime, (to, from)) = (Arc::clone(&self.runtime), reply());
        let finish = move || to.send(runtime.shutdown(wait, false));
        let start = || spawn_named("pelton-shutdown", finish);
        if self.runtime.helpers().scope(start).is_err() {
            // Blocking is better than letting the process exit before the data is durable.
            return Pending::ready(self.shutdown(wait));
        }
        Pending::new(self.wait_policy(), move |waker| {
            // The default report is not clean. It is used only if the thread panics.
            poll_reply(&from, waker).map(Result::unwrap_or_default)
        })
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if self.wait_policy().is_forked() {
            // In a forked child, the destructors of the runtime and the context would wait for
            // threads that only the parent has. Leak a reference to each, so that they never run.
            std::mem::forget((Arc::clone(&self.runtime), self.context.clone()));
        } else if Arc::strong_count(&self.runtime) > 1
            && let Some(_listed) = self.listing.take().and_then(Arc::into_inner)
        {
            // Dropping the last reference to the runtime shuts it down and waits. But this is the last
            // clone, and another reference is left, as in the thread of a `begin_shutdown`.
            self.shutdown(DROP_DEADLINE);
        }
    }
}

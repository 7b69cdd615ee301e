//! Code that shares a shard's thread, such as the connections of a server.
//!
//! A frontend uses rings and lanes like any other handle. Running inside the turn saves a thread
//! hop in each direction: a request can be read, processed and answered in the same turn.

use std::fmt;
use std::io;

use pelton_broker::Now;
use pelton_sys::{Ready, Sockets};

use crate::port::catch_panic;

/// Hooks called by the event loop. None may block.
pub trait Frontend {
    /// Reads from the sockets in `ready` and empties it, at the start of a turn. Returns the number
    /// of items processed.
    fn poll(&mut self, ready: &mut Vec<Ready>, now: Now) -> u32;

    /// Writes replies, receipts and deliveries, at the end of a turn. Returns the number of items
    /// processed.
    fn flush(&mut self, now: Now) -> u32;

    /// Returns true if the frontend has work. Checked before the shard parks.
    fn has_work(&self) -> bool;

    /// Returns when it needs a turn even without input, in monotonic nanoseconds.
    fn next_deadline_ns(&self) -> Option<u64>;

    /// Returns true once the frontend can be dropped. Checked after each [`Frontend::flush`].
    fn is_finished(&self) -> bool {
        false
    }

    /// Starts to give the topic `to` a version of the schema of `from`, for the dead letter `token`.
    fn import_schema(&mut self, token: u64, from: &str, version: u64, to: &str);

    /// Returns a token whose import has ended, and the new version if there was such a schema.
    fn next_imported(&mut self) -> Option<(u64, Result<Option<u64>, String>)>;
}

/// Builds a [`Frontend`] on the shard's thread.
pub struct FrontendFactory(Box<dyn FnOnce(Sockets) -> io::Result<Box<dyn Frontend>> + Send>);

impl FrontendFactory {
    /// Wraps `build`, which is called once with the shard's socket registry.
    pub fn new(
        build: impl FnOnce(Sockets) -> io::Result<Box<dyn Frontend>> + Send + 'static,
    ) -> FrontendFactory {
        FrontendFactory(Box::new(build))
    }

    pub(crate) fn build(self, sockets: Sockets) -> io::Result<Box<dyn Frontend>> {
        catch_panic(|| (self.0)(sockets))
            .unwrap_or_else(|| Err(io::Error::other("the frontend panicked during startup")))
    }
}

impl fmt::Debug for FrontendFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrontendFactory").finish_non_exhaustive()
    }
}

//! Requests that wait for a producer which is closing.
//!
//! A close follows the producer's queued entries, so later requests would overtake it. An open would
//! then be refused or get a stale last sequence, and the topic could not be deleted.

use pelton_broker::Now;

use crate::mesh::message::Redirected;
use crate::port::{Control, Stamped};
use crate::turn::Shard;

/// The entries may wait for room that only the request's sender would make.
const WAIT_MAX_NS: u64 = 5_000_000_000;

impl Shard {
    /// Returns the item if it need not wait.
    pub(super) fn wait_for_close(&mut self, item: Stamped, now: Now) -> Option<Stamped> {
        let Control::Request { request, .. } = &item.control else {
            return Some(item);
        };
        let global_id = |id| self.migrations.locations().global_id(id);
        let mut closing = self.inbox.producers().closing().iter();
        if now.mono_ns.saturating_sub(item.pushed_ns) >= WAIT_MAX_NS
            || !closing.any(|&slot| self.broker.follows_close(request, slot, global_id))
        {
            return Some(item);
        }
        self.after_close.push(item);
        None
    }

    /// Handles the waiting requests again, in order. Called after a close, while entries are held
    /// back, and when a topic may have left.
    #[cold]
    pub(super) fn retry_after_close(&mut self, now: Now) {
        for item in std::mem::take(&mut self.after_close) {
            self.on_redirected(Redirected::Control(Box::new(item)), now);
        }
    }
}

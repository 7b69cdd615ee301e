//! Decides whether a batch that could be written now waits for the next turn.
//!
//! A write costs a system call and a wake-up of its consumers, however few entries it has. Normally
//! it starts at the end of the turn all the same, because latency matters most. There are two
//! exceptions, and in both the next turn follows at once:
//!
//! - **A backlog of input.** A turn takes few entries, so that it stays short. The entries of the
//!   next turn join the same block.
//! - **A commit has just completed.** Its senders and consumers are woken at the end of this turn.
//!   They should not wait for the next commit to be submitted, and a sender that sends again right
//!   away can then still join that commit.
//!
//! Without this, the scenes `*.synced_store_16` of `benches/peers` take more CPU time on a busy host.

use crate::entry::Ticket;

/// A batch waits for a backlog while each turn adds this many bytes. A lone entry among the traffic
/// of memory topics therefore does not wait.
const BACKLOG_STEP_BYTES: usize = 4 << 10;
/// From this size on, the fixed cost of a block no longer matters.
const BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Linger {
    expects_more: bool,
    follows_commit: bool,
    /// The open batch and its entry bytes, as of the last turn.
    seen: (Ticket, usize),
}

impl Linger {
    /// Records that the next turn follows at once with more input.
    pub(super) fn expect_more(&mut self) {
        self.expects_more = true;
    }

    pub(super) fn on_commit(&mut self) {
        self.follows_commit = true;
    }

    pub(super) fn end_turn(&mut self) {
        (self.expects_more, self.follows_commit) = (false, false);
    }

    /// Returns whether the open batch, which is due and has `bytes` of entries, stays open in this
    /// turn.
    pub(super) fn holds(&mut self, ticket: Ticket, bytes: usize) -> bool {
        let added = match std::mem::replace(&mut self.seen, (ticket, bytes)) {
            (seen, before) if seen == ticket => bytes.saturating_sub(before),
            _ => bytes,
        };
        bytes < BYTES_MAX
            && (self.follows_commit || self.expects_more && added >= BACKLOG_STEP_BYTES)
    }
}

//! A limit on unacked messages, with hysteresis.

use crate::api::{CapScope, Why};

/// Blocks at `limit` unacked messages, until at most `resume_at` remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cap {
    limit: u64,
    resume_at: u64,
    /// The lowest count that stays blocked: `resume_at + 1`, or 0 while latched.
    stays_from: u64,
}

impl Default for Cap {
    fn default() -> Self {
        Self {
            limit: u64::MAX,
            resume_at: u64::MAX,
            stays_from: u64::MAX,
        }
    }
}

impl Cap {
    /// A `limit` of 0 means unlimited.
    pub(crate) fn new(limit: u64, ratio: f64) -> Self {
        if limit == 0 {
            return Self::default();
        }
        // There is no room at the limit itself, whatever the ratio.
        let resume_at = ((limit as f64 * ratio.clamp(0.0, 1.0)).floor() as u64).min(limit - 1);
        Self {
            limit,
            resume_at,
            stays_from: resume_at + 1,
        }
    }

    /// Returns the new blocked state, given the previous one.
    #[inline]
    pub(crate) fn blocks(&self, blocked: bool, unacked: u64) -> bool {
        if blocked {
            unacked >= self.stays_from
        } else {
            unacked >= self.limit
        }
    }

    /// Like [`Cap::blocks`], ignoring the latch.
    pub(crate) fn is_reached(&self, was_reached: bool, unacked: u64) -> bool {
        unacked >= self.limit || was_reached && unacked > self.resume_at
    }

    /// While latched, acks do not unblock.
    pub(crate) fn latch(&mut self, latched: bool) {
        self.stays_from = if latched {
            0
        } else {
            self.resume_at.saturating_add(1)
        };
    }

    #[inline]
    pub(crate) fn headroom(&self, unacked: u64) -> u64 {
        self.limit.saturating_sub(unacked)
    }

    pub(crate) fn why(&self, scope: CapScope, unacked: u64) -> Why {
        Why::UnackedCap {
            scope,
            unacked,
            limit: self.limit,
            resume_at: self.resume_at,
        }
    }
}

//! A reference token bucket for dispatch rate limits.

use pelton_broker::flow::DispatchRate;

/// Level units per token. A rate of one message per second adds one unit per nanosecond.
const TOKEN: i128 = 1_000_000_000;

/// A message rate limit with a one-second burst, exact to the nanosecond.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TokenBucket {
    is_on: bool,
    /// The most recent enabled rate, or 0 if there has been none.
    per_s: i64,
    level: i128,
    at_ns: u64,
}

impl TokenBucket {
    /// Refills up to `now_ns` and applies `rate`. The first rate starts with a full burst; later
    /// changes neither forgive debt nor grant a burst.
    pub(crate) fn set(&mut self, rate: &DispatchRate, now_ns: u64) {
        let full = |per_s: i64| i128::from(per_s) * TOKEN;
        let gained = i128::from(self.per_s) * i128::from(now_ns - self.at_ns);
        self.level = (self.level + gained).min(full(self.per_s));
        self.at_ns = now_ns;
        self.is_on = rate.messages > 0;
        if self.is_on {
            let is_first = self.per_s == 0;
            self.per_s = rate.messages;
            let full = full(self.per_s);
            self.level = if is_first { full } else { self.level.min(full) };
        }
    }

    /// Debits an entry and returns whether the limit allowed it.
    pub(crate) fn take(&mut self, messages: u64) -> bool {
        let may = self.ready_ns().is_none();
        if self.is_on {
            self.level -= i128::from(messages) * TOKEN;
        }
        may
    }

    /// Returns whether the limit is off, or at least this many eighths of the burst are left.
    pub(crate) fn has_eighths(&self, eighths: u8) -> bool {
        !self.is_on || 8 * self.level >= i128::from(eighths) * i128::from(self.per_s) * TOKEN
    }

    /// Returns when the next entry is allowed, or `None` if it is allowed now.
    pub(crate) fn ready_ns(&self) -> Option<u64> {
        let missing = TOKEN - self.level;
        let waits_ns = missing
            .unsigned_abs()
            .div_ceil(self.per_s.unsigned_abs().max(1).into());
        (self.is_on && missing > 0).then_some(self.at_ns + waits_ns as u64)
    }
}

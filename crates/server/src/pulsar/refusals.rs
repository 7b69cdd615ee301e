//! Delays the reconnects of producers whose sends keep being refused for lack of disk space.
//!
//! A log that has room only for smaller entries does not count as full. The C++ client would then
//! reconnect and resend for ever, because each reconnect restarts its send timeout. The delay doubles
//! until that timeout expires.

use std::collections::BTreeMap;

/// Twice the client's default send timeout.
const DELAY_MAX_NS: u64 = 60_000_000_000;
/// The time that a reconnect and a resend may take.
const RESEND_NS: u64 = 5_000_000_000;

/// The recent refusals of a shard, by producer name.
#[derive(Default)]
pub(crate) struct Refusals(BTreeMap<String, Streak>);

struct Streak {
    first_ns: u64,
    last_ns: u64,
}

impl Streak {
    fn delay_ns(&self) -> u64 {
        (self.last_ns - self.first_ns).min(DELAY_MAX_NS)
    }
}

impl Refusals {
    pub(crate) fn record(&mut self, name: &str, now_ns: u64) {
        // The client's own backoff lengthens a delay.
        self.0
            .retain(|_, it| now_ns < it.last_ns + 3 * it.delay_ns() + RESEND_NS);
        let first_ns = self.0.get(name).map_or(now_ns, |it| it.first_ns);
        let last_ns = now_ns;
        self.0.insert(name.to_owned(), Streak { first_ns, last_ns });
    }

    pub(crate) fn delays(&self, name: &str, now_ns: u64) -> bool {
        (self.0.get(name)).is_some_and(|it| now_ns < it.last_ns + it.delay_ns())
    }
}

//! The limit on failed authentications.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// After this many failures, an address is refused for the rest of the window.
const FAILURES_MAX: u32 = 20;
const WINDOW_NS: u64 = 1_000_000_000;

/// The failures at one listener in the current window, by client address.
#[derive(Default)]
pub(crate) struct Failures {
    counts: BTreeMap<IpAddr, u32>,
    window_start_ns: u64,
}

impl Failures {
    pub(crate) fn allows(&mut self, address: IpAddr, now_ns: u64) -> bool {
        if now_ns >= self.window_start_ns + WINDOW_NS {
            self.window_start_ns = now_ns;
            self.counts.clear();
        }
        let count = self.counts.get(&address);
        count.is_none_or(|&count| count < FAILURES_MAX)
    }

    pub(crate) fn add(&mut self, address: IpAddr) {
        *self.counts.entry(address).or_default() += 1;
    }
}

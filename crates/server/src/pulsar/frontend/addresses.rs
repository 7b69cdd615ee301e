//! Limits per client address.

use std::collections::{BTreeMap, btree_map::Entry};
use std::net::IpAddr;

/// After this many failed authentications, an address is refused for the rest of the window.
const FAILURES_MAX: u32 = 20;
const WINDOW_NS: u64 = 1_000_000_000;

/// Open connections and recent authentication failures by address. No count is zero.
#[derive(Default)]
pub(super) struct AddressLimits {
    open: BTreeMap<IpAddr, usize>,
    failures: BTreeMap<IpAddr, u32>,
    window_start_ns: u64,
}

impl AddressLimits {
    pub(super) fn allows(&mut self, address: IpAddr, open_max: Option<usize>, now_ns: u64) -> bool {
        if now_ns >= self.window_start_ns + WINDOW_NS {
            self.window_start_ns = now_ns;
            self.failures.clear();
        }
        let (open, failures) = (self.open.get(&address), self.failures.get(&address));
        open.zip(open_max).is_none_or(|(&open, max)| open < max)
            && failures.is_none_or(|&count| count < FAILURES_MAX)
    }

    pub(super) fn on_open(&mut self, address: IpAddr) {
        *self.open.entry(address).or_default() += 1;
    }

    pub(super) fn on_auth_failure(&mut self, address: IpAddr) {
        *self.failures.entry(address).or_default() += 1;
    }

    pub(super) fn on_close(&mut self, address: IpAddr) {
        if let Entry::Occupied(mut open) = self.open.entry(address) {
            *open.get_mut() -= 1;
            if *open.get() == 0 {
                open.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_apply_per_address_and_lift_again() {
        let [a, b] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut limits = AddressLimits::default();
        limits.on_open(a);
        assert!(!limits.allows(a, Some(1), 0) && limits.allows(b, Some(1), 0));
        limits.on_close(a);
        for _ in 0..FAILURES_MAX {
            assert!(limits.allows(a, Some(1), 0));
            limits.on_auth_failure(a);
        }
        assert!(!limits.allows(a, None, WINDOW_NS - 1) && limits.allows(b, None, WINDOW_NS - 1));
        assert!(limits.allows(a, None, WINDOW_NS));
    }
}

//! Limits per client address.

use std::collections::{BTreeMap, btree_map::Entry};
use std::net::IpAddr;

use crate::auth::Failures;

/// Open connections and recent authentication failures by address. No count is zero.
#[derive(Default)]
pub(super) struct AddressLimits {
    open: BTreeMap<IpAddr, usize>,
    failures: Failures,
}

impl AddressLimits {
    pub(super) fn allows(&mut self, address: IpAddr, open_max: Option<usize>, now_ns: u64) -> bool {
        let open = self.open.get(&address);
        self.failures.allows(address, now_ns)
            && open.zip(open_max).is_none_or(|(&open, max)| open < max)
    }

    pub(super) fn on_open(&mut self, address: IpAddr) {
        *self.open.entry(address).or_default() += 1;
    }

    pub(super) fn on_auth_failure(&mut self, address: IpAddr) {
        self.failures.add(address);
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

    const WINDOW_NS: u64 = 1_000_000_000;

    #[test]
    fn limits_apply_per_address_and_lift_again() {
        let [a, b] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut limits = AddressLimits::default();
        limits.on_open(a);
        assert!(!limits.allows(a, Some(1), 0) && limits.allows(b, Some(1), 0));
        limits.on_close(a);
        for _ in 0..20 {
            assert!(limits.allows(a, Some(1), 0));
            limits.on_auth_failure(a);
        }
        assert!(!limits.allows(a, None, WINDOW_NS - 1) && limits.allows(b, None, WINDOW_NS - 1));
        assert!(limits.allows(a, None, WINDOW_NS));
    }
}

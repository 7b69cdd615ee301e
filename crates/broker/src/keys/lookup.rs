//! Constant-time lookups of a hash's owner and its eligibility, which are needed for every entry.

use crate::keys::{Change, Owners};

/// Up to this many consumers, a binary search is cheaper than a 256 KiB table.
const SEARCHED_MAX: u32 = 8;

/// A cache of [`Owners::owner`], invalidated when hashes move.
#[derive(Debug, Default)]
pub(super) struct KnownOwners {
    consumers: u32,
    /// The owner plus one by hash, or 0 if unknown. Allocated once there are many consumers.
    table: Vec<u32>,
}

impl KnownOwners {
    pub(super) fn joined(&mut self, changes: &[Change]) {
        self.consumers += 1;
        self.forget(changes);
        if self.consumers > SEARCHED_MAX && self.table.is_empty() {
            self.table = vec![0; 1 << 16];
        }
    }

    pub(super) fn left(&mut self, changes: &[Change]) {
        self.consumers = self.consumers.saturating_sub(1);
        self.forget(changes);
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.table)
    }

    fn forget(&mut self, changes: &[Change]) {
        for Change { range, .. } in changes {
            let hashes = usize::from(range.first)..=usize::from(range.last);
            self.table.get_mut(hashes).unwrap_or_default().fill(0);
        }
    }

    #[inline]
    pub(super) fn owner(&mut self, owners: &Owners, hash: u16) -> Option<u32> {
        let Some(known) = self.table.get_mut(usize::from(hash)) else {
            return owners.owner(hash);
        };
        if *known == 0 {
            *known = owners.owner(hash)? + 1;
        }
        Some(*known - 1)
    }
}

/// A bit set of port slots.
#[derive(Debug, Default)]
pub(super) struct Slots {
    words: Vec<u64>,
    len: usize,
}

impl Slots {
    #[inline]
    pub(super) fn contains(&self, slot: u32) -> bool {
        let word = self.words.get(slot as usize / 64);
        word.is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns true if the set changed.
    pub(super) fn set(&mut self, slot: u32, is_in: bool) -> bool {
        let changes = self.contains(slot) != is_in;
        if changes {
            let at = slot as usize / 64;
            self.words.resize(self.words.len().max(at + 1), 0);
            self.words[at] ^= 1 << (slot % 64);
            self.len = if is_in { self.len + 1 } else { self.len - 1 };
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::SEARCHED_MAX;
    use crate::keys::{Blocked, KeyOrder, KeyRange, Owners, Ring, Split, Sticky};

    #[test]
    fn owner_cache_follows_joins_and_leaves() {
        let is_eligible = |slot: u32| !slot.is_multiple_of(3);
        let check = |order: &mut KeyOrder| {
            for hash in 1..=u16::MAX {
                let expected = match order.owners().owner(hash) {
                    Some(owner) if is_eligible(owner) => Ok(owner),
                    Some(owner) => Err(Blocked::Owner(owner)),
                    None => Err(Blocked::NoOwner),
                };
                assert_eq!(order.route(0, hash), expected, "{hash}");
            }
        };
        for owners in [
            Owners::Ring(Ring::new(3)),
            Owners::Split(Split::default()),
            Owners::Sticky(Sticky::default()),
        ] {
            let mut order = KeyOrder::new(owners, false);
            let slots = (0..SEARCHED_MAX + 3).map(|number| number * 32);
            for slot in slots.clone() {
                let range = KeyRange::new(slot.into(), (slot + 20).into()).unwrap();
                order.join(slot, "c", &[range]).unwrap();
                order.set_eligible(slot, is_eligible(slot));
                check(&mut order);
            }
            for slot in slots {
                order.leave(slot);
                check(&mut order);
            }
        }
    }
}

//! A bounded map for state that outlives a producer or consumer.

use std::collections::BTreeMap;

/// Holds at most `MAX` entries. Clients number ids upwards, so the lowest key is evicted.
pub(crate) struct Recent<K, V, const MAX: usize = 65_536>(BTreeMap<K, V>);

impl<K: Ord, V, const MAX: usize> Recent<K, V, MAX> {
    pub(crate) fn new() -> Self {
        Recent(BTreeMap::new())
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        if self.0.len() >= MAX {
            self.0.pop_first();
        }
        self.0.insert(key, value);
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        self.0.get(&key)
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        self.0.remove(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_key_is_evicted() {
        let mut recent = Recent::<u8, (), 2>::new();
        for key in [2, 1, 3] {
            recent.insert(key, ());
        }
        assert_eq!(
            [1, 2, 3].map(|key| recent.get(key).is_some()),
            [false, true, true]
        );
    }
}

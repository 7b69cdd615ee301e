//! An ordered map that reuses its memory.
//!
//! An `OrderedMap` frees each chunk that empties, so it allocates for as long as entries pass
//! through it. This tree has two levels, a list of sorted leaves, and keeps the empty leaves for
//! later.

const LEAF_ITEMS: usize = if cfg!(test) { 8 } else { 128 };

type Leaf<K, V> = Vec<(K, V)>;

#[derive(Debug)]
pub(super) struct Tree<K, V = ()> {
    /// In ascending order. None is empty.
    leaves: Vec<Leaf<K, V>>,
    spares: Vec<Leaf<K, V>>,
}

impl<K: Copy + Ord, V: Copy> Tree<K, V> {
    pub(super) fn new() -> Self {
        Tree {
            leaves: Vec::new(),
            spares: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    /// Returns the leaf that `key` belongs in, and the result of a binary search there.
    fn find(&self, key: K) -> Option<(usize, Result<usize, usize>)> {
        let (_, others) = self.leaves.split_last()?;
        let leaf = others.partition_point(|it| it[it.len() - 1].0 < key);
        Some((
            leaf,
            self.leaves[leaf].binary_search_by_key(&key, |it| it.0),
        ))
    }

    /// Returns the first item whose key is at least `key`.
    pub(super) fn first_from(&self, key: K) -> Option<(K, V)> {
        let (leaf, Ok(at) | Err(at)) = self.find(key)?;
        self.leaves[leaf].get(at).copied()
    }

    /// Returns the value that it has replaced.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (index, found) = self.find(key).unwrap_or_else(|| {
            let first = self.new_leaf();
            self.leaves.push(first);
            (0, Err(0))
        });
        let leaf = &mut self.leaves[index];
        match found {
            Ok(at) => return Some(std::mem::replace(&mut leaf[at].1, value)),
            Err(at) => leaf.insert(at, (key, value)),
        }
        if leaf.len() == LEAF_ITEMS {
            let mut upper = self.new_leaf();
            upper.extend(self.leaves[index].drain(LEAF_ITEMS / 2..));
            self.leaves.insert(index + 1, upper);
        }
        None
    }

    pub(super) fn remove(&mut self, key: K) -> Option<V> {
        let (index, found) = self.find(key)?;
        let (_, value) = self.leaves[index].remove(found.ok()?);
        if self.leaves[index].is_empty() {
            self.spares.push(self.leaves.remove(index));
        }
        self.merge_if_sparse(index);
        self.merge_if_sparse(index.saturating_sub(1));
        Some(value)
    }

    /// Joins a leaf and the next, so that scattered items do not keep a leaf each.
    fn merge_if_sparse(&mut self, index: usize) {
        if let [leaf, next, ..] = &mut self.leaves[index..]
            && leaf.len() + next.len() <= LEAF_ITEMS / 2
        {
            leaf.append(next);
            self.spares.push(self.leaves.remove(index + 1));
        }
    }

    fn new_leaf(&mut self) -> Leaf<K, V> {
        self.spares
            .pop()
            .unwrap_or_else(|| Vec::with_capacity(LEAF_ITEMS))
    }

    /// Frees the spare leaves, if they are far more than `expected` items need.
    pub(super) fn shrink(&mut self, expected: usize) {
        if self.spares.len() * (LEAF_ITEMS / 4) > expected {
            self.spares = Vec::new();
            self.leaves.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_agrees_with_a_btree_and_stays_a_quarter_full() {
        let (mut tree, mut model, mut random) = (Tree::new(), BTreeMap::new(), 1u32);
        for step in 0..20_000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let key = random >> 24;
            let first = model.range(key..).next().map(|(&key, &value)| (key, value));
            assert_eq!(tree.first_from(key), first);
            // The map grows, changes, and empties in turn.
            if (random >> 16) % 2 >= step / 2_000 % 3 {
                assert_eq!(tree.insert(key, step), model.insert(key, step));
            } else {
                assert_eq!(tree.remove(key), model.remove(&key));
            }
            assert_eq!(tree.is_empty(), model.is_empty());
            assert!(tree.leaves.len() <= model.len() / (LEAF_ITEMS / 4) + 1);
        }
        model.keys().for_each(|&key| _ = tree.remove(key));
        tree.shrink(model.len());
        assert!(!tree.spares.is_empty());
        tree.shrink(0);
        assert_eq!(tree.spares.capacity() + tree.leaves.capacity(), 0);
    }
}

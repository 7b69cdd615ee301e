//! Changes a few items of a long sorted vector. The others move once, in blocks, and are not compared.

/// Inserts `items`, which must be ascending.
pub(super) fn insert_all<T: Copy + Ord>(all: &mut Vec<T>, items: &[T]) {
    let mut end = all.len();
    all.extend_from_slice(items);
    for (before, item) in items.iter().enumerate().rev() {
        let at = all[..end].partition_point(|other| other < item);
        all.copy_within(at..end, at + before + 1);
        all[at + before] = *item;
        end = at;
    }
}

/// Removes the items at `indexes`, which must be ascending.
pub(super) fn remove_all<T: Copy>(all: &mut Vec<T>, indexes: &[usize]) {
    for (before, &at) in indexes.iter().enumerate() {
        let end = indexes.get(before + 1).copied().unwrap_or(all.len());
        all.copy_within(at + 1..end, at - before);
    }
    all.truncate(all.len() - indexes.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subset_can_be_removed_and_inserted_again() {
        for subset in 0..64 {
            let (some, others): (Vec<usize>, Vec<usize>) =
                (0..6).partition(|at| subset >> at & 1 == 1);
            let mut all = Vec::from_iter(0..6);
            remove_all(&mut all, &some);
            assert_eq!(all, others);
            insert_all(&mut all, &some);
            assert_eq!(all, [0, 1, 2, 3, 4, 5]);
        }
    }
}

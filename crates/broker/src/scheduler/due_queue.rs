//! A priority queue of entries, for delivery times, redelivery delays and deadlines.

use pelton_ordered::OrderedSet;

/// Ordinals ordered by exact due time, then by value. Uses 16 bytes per entry, plus the set's
/// unused capacity.
#[derive(Debug, Default)]
pub(crate) struct DueQueue {
    /// Due time and ordinal.
    queue: OrderedSet<(u64, u64)>,
}

impl DueQueue {
    /// Adds an ordinal, which must not be queued for another time.
    pub(crate) fn arm(&mut self, due: u64, ordinal: u64) {
        self.queue.insert((due, ordinal));
    }

    /// Removes an ordinal. Returns whether it was queued for that time.
    pub(crate) fn disarm(&mut self, due: u64, ordinal: u64) -> bool {
        self.queue.remove(&(due, ordinal))
    }

    #[inline(always)]
    #[must_use]
    pub(crate) fn next_due(&self) -> Option<u64> {
        if self.queue.is_empty() {
            return None;
        }
        self.queue.first().map(|&(due, _)| due)
    }

    pub(crate) fn len(&self) -> u64 {
        self.queue.len() as u64
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(u64) -> bool) {
        self.queue.retain(|&(_, ordinal)| keeps(ordinal));
    }

    /// Removes the earliest ordinal if it is due.
    pub(crate) fn pop_due(&mut self, now: u64) -> Option<u64> {
        self.next_due().filter(|&due| due <= now)?;
        self.queue.pop_first().map(|(_, ordinal)| ordinal)
    }
}

/// Collects due times and ordinals in any order.
impl FromIterator<(u64, u64)> for DueQueue {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(armed: I) -> Self {
        let queue = armed.into_iter().collect();
        Self { queue }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn pops_at_the_due_time_in_ordinal_order() {
        let mut timers: DueQueue = (0..100_000).rev().map(|ordinal| (1_234, ordinal)).collect();
        assert_eq!(
            (timers.pop_due(1_233), timers.next_due()),
            (None, Some(1_234))
        );
        let popped: Vec<u64> = std::iter::from_fn(|| timers.pop_due(1_234)).collect();
        assert!(popped.into_iter().eq(0..100_000) && timers.queue.is_empty());
    }

    proptest! {
        #[test]
        fn matches_a_sorted_list(
            ops in prop::collection::vec((0u8..4, 0u64..20, 0u64..20), 1..300),
        ) {
            let (mut timers, mut model) = (DueQueue::default(), Vec::new());
            for (op, due, ordinal) in ops {
                match op {
                    0 | 1 => {
                        if let Some(at) = model.iter().position(|&(_, o)| o == ordinal) {
                            let (was, _) = model.remove(at);
                            prop_assert!(timers.disarm(was, ordinal));
                        }
                        timers.arm(due, ordinal);
                        model.push((due, ordinal));
                        model.sort_unstable();
                    }
                    2 => {
                        let known = model.contains(&(due, ordinal));
                        prop_assert_eq!(timers.disarm(due, ordinal), known);
                        model.retain(|&armed| armed != (due, ordinal));
                    }
                    _ => {
                        let first = model.first().copied().filter(|&(d, _)| d <= due);
                        prop_assert_eq!(timers.pop_due(due), first.map(|(_, o)| o));
                        model.retain(|&armed| Some(armed) != first);
                    }
                }
                prop_assert_eq!(timers.next_due(), model.first().map(|&(d, _)| d));
                prop_assert_eq!(timers.queue.len(), model.len());
            }
            prop_assert!(timers.queue.into_iter().eq(model));
        }
    }
}

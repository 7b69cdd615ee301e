//! Decides which consumer of a subscription leaves or joins next.

use std::collections::VecDeque;

#[derive(Debug)]
pub(super) struct Churn {
    attached: Vec<usize>,
    /// The oldest returns first, so that a consumer does not simply get its keys back.
    detached: VecDeque<usize>,
    random: fastrand::Rng,
    pub(super) changes: u64,
}

impl Churn {
    pub(super) fn new(consumers: usize, seed: u64) -> Churn {
        Churn {
            attached: (0..consumers).collect(),
            detached: VecDeque::new(),
            random: fastrand::Rng::with_seed(seed),
            changes: 0,
        }
    }

    /// Returns a consumer, and whether it joins. One of at least two always remains.
    pub(super) fn change(&mut self) -> (usize, bool) {
        self.changes += 1;
        let may_join = self.attached.len() == 1 || self.random.bool();
        if may_join && let Some(consumer) = self.join() {
            return (consumer, true);
        }
        let index = self.random.usize(..self.attached.len());
        let consumer = self.attached.swap_remove(index);
        self.detached.push_back(consumer);
        (consumer, false)
    }

    /// Returns the consumer that has been away for longest.
    pub(super) fn join(&mut self) -> Option<usize> {
        let consumer = self.detached.pop_front()?;
        self.attached.push(consumer);
        Some(consumer)
    }
}

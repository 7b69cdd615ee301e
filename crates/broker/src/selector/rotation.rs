//! Round robin per priority level, for Shared subscriptions.
//!
//! Only ready consumers are queued, so a pick costs the same however many are attached. A consumer
//! that is not ready is removed when its turn comes, and requeued by the event that makes it ready.

use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct Rotation {
    /// Ascending by priority number; usually one.
    levels: Vec<Level>,
}

#[derive(Debug)]
struct Level {
    priority: i32,
    /// Port slots, the next one in front.
    queue: VecDeque<u32>,
    /// Entries left in the front consumer's turn. It stays 0 until the first delivery, so a pass
    /// that ends earlier does not cost the turn.
    turn_left: u64,
    /// The turn length returned by the last pick.
    offered: u64,
}

impl Rotation {
    /// Queues a consumer, which must not be queued already.
    pub(crate) fn push(&mut self, slot: u32, priority: i32) {
        let at = self
            .levels
            .partition_point(|level| level.priority < priority);
        if self
            .levels
            .get(at)
            .is_none_or(|level| level.priority != priority)
        {
            let level = Level {
                priority,
                queue: VecDeque::new(),
                turn_left: 0,
                offered: 0,
            };
            self.levels.insert(at, level);
        }
        self.levels[at].queue.push_back(slot);
    }

    pub(crate) fn remove(&mut self, slot: u32, priority: i32) {
        let Some(at) = self
            .levels
            .iter()
            .position(|level| level.priority == priority)
        else {
            return;
        };
        let level = &mut self.levels[at];
        if level.queue.front() == Some(&slot) {
            level.queue.pop_front();
            level.turn_left = 0;
        } else {
            level.queue.retain(|&other| other != slot);
        }
        if level.queue.is_empty() && self.levels.len() > 1 {
            self.levels.remove(at);
        }
    }

    /// Returns the first ready consumer and the entries left in its turn. Removes those that are
    /// not ready.
    #[inline(always)]
    pub(crate) fn pick(
        &mut self,
        entries_per_turn: u64,
        entries_alone: u64,
        mut is_ready: impl FnMut(u32) -> bool,
    ) -> Option<(u32, u64)> {
        for level in &mut self.levels {
            while let Some(&slot) = level.queue.front() {
                if is_ready(slot) {
                    level.offered = match level.turn_left {
                        0 if level.queue.len() == 1 => entries_alone,
                        0 => entries_per_turn,
                        left => left,
                    };
                    return Some((slot, level.offered));
                }
                level.queue.pop_front();
                level.turn_left = 0;
            }
        }
        None
    }

    /// Returns the queued consumers of the best level that has any, the next one first.
    pub(crate) fn best_level(&self) -> impl Iterator<Item = u32> {
        let level = self.levels.iter().find(|level| !level.queue.is_empty());
        level.into_iter().flat_map(|it| it.queue.iter().copied())
    }

    /// Rotates a level until it is the turn of the consumer at `slot`, if that is queued.
    pub(crate) fn resume_with(&mut self, slot: u32) {
        for level in &mut self.levels {
            if let Some(at) = level.queue.iter().position(|&it| it == slot) {
                return level.queue.rotate_left(at);
            }
        }
    }

    /// Records a delivery to the picked consumer, and rotates if its turn is over.
    pub(crate) fn took(&mut self, slot: u32, entries: u64) {
        let ours = |level: &&mut Level| level.queue.front() == Some(&slot);
        if let Some(level) = self.levels.iter_mut().find(ours) {
            level.turn_left = level.offered.saturating_sub(entries);
            level.rotate_if_over();
        }
    }

    /// Rotates after each pass, so that entries that arrive one at a time are spread too
    /// (apache/pulsar#15703).
    pub(crate) fn end_of_pass(&mut self) {
        for level in &mut self.levels {
            if level.turn_left > 0 {
                level.turn_left = 0;
                level.rotate_if_over();
            }
        }
    }
}

impl Level {
    fn rotate_if_over(&mut self) {
        if self.turn_left == 0 && self.queue.len() > 1 {
            self.queue.rotate_left(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the recipient of each entry, for five consumers given as (level, permits).
    fn sequence(entries_per_turn: u64) -> Vec<u32> {
        let consumers = [(0, 2), (0, 1), (0, 1), (1, 2), (1, 1)];
        let mut permits = consumers.map(|(_, permits)| permits);
        let mut rotation = Rotation::default();
        for (slot, &(level, _)) in (0..).zip(&consumers) {
            rotation.push(slot, level);
        }
        let mut got = Vec::new();
        while let Some((slot, _)) =
            rotation.pick(entries_per_turn, 100, |slot| permits[slot as usize] > 0)
        {
            permits[slot as usize] -= 1;
            got.push(slot + 1);
            rotation.took(slot, 1);
        }
        got
    }

    #[test]
    fn rotates_within_a_level_before_using_the_next() {
        assert_eq!(sequence(1), [1, 2, 3, 1, 4, 5, 4]);
        assert_eq!(sequence(20), [1, 1, 2, 3, 4, 4, 5]);
    }

    #[test]
    fn an_empty_level_is_removed() {
        let mut rotation = Rotation::default();
        rotation.push(7, 3);
        rotation.push(8, -1);
        rotation.remove(8, -1);
        assert_eq!(rotation.pick(20, 100, |_| true), Some((7, 100)));
        rotation.remove(7, 3);
        assert_eq!(rotation.pick(20, 100, |_| true), None);
    }
}

//! A queue of ordinals that takes four bytes for each.

use std::collections::VecDeque;

/// Stands for a difference that does not fit. The next two words hold the ordinal itself.
const ESCAPE: i32 = i32::MIN;
/// A queue keeps this much capacity, so that light traffic does not allocate.
const KEPT_WORDS: usize = 16;

/// The memory of an ordinal, with its share of the spare capacity.
pub(super) const ORDINAL_BYTES: u64 = 5;

/// Ordinals in the order of their insertion, which need not ascend.
#[derive(Debug, Default)]
pub(super) struct OrdinalQueue {
    first: u64,
    last: u64,
    len: u64,
    /// The difference between each further ordinal and the one before it.
    gaps: VecDeque<i32>,
}

impl OrdinalQueue {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn front(&self) -> Option<u64> {
        (self.len > 0).then_some(self.first)
    }

    #[inline]
    pub(super) fn push(&mut self, ordinal: u64) {
        let gap = ordinal.wrapping_sub(std::mem::replace(&mut self.last, ordinal));
        self.len += 1;
        if self.len == 1 {
            self.first = ordinal;
            return;
        }
        // A deque would double, and a flood would then take up to twice its memory.
        if self.gaps.capacity() < self.gaps.len() + 3 {
            self.gaps.reserve_exact((self.gaps.len() / 4).max(8));
        }
        match i32::try_from(gap.cast_signed()) {
            Ok(gap) if gap != ESCAPE => self.gaps.push_back(gap),
            _ => (self.gaps).extend([ESCAPE, (ordinal >> 32) as i32, ordinal as i32]),
        }
    }

    /// Starts loading what [`OrdinalQueue::pop`] reads.
    #[inline]
    pub(super) fn prefetch(&self) {
        self.gaps
            .front()
            .inspect(|&it| pelton_rings::prefetch_for_read(it));
    }

    /// Removes the first ordinal, which must exist.
    #[inline]
    pub(super) fn pop(&mut self) {
        self.len -= 1;
        self.first = decode(self.first, || self.gaps.pop_front()).unwrap_or(0);
        let words = self.gaps.len();
        if self.gaps.capacity() > words + words / 2 + 2 * KEPT_WORDS {
            self.gaps.shrink_to(words + KEPT_WORDS);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        let mut gaps = self.gaps.iter().copied();
        std::iter::successors(self.front(), move |&it| decode(it, || gaps.next()))
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(u64) -> bool) {
        let old = std::mem::take(self);
        old.iter()
            .filter(|&it| keeps(it))
            .for_each(|it| self.push(it));
    }
}

/// Returns the ordinal after `previous`.
#[inline]
fn decode(previous: u64, mut next_word: impl FnMut() -> Option<i32>) -> Option<u64> {
    match next_word()? {
        ESCAPE => {
            let [high, low] = [next_word()?, next_word()?].map(|it| u64::from(it.cast_unsigned()));
            Some(high << 32 | low)
        }
        gap => Some(previous.wrapping_add_signed(gap.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_difference_is_kept() {
        let all = [
            7,
            8,
            3,
            3 + (1 << 31),
            3,
            1 << 40,
            (1 << 40) - 1,
            u64::MAX,
            0,
        ];
        let mut queue = OrdinalQueue::default();
        all.into_iter().for_each(|it| queue.push(it));
        for popped in 0..all.len() {
            assert_eq!(Vec::from_iter(queue.iter()), all[popped..]);
            queue.pop();
        }
        assert_eq!(queue.front(), None);
    }

    #[test]
    fn the_capacity_follows_the_length() {
        let mut queue = OrdinalQueue::default();
        let bytes = |it: &OrdinalQueue| 4 * it.gaps.capacity() as u64;
        for ordinal in 0..100_000 {
            queue.push(ordinal);
            assert!(bytes(&queue) <= ORDINAL_BYTES * queue.len() + 128);
        }
        while queue.len() > 0 {
            queue.pop();
            assert!(bytes(&queue) <= 6 * queue.len() + 128);
        }
    }
}

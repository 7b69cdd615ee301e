//! The places that jobs without a key have in the window of a keyed pool.
//!
//! A key's limit bounds its offers too. Jobs without a key have no such limit, so a flood of them would fill
//! the window, and the next job of every key would wait behind it. They therefore get only as many places as
//! a key, or one for each idle worker.
//!
//! Few places need many passes. So once a whole window of them has been offered while no key had a job, they
//! get all places, and the next job of a key takes those back.

use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct KeylessOffers {
    /// The delivery numbers of those that may be untaken, in ascending order.
    numbers: VecDeque<u64>,
    places: usize,
    /// How many more are offered before they get all places.
    limited_for: u32,
}

impl KeylessOffers {
    pub(super) fn new(window: u32) -> KeylessOffers {
        KeylessOffers {
            limited_for: window,
            ..KeylessOffers::default()
        }
    }

    /// Precedes the offers of a pass. Returns whether those that are untaken must be recalled.
    pub(super) fn set_places(&mut self, places: u32, has_keyed_job: bool, window: u32) -> bool {
        self.places = places as usize;
        has_keyed_job
            && std::mem::replace(&mut self.limited_for, window) == 0
            && self.numbers.len() > self.places
    }

    pub(crate) fn is_full(&self) -> bool {
        self.limited_for > 0 && self.numbers.len() >= self.places.max(1)
    }

    pub(crate) fn push(&mut self, number: u64) {
        self.numbers.push_back(number);
        self.limited_for = self.limited_for.saturating_sub(1);
    }

    /// Forgets the offers before `first`, which is the first that is still open, if any.
    pub(super) fn trim(&mut self, first: Option<u64>) {
        let is_gone = |it: &mut u64| first.is_none_or(|first| *it < first);
        while self.numbers.pop_front_if(is_gone).is_some() {}
    }

    /// If all places are occupied, returns the offer whose take frees half of them.
    pub(super) fn awaited(&self) -> Option<u64> {
        (self.is_full()).then(|| self.numbers[self.numbers.len() - 1 - self.places / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers up to 20 jobs from the number `first` on, and returns how many have had a place.
    fn fill(offers: &mut KeylessOffers, first: u64) -> usize {
        let push = |number| (!offers.is_full()).then(|| offers.push(number));
        (first..first + 20).map_while(push).count()
    }

    #[test]
    fn they_get_all_places_after_a_window_alone_and_until_a_key_has_a_job() {
        let mut offers = KeylessOffers::new(7);
        assert!(!offers.set_places(4, false, 7));
        assert_eq!((fill(&mut offers, 1), offers.awaited()), (4, Some(2)));
        offers.trim(Some(3));
        assert_eq!((fill(&mut offers, 5), offers.awaited()), (2, Some(4)));
        offers.trim(None);
        assert_eq!((fill(&mut offers, 7), offers.awaited()), (20, None));
        assert!(offers.set_places(4, true, 7) && !offers.set_places(4, true, 7));
        offers.trim(None);
        assert_eq!(fill(&mut offers, 27), 4);
    }
}

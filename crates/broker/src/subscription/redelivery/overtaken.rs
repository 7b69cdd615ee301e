//! The order of deliveries on an Exclusive or Failover subscription that has delayed entries.
//!
//! A cumulative ack covers what was delivered up to its entry. Deliveries normally ascend, so that is a
//! range of ordinals. But a delayed entry joins the order only when it is due, and the consumer may have
//! prefetched it without having received it.

use std::ops::Range;

use pelton_ordered::OrderedMap;

/// The unacked entries whose delay has ended after dispatch had passed them.
#[derive(Debug)]
pub(crate) struct Overtaken {
    /// Each has a place once it is delivered.
    places: OrderedMap<u64, Option<Place>>,
    /// Those that have one.
    by_place: OrderedMap<Place, u64>,
    last: Place,
}

/// A place in the order of deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The entries before this ordinal precede it, unless they are delayed or overtaken.
    end: u64,
    /// Counts the deliveries of overtaken entries.
    number: u64,
}

impl Overtaken {
    /// Starts after the deliveries of the entries before the ordinal `end`.
    pub(crate) fn new(end: u64) -> Overtaken {
        Overtaken {
            places: OrderedMap::new(),
            by_place: OrderedMap::new(),
            last: Place { end, number: 0 },
        }
    }

    pub(crate) fn insert(&mut self, ordinal: u64) {
        self.places.insert(ordinal, None);
    }

    /// Returns whether none is left.
    pub(crate) fn remove(&mut self, ordinal: u64) -> bool {
        if let Some(Some(place)) = self.places.remove(&ordinal) {
            self.by_place.remove(&place);
        }
        self.places.is_empty()
    }

    /// Forgets all deliveries.
    pub(crate) fn restart(&mut self) {
        self.last.end = 0;
        while let Some((_, ordinal)) = self.by_place.pop_first() {
            self.insert(ordinal);
        }
    }

    pub(crate) fn on_delivered(&mut self, run: Range<u64>) {
        for (&ordinal, place) in self.places.range_mut(run.clone()) {
            self.last = Place {
                end: self.last.end.max(ordinal + 1),
                number: self.last.number + 1,
            };
            if let Some(earlier) = place.replace(self.last) {
                self.by_place.remove(&earlier);
            }
            self.by_place.insert(self.last, ordinal);
        }
        self.last.end = self.last.end.max(run.end);
    }

    pub(crate) fn first_in(&self, ordinals: Range<u64>) -> Option<u64> {
        self.places.range(ordinals).next().map(|it| *it.0)
    }

    /// Returns what was delivered before an entry: the overtaken entries, and the ordinal before which the
    /// others lie.
    pub(crate) fn before(&self, ordinal: u64) -> (Vec<u64>, u64) {
        let place = match self.places.get(&ordinal) {
            Some(&Some(place)) => place,
            Some(None) => return (Vec::new(), 0),
            None => Place {
                end: ordinal + 1,
                number: 0,
            },
        };
        let earlier = self.by_place.range(..place).map(|it| *it.1);
        (earlier.collect(), place.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_follows_exactly_those_that_were_delivered_before_it() {
        // The deliveries are 2, 3, 1, 0, 4.
        let mut order = Overtaken::new(4);
        order.insert(1);
        order.on_delivered(1..2);
        order.insert(0);
        assert_eq!(order.before(0), (vec![], 0));
        order.on_delivered(0..1);
        order.on_delivered(4..5);
        assert_eq!(order.before(3), (vec![], 4));
        assert_eq!(order.before(1), (vec![], 4));
        assert_eq!(order.before(0), (vec![1], 4));
        assert_eq!(order.before(4), (vec![1, 0], 5));

        order.restart();
        order.on_delivered(0..5);
        assert_eq!(order.before(1), (vec![0], 2));
        assert!(!order.remove(0) && order.remove(1));
    }
}

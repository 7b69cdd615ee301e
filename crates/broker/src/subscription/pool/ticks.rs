//! Decides when the ack timeouts of a pool's entries start.
//!
//! A worker does not report its take, so the shard looks for takes at regular *ticks*. It starts a
//! timeout only at the tick after the one that has found the take, for two reasons. A turn reads the clock
//! when it begins, so a take that it finds can be later than its time, and the timeout would be early.
//! And most jobs have finished by the next tick, and never need a timer.

use std::ops::Range;

/// A timeout is late by at most two ticks. That is an eighth of it, from 1 to 100 ms.
const TICKS_PER_TIMEOUT: u64 = 16;
const TICK_NS_MIN: u64 = 500_000;
const TICK_NS_MAX: u64 = 50_000_000;

/// Taken entries, with the delivery number of the first. The numbers of the others follow.
type TakenRun = (Range<u64>, u64);

#[derive(Debug)]
pub(super) struct Ticks {
    timeout_ns: u64,
    next_ns: Option<u64>,
    /// The takes that were found since the last tick, and those that were found up to it.
    recent: Vec<TakenRun>,
    earlier: Vec<TakenRun>,
}

impl Ticks {
    pub(super) fn new(timeout_ns: u64) -> Ticks {
        Ticks {
            timeout_ns,
            next_ns: None,
            recent: Vec::new(),
            earlier: Vec::new(),
        }
    }

    pub(super) fn next_ns(&self) -> Option<u64> {
        self.next_ns
    }

    pub(super) fn add(&mut self, ordinals: Range<u64>, number: u64) {
        match self.recent.last_mut() {
            Some((last, first))
                if last.end == ordinals.start && *first + (last.end - last.start) == number =>
            {
                last.end = ordinals.end;
            }
            _ => self.recent.push((ordinals, number)),
        }
    }

    /// Plans a tick. Returns its time, unless one was planned already.
    pub(super) fn start(&mut self, now_ns: u64) -> Option<u64> {
        let tick_ns = (self.timeout_ns / TICKS_PER_TIMEOUT).clamp(TICK_NS_MIN, TICK_NS_MAX);
        self.next_ns
            .is_none()
            .then(|| *self.next_ns.insert(now_ns + tick_ns))
    }

    /// Runs the tick if it is due, and passes the takes whose timeouts start to `start`, with the time at
    /// which they end. Ticks go on while the pool `has_offers` or takes are left.
    pub(super) fn tick(
        &mut self,
        now_ns: u64,
        has_offers: bool,
        mut start: impl FnMut(TakenRun, u64),
    ) {
        if self.next_ns.take_if(|it| *it <= now_ns).is_some() {
            self.earlier
                .drain(..)
                .for_each(|it| start(it, now_ns + self.timeout_ns));
            self.earlier.append(&mut self.recent);
            if has_offers || !self.earlier.is_empty() {
                self.start(now_ns);
            }
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Ticks::new(self.timeout_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_starts_at_the_second_tick_and_then_the_ticks_end() {
        let (mut ticks, mut started) = (Ticks::new(160_000_000), Vec::new());
        assert_eq!((ticks.start(0), ticks.start(5)), (Some(10_000_000), None));
        ticks.add(3..5, 1);
        ticks.add(5..6, 3);
        // A batch of four.
        ticks.add(6..7, 7);
        for now_ns in [9_999_999, 10_000_000, 19_999_999, 20_000_000] {
            assert!(started.is_empty());
            ticks.tick(now_ns, false, |taken, due_ns| started.push((taken, due_ns)));
        }
        assert_eq!(
            started,
            [((3..6, 1), 180_000_000), ((6..7, 7), 180_000_000)]
        );
        assert_eq!(ticks.next_ns(), None);
    }
}

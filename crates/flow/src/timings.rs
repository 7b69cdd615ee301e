//! The latency samples of a consumer that takes entries without the shard.

use crate::sync::{AtomicU64, Ordering};

/// The samples that can wait for the shard. The weight of a later one makes up for those skipped.
const SLOTS: usize = 8;
const NONE: u64 = u64::MAX;

/// The times of one entry, in monotonic nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// The entry.
    pub ordinal: u64,
    /// When it was sent.
    pub arrived_ns: u64,
    /// When it was appended.
    pub appended_ns: u64,
    /// When the consumer took it.
    pub taken_ns: u64,
    /// When it was acked, if the consumer's side has seen that.
    pub acked_ns: Option<u64>,
    /// The number of samples that it stands for, at least 1.
    pub weight: u32,
}

/// A queue from the consumer to its shard. Any thread can add the ack to the newest sample.
#[derive(Debug)]
pub(crate) struct Timings {
    /// The ordinal of the newest sample, until it is acked.
    unacked: AtomicU64,
    written: AtomicU64,
    read: AtomicU64,
    /// The fields of a [`Timing`], in order.
    slots: [[AtomicU64; 6]; SLOTS],
}

const ACKED: usize = 4;

impl Timings {
    pub(crate) fn new() -> Timings {
        Timings {
            unacked: AtomicU64::new(NONE),
            written: AtomicU64::new(0),
            read: AtomicU64::new(0),
            slots: std::array::from_fn(|_| std::array::from_fn(|_| AtomicU64::new(0))),
        }
    }

    fn slot(&self, index: u64) -> &[AtomicU64; 6] {
        &self.slots[index as usize % SLOTS]
    }

    /// Returns `false` if the queue is full, or the shard has yet to take over an unacked sample.
    pub(crate) fn has_room(&self) -> bool {
        let waiting = self.written.load(Ordering::Relaxed) - self.read.load(Ordering::Acquire);
        waiting == 0 || (waiting < SLOTS as u64 && self.unacked.load(Ordering::Relaxed) == NONE)
    }

    /// Only one thread may push, and only if there is room.
    pub(crate) fn push(&self, timing: Timing) {
        let written = self.written.load(Ordering::Relaxed);
        let fields = [
            timing.ordinal,
            timing.arrived_ns,
            timing.appended_ns,
            timing.taken_ns,
            NONE,
            timing.weight.into(),
        ];
        for (field, value) in self.slot(written).iter().zip(fields) {
            field.store(value, Ordering::Relaxed);
        }
        self.unacked.store(timing.ordinal, Ordering::Relaxed);
        self.written.store(written + 1, Ordering::Release);
    }

    /// Returns whether the newest sample is among the `entries` from `first` on, and unacked.
    #[inline(always)]
    pub(crate) fn awaits(&self, first: u64, entries: u32) -> bool {
        self.unacked.load(Ordering::Relaxed).wrapping_sub(first) < entries.into()
    }

    pub(crate) fn ack(&self, now_ns: u64) {
        let newest = self.written.load(Ordering::Relaxed).wrapping_sub(1);
        self.slot(newest)[ACKED].store(now_ns, Ordering::Relaxed);
        self.unacked.store(NONE, Ordering::Relaxed);
    }

    /// Removes the oldest sample, if its ordinal is below `end`.
    pub(crate) fn pop(&self, end: u64) -> Option<Timing> {
        let read = self.read.load(Ordering::Relaxed);
        if read == self.written.load(Ordering::Acquire) {
            return None;
        }
        let fields = self.slot(read).each_ref();
        let [ordinal, arrived_ns, appended_ns, taken_ns, acked_ns, weight] =
            fields.map(|field| field.load(Ordering::Relaxed));
        (ordinal < end).then(|| {
            self.read.store(read + 1, Ordering::Release);
            Timing {
                ordinal,
                arrived_ns,
                appended_ns,
                taken_ns,
                acked_ns: (acked_ns != NONE).then_some(acked_ns),
                weight: weight as u32,
            }
        })
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn timing(ordinal: u64) -> Timing {
        Timing {
            ordinal,
            weight: 1,
            ..Timing::default()
        }
    }

    #[test]
    fn an_unacked_sample_blocks_the_next_until_the_shard_has_it() {
        let timings = Timings::new();
        timings.push(timing(7));
        assert!(!timings.has_room() && timings.awaits(5, 3) && !timings.awaits(5, 2));
        assert_eq!(timings.pop(7), None);
        assert_eq!(timings.pop(8), Some(timing(7)));
        assert!(timings.has_room());
    }

    #[test]
    fn acked_samples_queue_up_to_a_limit() {
        let timings = Timings::new();
        let mut pushed = 0;
        while timings.has_room() {
            timings.push(timing(pushed));
            timings.ack(100 + pushed);
            pushed += 1;
        }
        let acks = std::iter::from_fn(|| timings.pop(u64::MAX)?.acked_ns);
        assert!(acks.eq(100..100 + SLOTS as u64));
    }
}

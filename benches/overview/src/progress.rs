//! Lets the sender of a stream wait until its receivers have caught up.

use std::hint;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::Result;
use crate::checks::Record;
use crate::queue::Padded;
use crate::work::sleep;

const POLL: Duration = Duration::from_micros(100);

/// If no message arrives during this many polls, one has been lost.
const POLLS_MAX: u32 = 300_000;

type Count = Arc<Padded<AtomicU64>>;

/// A receiver's record, with a count of its messages that another thread can read.
#[derive(Default)]
pub(crate) struct Counted<K> {
    pub(crate) check: K,
    count: Count,
}

impl<K: Record> Record for Counted<K> {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        // Only the holder of the record writes the count, so it needs no locked instruction.
        // A service reads its messages. A receiver that does not is about as fast as the sender, so chance
        // decides whether it keeps up. A channel's rate then varies tenfold, because it is fast only while
        // its two threads are far apart.
        let words = message
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes);
        hint::black_box(words.fold(0, u64::wrapping_add));
        let count = &self.count.0;
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.check.record(message)
    }
}

/// The counts of all receivers of a round.
pub(crate) struct Progress(Vec<Count>);

impl Progress {
    pub(crate) fn of<K>(records: &[Padded<Counted<K>>]) -> Progress {
        Progress(records.iter().map(|it| Arc::clone(&it.0.count)).collect())
    }

    /// Waits until the receivers together have had `deliveries`.
    pub(crate) fn wait_for(&self, deliveries: u64) -> Result<()> {
        self.poll(deliveries, POLLS_MAX)
    }

    fn poll(&self, deliveries: u64, polls_max: u32) -> Result<()> {
        let (mut last, mut idle_polls) = (0, 0);
        while idle_polls < polls_max {
            let count = self.0.iter().map(|it| it.0.load(Ordering::Relaxed)).sum();
            if count >= deliveries {
                return Ok(());
            }
            idle_polls = if count == last { idle_polls + 1 } else { 0 };
            last = count;
            sleep(POLL);
        }
        Err(format!("{last} of {deliveries} messages arrived").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::{Sum, message};
    use crate::queue::per_thread;

    #[test]
    fn the_wait_counts_all_receivers_and_ends_if_a_message_is_lost() {
        let mut records = per_thread([(); 2].map(|()| Counted::<Sum>::default()));
        let progress = Progress::of(&records);
        for sequence in 0..3 {
            records[sequence % 2]
                .0
                .record(&message::<64>(sequence as u64));
        }
        progress.poll(3, 2).unwrap();
        let error = progress.poll(4, 2).unwrap_err();
        assert_eq!(error.to_string(), "3 of 4 messages arrived");
    }
}

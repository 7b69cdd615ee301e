//! A model of Pulsar's legacy rate limiter, for comparison only.
//!
//! | Behaviour | Report |
//! |---|---|
//! | Tokens are checked before a read and charged after it, so readers spend the same tokens | apache/pulsar#8599, #25061 |
//! | Tokens count messages, but that many entries are read; byte limits do not bound a read | apache/pulsar#18553, #11044 |
//! | A throttled reader retries after one second | apache/pulsar#16241 |
//! | Rate times nanoseconds overflows 64 bits | apache/pulsar#25262, bucket4j#51 |

use super::dispatches::Dispatch;
use super::legacy::{Entry, Reader};

/// Retry delay of a throttled reader.
const RETRY_NS: u64 = 1_000_000_000;
/// Maximum bytes per read.
const READ_BYTES: i64 = 5 << 20;

/// The unit of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Messages,
    Bytes,
}

/// A token bucket shared by any number of readers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    unit: Unit,
    per_s: i64,
    tokens: i64,
    refilled_ns: u64,
}

impl Limit {
    /// Creates a full bucket that holds one second of tokens.
    pub(super) fn new(unit: Unit, per_s: u64) -> Limit {
        let per_s = per_s.cast_signed();
        Limit {
            unit,
            per_s,
            tokens: per_s,
            refilled_ns: 0,
        }
    }

    /// Refills the bucket and returns its balance.
    pub(super) fn refill(&mut self, now_ns: u64) -> i64 {
        let elapsed_ns = (now_ns - self.refilled_ns).cast_signed();
        let new = self.per_s.wrapping_mul(elapsed_ns) / 1_000_000_000;
        self.tokens = self.tokens.saturating_add(new).min(self.per_s);
        self.refilled_ns = now_ns;
        self.tokens
    }

    /// Returns the number of entries that a read may fetch.
    pub(super) fn entries(&mut self, now_ns: u64) -> u64 {
        match (self.refill(now_ns), self.unit) {
            (..=0, _) => 0,
            (tokens, Unit::Messages) => tokens.unsigned_abs(),
            (_, Unit::Bytes) => u64::MAX,
        }
    }

    /// Returns whether the limit reduces the size of a read, which counts as a throttle event.
    pub(super) fn throttles(&mut self, now_ns: u64, batch_max: u64) -> bool {
        let most = match self.unit {
            Unit::Messages => batch_max.cast_signed(),
            Unit::Bytes => READ_BYTES,
        };
        self.refill(now_ns) < most
    }

    /// Charges for dispatched entries. The balance may become negative.
    pub(super) fn charge(&mut self, dispatched: &[Entry]) {
        self.tokens -= self.cost(dispatched).cast_signed();
    }

    fn cost(&self, entries: &[Entry]) -> u64 {
        let count = |entry: &Entry| match self.unit {
            Unit::Messages => entry.messages,
            Unit::Bytes => entry.bytes,
        };
        entries.iter().map(count).sum()
    }
}

/// Runs `readers` under one limit from time 0 to `until_ns`. Returns each reader's dispatches in
/// the limit's unit.
pub(super) fn simulate(
    readers: &mut [Reader<'_>],
    limit: &mut Limit,
    until_ns: u64,
) -> Vec<Vec<Dispatch>> {
    let mut dispatched = vec![Vec::new(); readers.len()];
    let mut next_reads_ns = vec![0; readers.len()];
    while let Some(at_ns) = next_reads_ns.iter().copied().min()
        && at_ns < until_ns
    {
        let left = limit.entries(at_ns);
        let due = next_reads_ns
            .iter_mut()
            .zip(&mut *readers)
            .zip(&mut dispatched);
        for ((next_read_ns, reader), dispatched) in
            due.filter(|((next_read_ns, _), _)| **next_read_ns == at_ns)
        {
            if left == 0 {
                *next_read_ns += RETRY_NS;
                continue;
            }
            let read = reader.read(left);
            limit.charge(read);
            if read.is_empty() {
                *next_read_ns = u64::MAX;
            }
            let amounts = read.chunks(1).map(|entry| limit.cost(entry));
            dispatched.extend(amounts.map(|amount| Dispatch { at_ns, amount }));
        }
    }
    dispatched
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn entries(messages: u64) -> Vec<Entry> {
        let bytes = 1_000 * messages;
        vec![Entry { messages, bytes }; 1_000]
    }

    #[test]
    fn concurrent_readers_each_spend_the_full_limit() {
        let backlog = entries(1);
        let mut readers = vec![Reader::unlimited(&backlog); 8];
        let mut limit = Limit::new(Unit::Messages, 100);
        let dispatched = simulate(&mut readers, &mut limit, 7 * SECOND);
        let one = Dispatch {
            at_ns: 0,
            amount: 1,
        };
        assert_eq!(dispatched, vec![vec![one; 100]; 8]);
    }

    #[test]
    fn byte_limit_does_not_bound_a_read() {
        let backlog = entries(1);
        let mut limit = Limit::new(Unit::Bytes, 10_000);
        let dispatched = simulate(&mut [Reader::unlimited(&backlog)], &mut limit, SECOND);
        assert_eq!(dispatched[0].len(), 100);
    }

    #[test]
    fn refill_overflows_after_8_6_seconds_at_1_gib_per_second() {
        let mut limit = Limit::new(Unit::Bytes, 1 << 30);
        assert_eq!(limit.refill(8_500_000_000), 1 << 30);
        let mut limit = Limit::new(Unit::Bytes, 1 << 30);
        assert!(limit.refill(8_600_000_000) < -(1 << 30));
    }
}

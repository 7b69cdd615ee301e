//! The rate limits of the rule that Pelton replaces; as `old.rs`, to be compared with and no more.
//!
//! | what it does | public report |
//! |---|---|
//! | each reader looks at the tokens, then reads, and only then are they taken: all readers see the same ones | apache/pulsar#8599, #25061 |
//! | tokens are messages, yet a read takes as many entries; a limit in bytes does not bound a read at all | apache/pulsar#18553, #11044 |
//! | without a token it looks again after a second | apache/pulsar#16241 |
//! | rate x nanoseconds is a 64-bit product | apache/pulsar#25262, bucket4j#51 |

use super::dispatches::Handed;
use super::legacy::{Entry, Reader};

/// When a reader that found no token looks again.
const RETRY_NS: u64 = 1_000_000_000;
/// Bytes of one read at most.
const READ_BYTES: i64 = 5 << 20;

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counts {
    Messages,
    Bytes,
}

/// One limit, which any number of readers share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    counts: Counts,
    per_s: i64,
    tokens: i64,
    refilled_ns: u64,
}

impl Limit {
    /// Full: it holds the tokens of a second.
    pub(super) fn new(counts: Counts, per_s: u64) -> Limit {
        let per_s = per_s.cast_signed();
        Limit {
            counts,
            per_s,
            tokens: per_s,
            refilled_ns: 0,
        }
    }

    /// Tokens in hand.
    pub(super) fn look(&mut self, now_ns: u64) -> i64 {
        let elapsed_ns = (now_ns - self.refilled_ns).cast_signed();
        let new = self.per_s.wrapping_mul(elapsed_ns) / 1_000_000_000;
        self.tokens = self.tokens.saturating_add(new).min(self.per_s);
        self.refilled_ns = now_ns;
        self.tokens
    }

    /// Entries that a read may take by this limit.
    pub(super) fn entries(&mut self, now_ns: u64) -> u64 {
        match (self.look(now_ns), self.counts) {
            (..=0, _) => 0,
            (tokens, Counts::Messages) => tokens.unsigned_abs(),
            (_, Counts::Bytes) => u64::MAX,
        }
    }

    /// Whether a read now counts as throttled: it may take less than without the limit.
    pub(super) fn lowers(&mut self, now_ns: u64, batch_max: u64) -> bool {
        let most = match self.counts {
            Counts::Messages => batch_max.cast_signed(),
            Counts::Bytes => READ_BYTES,
        };
        self.look(now_ns) < most
    }

    /// Takes the tokens of what was handed over, in hand or not.
    pub(super) fn charge(&mut self, handed: &[Entry]) {
        self.tokens -= self.of(handed).cast_signed();
    }

    fn of(&self, entries: &[Entry]) -> u64 {
        let count = |entry: &Entry| match self.counts {
            Counts::Messages => entry.messages,
            Counts::Bytes => entry.bytes,
        };
        entries.iter().map(count).sum()
    }
}

/// Lets readers that begin together read under one limit, for so long. Gives the entries that each handed
/// over, as the limit counts them.
pub(super) fn play(
    readers: &mut [Reader<'_>],
    limit: &mut Limit,
    until_ns: u64,
) -> Vec<Vec<Handed>> {
    let mut handed = vec![Vec::new(); readers.len()];
    let mut looks_ns = vec![0; readers.len()];
    while let Some(at_ns) = looks_ns.iter().copied().min()
        && at_ns < until_ns
    {
        let left = limit.entries(at_ns);
        let due = looks_ns.iter_mut().zip(&mut *readers).zip(&mut handed);
        for ((look_ns, reader), handed) in due.filter(|((look_ns, _), _)| **look_ns == at_ns) {
            if left == 0 {
                *look_ns += RETRY_NS;
                continue;
            }
            let read = reader.read(left);
            limit.charge(read);
            if read.is_empty() {
                *look_ns = u64::MAX;
            }
            let amounts = read.chunks(1).map(|entry| limit.of(entry));
            handed.extend(amounts.map(|amount| Handed { at_ns, amount }));
        }
    }
    handed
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
    fn readers_that_look_together_all_get_the_limit() {
        let backlog = entries(1);
        let mut readers = vec![Reader::ample(&backlog); 8];
        let mut limit = Limit::new(Counts::Messages, 100);
        let handed = play(&mut readers, &mut limit, 7 * SECOND);
        let one = Handed {
            at_ns: 0,
            amount: 1,
        };
        assert_eq!(handed, vec![vec![one; 100]; 8]);
    }

    #[test]
    fn a_limit_in_bytes_bounds_no_read() {
        let backlog = entries(1);
        let mut limit = Limit::new(Counts::Bytes, 10_000);
        let handed = play(&mut [Reader::ample(&backlog)], &mut limit, SECOND);
        assert_eq!(handed[0].len(), 100);
    }

    #[test]
    fn its_refill_leaves_64_bits_after_8_6_seconds_at_a_gibibyte() {
        let mut limit = Limit::new(Counts::Bytes, 1 << 30);
        assert_eq!(limit.look(8_500_000_000), 1 << 30);
        let mut limit = Limit::new(Counts::Bytes, 1 << 30);
        assert!(limit.look(8_600_000_000) < -(1 << 30));
    }
}

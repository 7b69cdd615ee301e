//! How receivers verify what they get, and how they learn that a round is over.

use anyhow::{Result, bail, ensure};

use crate::workload::Checker;

/// The number of keys in the keyed scenes.
const KEYS: usize = 64;

/// Messages with this sequence number or a higher one end a round. It is a multiple of [`KEYS`].
pub const END: u64 = 1 << 62;

pub fn word(message: &[u8], index: usize) -> u64 {
    u64::from_le_bytes(message.as_chunks().0[index])
}

/// Returns the key of a message. Consecutive messages have the keys in turn.
pub fn key(message: &[u8]) -> usize {
    word(message, 0) as usize % KEYS
}

/// One receiver's record of a round.
pub trait Check: Default + Send + 'static {
    /// Returns how many end markers must be sent to stop all receivers.
    fn end_markers(receivers: usize) -> usize {
        receivers
    }

    /// Records a message or an end marker. Returns false if the receiver is done.
    fn record(&mut self, message: &[u8]) -> bool;

    /// Checks the records of all receivers, after `senders` senders have sent `each` messages each.
    fn verify(all: &[Self], senders: u64, each: u64) -> Result<()>;
}

/// Checks the number and the sum of the messages. It is the only check that allows several senders.
#[derive(Default)]
pub struct Sum {
    count: u64,
    sum: u64,
}

impl Check for Sum {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let sequence = word(message, 0);
        if sequence < END {
            (self.count, self.sum) = (self.count + 1, self.sum + sequence);
        }
        sequence < END
    }

    fn verify(all: &[Self], senders: u64, each: u64) -> Result<()> {
        let add = |(count, sum), it: &Sum| (count + it.count, sum + it.sum);
        let sent = senders * each;
        let is_complete = all.iter().fold((0, 0), add) == (sent, sent * (each - 1) / 2);
        ensure!(is_complete, "messages are missing or repeated");
        Ok(())
    }
}

/// Every receiver must get every message, in order.
impl<const BYTES: usize> Check for Checker<BYTES> {
    fn end_markers(_: usize) -> usize {
        1
    }

    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let goes_on = word(message, 0) < END;
        if goes_on {
            self.check(message);
        }
        goes_on
    }

    fn verify(all: &[Self], senders: u64, each: u64) -> Result<()> {
        all.iter().try_for_each(|it| it.verdict(senders * each))
    }
}

/// Checks that each message reaches exactly one receiver, in any order.
#[derive(Default)]
pub struct OnceEach {
    /// A bit for each sequence number.
    seen: Vec<u64>,
    count: u64,
}

impl Check for OnceEach {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let sequence = word(message, 0);
        if sequence < END {
            let index = sequence as usize / 64;
            if index >= self.seen.len() {
                self.seen.resize((index + 1).next_power_of_two(), 0);
            }
            self.seen[index] |= 1 << (sequence % 64);
            self.count += 1;
        }
        sequence < END
    }

    fn verify(all: &[Self], senders: u64, each: u64) -> Result<()> {
        let (sent, count) = (senders * each, all.iter().map(|it| it.count).sum::<u64>());
        ensure!(count == sent, "{count} of {sent} messages arrived");
        // The count is right, so a repeated message would leave another one missing.
        for first in (0..sent).step_by(64) {
            let words = all.iter().filter_map(|it| it.seen.get(first as usize / 64));
            let seen = words.fold(0, |seen, word| seen | word);
            let missing = first + u64::from(seen.trailing_ones());
            let end = sent.min(first + 64);
            ensure!(missing >= end, "message {missing} is missing");
        }
        Ok(())
    }
}

/// Checks that all messages of a key reach one receiver, once each and in order.
pub struct PerKey {
    received: [u64; KEYS],
    /// A bit for each key that has had a message but no end marker yet. Keys may overtake each
    /// other, so each has its own marker.
    open: u64,
    first_wrong: Option<u64>,
}

impl Default for PerKey {
    fn default() -> PerKey {
        PerKey {
            received: [0; KEYS],
            open: 0,
            first_wrong: None,
        }
    }
}

impl Check for PerKey {
    fn end_markers(_: usize) -> usize {
        KEYS
    }

    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let (sequence, key) = (word(message, 0), key(message));
        if sequence >= END {
            self.open &= !(1 << key);
            return self.open != 0;
        }
        if sequence / KEYS as u64 != self.received[key] {
            self.first_wrong.get_or_insert(sequence);
        }
        self.received[key] += 1;
        self.open |= 1 << key;
        true
    }

    fn verify(all: &[Self], senders: u64, each: u64) -> Result<()> {
        if let Some(sequence) = all.iter().find_map(|it| it.first_wrong) {
            bail!("message {sequence} is not the next of its key");
        }
        for key in 0..KEYS {
            let sent = (senders * each).saturating_sub(key as u64);
            let sent = sent.div_ceil(KEYS as u64);
            let counts = all.iter().map(|it| it.received[key]);
            let counts = Vec::from_iter(counts.filter(|&count| count != 0));
            ensure!(
                counts == [sent],
                "key {key} had {sent} messages, but its receivers got {counts:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::message;

    const SENT: u64 = 200;

    /// Deals the messages to two receivers by `gets`, lets `fault` change that, and verifies.
    fn passes<K: Check>(gets: fn(u64, u64) -> bool, fault: fn(&mut [Vec<u64>; 2])) -> bool {
        let mut dealt = [0, 1].map(|to| Vec::from_iter((0..SENT).filter(|&it| gets(to, it))));
        fault(&mut dealt);
        let checks = dealt.map(|sequences| {
            let mut check = K::default();
            for sequence in sequences {
                assert!(check.record(&message::<64>(sequence)));
            }
            check
        });
        K::verify(&checks, 1, SENT).is_ok()
    }

    fn finds_losses_and_repeats<K: Check>(gets: fn(u64, u64) -> bool) {
        assert!(passes::<K>(gets, |_| {}));
        assert!(!passes::<K>(gets, |it| _ = it[1].pop()));
        assert!(!passes::<K>(gets, |it| _ = it[0].remove(40)));
        assert!(!passes::<K>(gets, |it| it[0].push(1)));
        assert!(!passes::<K>(gets, |it| it[1][99] = it[1][98]));
    }

    fn in_turn(to: u64, sequence: u64) -> bool {
        sequence % 2 == to
    }

    #[test]
    fn every_check_finds_losses_and_repeats() {
        finds_losses_and_repeats::<Sum>(in_turn);
        finds_losses_and_repeats::<OnceEach>(in_turn);
        finds_losses_and_repeats::<PerKey>(in_turn);
        finds_losses_and_repeats::<Checker<64>>(|_, _| true);
    }

    #[test]
    fn order_is_checked_per_key_and_per_subscriber() {
        assert!(passes::<PerKey>(in_turn, |it| it[0].swap(0, 1)));
        assert!(!passes::<PerKey>(in_turn, |it| it[0].swap(0, 32)));
        assert!(!passes::<Checker<64>>(|_, _| true, |it| it[1].swap(0, 1)));
    }

    #[test]
    fn a_key_owner_waits_for_the_end_of_each_of_its_keys() {
        let mut check = PerKey::default();
        let goes_on = [0, 2, END, 66, END + 2].map(|it| check.record(&message::<64>(it)));
        assert_eq!(goes_on, [true, true, true, true, false]);
    }
}

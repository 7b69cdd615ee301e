//! The messages of the scenes, how receivers verify them, and how they learn that a round is over.

use crate::Result;

/// The number of keys in the keyed scenes.
const KEYS: usize = 64;

/// Messages with this sequence number or a higher one end a round. It is a multiple of [`KEYS`].
pub(crate) const END: u64 = 1 << 62;

const FILL: u8 = 0xA5;

/// Returns a message that starts with its sequence number.
#[inline(always)]
pub fn message<const BYTES: usize>(sequence: u64) -> [u8; BYTES] {
    timed_message(sequence, 0)
}

/// Returns a message whose wait counts from `due_ns`, unless that is 0.
#[inline(always)]
pub(crate) fn timed_message<const BYTES: usize>(sequence: u64, due_ns: u64) -> [u8; BYTES] {
    let mut message = [FILL; BYTES];
    message[..8].copy_from_slice(&sequence.to_le_bytes());
    message[8..16].copy_from_slice(&due_ns.to_le_bytes());
    message
}

#[inline(always)]
pub(crate) fn sequence(message: &[u8]) -> u64 {
    u64::from_le_bytes(message.as_chunks().0[0])
}

/// Returns whether a message ends the round. It must not overtake any other.
#[must_use]
pub fn is_end_marker(message: &[u8]) -> bool {
    sequence(message) >= END
}

#[inline]
pub(crate) fn due_ns(message: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(message.as_chunks().0[1])).filter(|&it| it != 0)
}

/// Returns the key of a message. Consecutive messages have the keys in turn.
#[inline]
pub(crate) fn key(message: &[u8]) -> usize {
    sequence(message) as usize % KEYS
}

/// One receiver's record of a round.
pub trait Record: Default + Send + 'static {
    /// Records a message or an end marker. Returns false if the receiver is done.
    fn record(&mut self, message: &[u8]) -> bool;

    /// Called now and then by a receiver that polls and finds nothing.
    fn idle(&mut self) {}
}

/// A record that shows whether the right messages have arrived.
pub trait Check: Record {
    /// Returns how many end markers must be sent to stop all receivers.
    fn end_markers(receivers: usize) -> usize {
        receivers
    }

    /// Returns how many of the receivers get each message.
    fn copies(_receivers: usize) -> usize {
        1
    }

    /// Checks the records of all receivers against the number of messages of each sender.
    fn verify(all: &[Self], sent: &[u64]) -> Result<()>;
}

/// Checks the number and the sum of the messages. It is the only check that allows several senders.
#[derive(Default)]
pub(crate) struct Sum {
    count: u64,
    sum: u64,
}

impl Record for Sum {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let sequence = sequence(message);
        if sequence < END {
            (self.count, self.sum) = (self.count + 1, self.sum + sequence);
        }
        sequence < END
    }
}

impl Check for Sum {
    fn verify(all: &[Self], sent: &[u64]) -> Result<()> {
        let add = |(count, sum), it: &Sum| (count + it.count, sum + it.sum);
        let sum = sent.iter().map(|each| each * (each - 1) / 2).sum();
        if all.iter().fold((0, 0), add) != (sent.iter().sum(), sum) {
            return Err("messages are missing or repeated".into());
        }
        Ok(())
    }
}

/// Checks that every receiver gets every message, whole and in order.
#[derive(Debug, Default)]
pub struct InOrder<const BYTES: usize> {
    pub(crate) received: u64,
    /// The messages that were damaged, or not the next in order.
    pub(crate) wrong: u64,
}

impl<const BYTES: usize> Record for InOrder<BYTES> {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let sequence = sequence(message);
        if sequence < END {
            let is_whole = message.len() == BYTES && message[BYTES - 1] == FILL;
            self.wrong += u64::from(!is_whole || sequence != self.received);
            self.received += 1;
        }
        sequence < END
    }
}

impl<const BYTES: usize> Check for InOrder<BYTES> {
    fn end_markers(_: usize) -> usize {
        1
    }

    fn copies(receivers: usize) -> usize {
        receivers
    }

    fn verify(all: &[Self], sent: &[u64]) -> Result<()> {
        let sent = sent.iter().sum::<u64>();
        for &InOrder { received, wrong } in all {
            if received != sent {
                return Err(format!("{received} of {sent} messages arrived").into());
            }
            if wrong > 0 {
                return Err(format!("{wrong} messages were damaged or out of order").into());
            }
        }
        Ok(())
    }
}

/// Checks that each message reaches exactly one receiver, in any order.
#[derive(Debug, Default)]
pub struct OnceEach {
    /// A bit for each sequence number.
    seen: Vec<u64>,
    count: u64,
}

impl Record for OnceEach {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let sequence = sequence(message);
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
}

impl Check for OnceEach {
    fn verify(all: &[Self], sent: &[u64]) -> Result<()> {
        let sent = sent.iter().sum::<u64>();
        let count = all.iter().map(|it| it.count).sum::<u64>();
        if count != sent {
            return Err(format!("{count} of {sent} messages arrived").into());
        }
        // The count is right, so a repeated message would leave another one missing.
        for first in (0..sent).step_by(64) {
            let words = all.iter().filter_map(|it| it.seen.get(first as usize / 64));
            let seen = words.fold(0, |seen, word| seen | word);
            let missing = first + u64::from(seen.trailing_ones());
            let end = sent.min(first + 64);
            if missing < end {
                return Err(format!("message {missing} is missing").into());
            }
        }
        Ok(())
    }
}

/// Checks that all messages of a key reach one receiver, once each and in order.
pub(crate) struct PerKey {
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

impl Record for PerKey {
    #[inline]
    fn record(&mut self, message: &[u8]) -> bool {
        let (sequence, key) = (sequence(message), key(message));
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
}

impl Check for PerKey {
    fn end_markers(_: usize) -> usize {
        KEYS
    }

    fn verify(all: &[Self], sent: &[u64]) -> Result<()> {
        if let Some(sequence) = all.iter().find_map(|it| it.first_wrong) {
            return Err(format!("message {sequence} is not the next of its key").into());
        }
        for key in 0..KEYS {
            let sent = sent.iter().sum::<u64>().saturating_sub(key as u64);
            let sent = sent.div_ceil(KEYS as u64);
            let counts = all.iter().map(|it| it.received[key]);
            let counts = Vec::from_iter(counts.filter(|&count| count != 0));
            if counts != [sent] {
                return Err(format!(
                    "key {key} had {sent} messages, but its receivers got {counts:?}"
                )
                .into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        K::verify(&checks, &[SENT]).is_ok()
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
        finds_losses_and_repeats::<InOrder<64>>(|_, _| true);
    }

    #[test]
    fn order_is_checked_per_key_and_per_subscriber() {
        assert!(passes::<PerKey>(in_turn, |it| it[0].swap(0, 1)));
        assert!(!passes::<PerKey>(in_turn, |it| it[0].swap(0, 32)));
        assert!(!passes::<InOrder<64>>(|_, _| true, |it| it[1].swap(0, 1)));
    }

    #[test]
    fn a_key_owner_waits_for_the_end_of_each_of_its_keys() {
        let mut check = PerKey::default();
        let goes_on = [0, 2, END, 66, END + 2].map(|it| check.record(&message::<64>(it)));
        assert_eq!(goes_on, [true, true, true, true, false]);
    }
}

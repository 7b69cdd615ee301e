//! The features of a topic, as a program would add them to a channel.
#![expect(
    clippy::disallowed_types,
    reason = "the peer of a sender with ids is a locked set, and no shard uses it"
)]

use std::collections::{HashSet, VecDeque};
use std::hint::spin_loop;
use std::sync::{Arc, Mutex};

use pelton::threading::Clock;

use crate::Result;
use crate::checks::sequence;
use crate::peers::{Output, Peer};
use crate::queue::{PerThread, Queue, Receiver, Sender};

/// A limit that no scene reaches.
pub(crate) const RATE_LIMIT_PER_S: u64 = 1_000_000_000;

/// A deadline that no message misses.
pub(crate) const DEADLINE_NS: u64 = 60_000_000_000;

/// The number of ids that the topic and its peer remember.
pub(crate) const IDS_MAX: usize = 10_000;

/// The feature that a peer implements on top of its channel, to match the topic.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extra {
    None,
    /// The receiver takes a token for each message.
    RateLimit,
    /// The sender adds a deadline, and the receiver skips a message that has missed it.
    Deadline,
    /// The sender drops a message unless its sequence number is higher than all before.
    Dedup,
    /// The senders drop a message whose id is among the newest that they have sent.
    Ids,
}

#[derive(Default)]
struct Ids {
    known: HashSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl Ids {
    /// Returns whether the id is new.
    fn insert(&mut self, id: u64) -> bool {
        if !self.known.insert(id) {
            return false;
        }
        if self.oldest_first.len() == IDS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.known.remove(&oldest);
        }
        self.oldest_first.push_back(id);
        true
    }
}

pub(crate) struct Sending<S> {
    to: S,
    extra: Extra,
    clock: Clock,
    next_sequence: u64,
    ids: Arc<Mutex<Ids>>,
}

pub(crate) struct Receiving<const BYTES: usize> {
    from: Output<BYTES>,
    extra: Extra,
    clock: Clock,
    tokens: u64,
    refilled_ns: u64,
}

pub(crate) fn add<S, const BYTES: usize>(
    extra: Extra,
    peer: Peer<S, BYTES>,
) -> Queue<Sending<S>, PerThread<Receiving<BYTES>>> {
    let ids = Arc::default();
    let senders = peer.senders.into_iter().map(|it| Sending {
        to: it.0,
        extra,
        clock: Clock::new(),
        next_sequence: 0,
        ids: Arc::clone(&ids),
    });
    let receivers = peer.receivers.into_iter().map(|it| Receiving {
        from: it.0,
        extra,
        clock: Clock::new(),
        tokens: 0,
        refilled_ns: Clock::new().now_ns(),
    });
    Queue::new(senders, receivers)
}

impl<S: Sender<BYTES>, const BYTES: usize> Sender<BYTES> for Sending<S> {
    #[inline(always)]
    fn send(&mut self, mut message: [u8; BYTES]) -> Result<()> {
        let number = sequence(&message);
        match self.extra {
            Extra::Deadline => {
                message.as_chunks_mut().0[2] = (self.clock.now_ns() + DEADLINE_NS).to_le_bytes();
            }
            Extra::Dedup if number < self.next_sequence => return Ok(()),
            Extra::Dedup => self.next_sequence = number + 1,
            Extra::Ids if !self.ids.lock().expect("no sender panics").insert(number) => {
                return Ok(());
            }
            _ => {}
        }
        self.to.send(message)
    }

    fn check_stored(&mut self) -> Result<()> {
        self.to.check_stored()
    }
}

impl<const BYTES: usize> Receiving<BYTES> {
    /// The bucket holds the tokens of one second.
    #[inline]
    fn take_token(&mut self) {
        while self.tokens == 0 {
            let now_ns = self.clock.now_ns();
            let elapsed_ns = (now_ns - self.refilled_ns).min(1_000_000_000);
            self.tokens = elapsed_ns * RATE_LIMIT_PER_S / 1_000_000_000;
            self.refilled_ns = now_ns;
            spin_loop();
        }
        self.tokens -= 1;
    }
}

impl<const BYTES: usize> Receiver for Receiving<BYTES> {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        loop {
            let message = self.from.take()?;
            let deadline_ns = || u64::from_le_bytes(message.as_chunks().0[2]);
            match self.extra {
                Extra::RateLimit => self.take_token(),
                Extra::Deadline if deadline_ns() < self.clock.now_ns() => continue,
                _ => {}
            }
            return Ok(read(&message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::message;
    use crate::peers::{Like, Wait, channel};

    fn open(extra: Extra) -> Queue<Sending<impl Sender<64>>, PerThread<Receiving<64>>> {
        add(
            extra,
            channel::<64>(Like::topic(Wait::Park).with_slots(2 * IDS_MAX), 1, 1),
        )
    }

    fn passed(extra: Extra, numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut queue = open(extra);
        for number in numbers {
            queue.ends().0.send(message(number)).unwrap();
        }
        queue.senders.clear();
        Vec::from_iter(std::iter::from_fn(|| {
            queue.receivers[0].0.receive(sequence).ok()
        }))
    }

    #[test]
    fn a_peer_drops_the_repeats_that_a_topic_would() {
        assert_eq!(passed(Extra::None, [1, 1, 0]), [1, 1, 0]);
        assert_eq!(passed(Extra::RateLimit, [1, 1, 0]), [1, 1, 0]);
        assert_eq!(passed(Extra::Dedup, [1, 1, 0, 2]), [1, 2]);
        assert_eq!(passed(Extra::Ids, [1, 1, 0, 2]), [1, 0, 2]);
        let window = IDS_MAX as u64;
        let late = passed(Extra::Ids, (0..=window).chain([1, 0]));
        assert_eq!(
            late[IDS_MAX..],
            [window, 0],
            "only the oldest id is forgotten"
        );
    }

    #[test]
    fn a_peer_skips_a_message_that_has_missed_its_deadline() {
        let mut queue = open(Extra::Deadline);
        let (sender, receiver) = queue.ends();
        sender.to.send([0; 64]).unwrap();
        sender.send(message(7)).unwrap();
        assert_eq!(receiver.receive(sequence).unwrap(), 7);
    }
}

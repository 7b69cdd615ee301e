//! The slots of one producer, and how a responder finds one from the property of a request.

use std::sync::Arc;
use std::task::Waker;

use pelton_codec::with_property;

use super::registry::{Registration, Slots, with_slots};
use super::slot::{Slot, Ticket};
use crate::MessageProperties;
use crate::context::TopicContext;
use crate::port::ShardHandle;

const PROPERTY: &str = "PELTON_REPLY_TO";

/// The address for the reply to one request. Returned by
/// [`Message::reply_to`](crate::Message::reply_to).
///
/// Keep it to reply after the message is acknowledged, from any thread of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyTo {
    mailbox: u64,
    serial: u64,
    slot: u32,
}

impl ReplyTo {
    /// Copies `payload` to the requester. This never blocks, so a handler may call it.
    ///
    /// The reply is not stored. It takes effect at once, whatever becomes of the request's ack or of
    /// a handler's forwards. Returns `false`, and discards it, if the request already has a reply, or
    /// its requester has reported a timeout, dropped it or belongs to another run of the program.
    pub fn reply(self, payload: impl AsRef<[u8]>) -> bool {
        self.with_slot(|slot| slot.reply(self.serial, payload.as_ref()))
    }

    /// Returns whether the requester still waits, so that a responder can skip work for one that has
    /// given up.
    #[must_use]
    pub fn is_awaited(self) -> bool {
        self.with_slot(|slot| slot.awaits(self.serial))
    }

    fn with_slot(self, f: impl FnOnce(&Slot) -> bool) -> bool {
        let in_slot = |slots: &Slots| slots.get(self.slot as usize).is_some_and(|slot| f(slot));
        with_slots(self.mailbox, in_slot).unwrap_or(false)
    }

    /// Parses the reply address in `properties`. Only its length is checked: other text of that
    /// length yields an address that matches no mailbox, so a reply to it is discarded.
    pub(super) fn of(properties: MessageProperties<'_>) -> Option<ReplyTo> {
        let (mailbox, rest) = properties.get(PROPERTY)?.as_bytes().split_first_chunk()?;
        let (serial, slot) = rest.split_first_chunk()?;
        Some(ReplyTo {
            mailbox: from_letters::<16>(mailbox),
            serial: from_letters::<16>(serial),
            slot: from_letters::<8>(slot.try_into().ok()?) as u32,
        })
    }

    /// Returns `properties` with this address, which takes precedence over an earlier one.
    pub(crate) fn add_to<'b>(
        self,
        properties: MessageProperties<'_>,
        buffer: &'b mut Vec<u8>,
    ) -> MessageProperties<'b> {
        let mut text = [0; 40];
        text[..16].copy_from_slice(&to_letters::<16>(self.mailbox));
        text[16..32].copy_from_slice(&to_letters::<16>(self.serial));
        text[32..].copy_from_slice(&to_letters::<8>(self.slot.into()));
        let text = str::from_utf8(&text).expect("letters are ASCII");
        with_property(properties, (PROPERTY, text), buffer)
    }
}

/// Writes four bits to each letter. Unlike hexadecimal, this takes no branch in either direction.
fn to_letters<const N: usize>(number: u64) -> [u8; N] {
    std::array::from_fn(|index| b'a' + ((number >> (4 * index)) as u8 & 15))
}

fn from_letters<const N: usize>(letters: &[u8; N]) -> u64 {
    let bits = |letter: &u8| u64::from(letter.wrapping_sub(b'a') & 15);
    (letters.iter().rev()).fold(0, |number, letter| number << 4 | bits(letter))
}

/// State shared by a producer and its outstanding requests. It keeps their slots registered.
#[derive(Debug)]
pub(crate) struct Origin {
    registration: Registration,
    pub(crate) topic: Arc<TopicContext>,
    /// The shard that runs the timers of requests. Any shard can do that, so it stays the same if
    /// the topic moves.
    pub(crate) shard: ShardHandle,
    /// Ends the sleep of a thread that drives the engine.
    pub(crate) driver: Waker,
}

/// The slots in which a producer's requests wait.
#[derive(Debug)]
pub(crate) struct Mailbox {
    origin: Arc<Origin>,
    slots: Slots,
    /// The slot to try first. It stays the same while one request at a time is outstanding.
    next: usize,
    /// The number of requests that have found a slot since `next` last wrapped around.
    requests: usize,
}

impl Mailbox {
    pub(crate) fn new(topic: &Arc<TopicContext>, driver: Waker) -> Mailbox {
        let slots = Slots::from([Slot::new(), Slot::new()]);
        let origin = Origin {
            registration: Registration::new(&slots),
            topic: Arc::clone(topic),
            shard: topic.shard().clone(),
            driver,
        };
        Mailbox {
            origin: Arc::new(origin),
            slots,
            next: 0,
            requests: 0,
        }
    }

    pub(crate) fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    /// Takes a slot for a request.
    pub(crate) fn open(&mut self) -> (Ticket, ReplyTo) {
        loop {
            if let Some((ticket, serial)) = self.slots.get(self.next).and_then(Slot::open) {
                self.requests += 1;
                let to = ReplyTo {
                    mailbox: self.origin.registration.id(),
                    serial,
                    slot: self.next as u32,
                };
                return (ticket, to);
            }
            self.next += 1;
            if self.next >= self.slots.len() {
                self.end_lap();
            }
        }
    }

    /// Wraps `next` around after a pass over all slots. If no more than half as many requests found
    /// a slot during that pass as there are slots, too many are busy, and their number is doubled.
    /// This keeps the search for a free slot short.
    #[cold]
    fn end_lap(&mut self) {
        let len = self.slots.len();
        self.next = 0;
        if std::mem::take(&mut self.requests) <= len / 2 {
            let more = std::iter::repeat_with(Slot::new).take(len);
            self.slots = self.slots.iter().cloned().chain(more).collect();
            // Continue at the first new slot. This pass skips the old ones, so count them as if
            // they had been free. Otherwise it would look half busy too, and double the slots
            // again.
            (self.next, self.requests) = (len, len);
            // Responders read the registered list of slots, which is immutable, so register the
            // longer one under a new id. Requests in flight keep the old `Origin` alive, and with
            // it their addresses.
            self.origin = Arc::new(Origin {
                registration: Registration::new(&self.slots),
                topic: Arc::clone(&self.origin.topic),
                shard: self.origin.shard.clone(),
                driver: self.origin.driver.clone(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_mailbox_grows_with_the_requests_in_flight_and_ends_with_the_last() {
        let engine = crate::Engine::in_memory().open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        let mut consumer = topic.subscribe("s").open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        let mut send = || producer.send_request("x", Duration::MAX).unwrap();
        let (stuck, mut window) = (send(), VecDeque::new());
        for _ in 0..5_000 {
            window.push_front(send());
            window.truncate(30);
        }
        let mut next_address = || {
            let request = consumer.recv_message().unwrap();
            let to = request.message().reply_to().unwrap();
            request.ack();
            to
        };
        let first = next_address();
        let last_id = (0..5_000).fold(first, |_, _| next_address()).mailbox;
        let slots = with_slots(last_id, |it| it.len()).unwrap();
        assert!(slots <= 4 * 32, "{slots}");
        drop((producer, window));
        assert!(first.is_awaited() && with_slots(last_id, |_| ()).is_none());
        drop(stuck);
        assert!(with_slots(first.mailbox, |_| ()).is_none());
    }
}

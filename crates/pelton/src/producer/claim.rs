//! Sending a message that is written in place.

use std::fmt;

use super::attributes::EntryAttributes;
use super::{Producer, Receipt};
use crate::error::SendError;
use crate::message::{frame_in_place, framed_bytes};
use crate::port::Body;

/// Space for one message in a producer's queue. Created by [`Producer::claim`].
///
/// Write the [payload](Claim::payload_mut), then [commit](Claim::commit). Dropping the claim sends
/// nothing.
#[must_use = "a claim sends nothing until it is committed"]
pub struct Claim<'a> {
    producer: &'a mut Producer,
    key: Option<&'a [u8]>,
    payload_bytes: usize,
}

impl Producer {
    /// Reserves space for a payload of `bytes`, so that it can be serialized straight into the
    /// queue. Blocks while the queue is full; [`Producer::ready`] waits for room asynchronously.
    ///
    /// # Errors
    /// Same as [`Producer::send`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("prices").open()?;
    /// # let mut consumer = topic.subscribe("chart").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let mut claim = producer.claim(8)?;
    /// claim.payload_mut().copy_from_slice(&1999_u64.to_le_bytes());
    /// claim.commit().wait()?;
    /// # assert_eq!(consumer.recv_message()?.payload(), 1999_u64.to_le_bytes());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn claim(&mut self, bytes: usize) -> Result<Claim<'_>, SendError> {
        Claim::new(self, None, bytes)
    }

    /// Like [`Producer::claim`], for a message with a [key](crate::Message::key).
    ///
    /// # Errors
    /// Same as [`Producer::send`].
    #[inline]
    pub fn claim_with_key<'a>(
        &'a mut self,
        key: &'a [u8],
        bytes: usize,
    ) -> Result<Claim<'a>, SendError> {
        Claim::new(self, Some(key), bytes)
    }
}

impl<'a> Claim<'a> {
    #[inline]
    fn new(
        producer: &'a mut Producer,
        key: Option<&'a [u8]>,
        payload_bytes: usize,
    ) -> Result<Claim<'a>, SendError> {
        producer.check(key, payload_bytes)?;
        producer.drain_queue(false, None);
        producer.wait_for_room(framed_bytes(key, payload_bytes) + Body::PADDING_MAX)?;
        producer.handle.next_slot().body.set_counted(false);
        Ok(Claim {
            producer,
            key,
            payload_bytes,
        })
    }

    /// Returns the payload, which starts at a multiple of 8 bytes. Overwrite all of it: it starts
    /// out with bytes of this producer's earlier messages.
    #[inline]
    pub fn payload_mut(&mut self) -> &mut [u8] {
        let body = &mut self.producer.handle.next_slot().body;
        let start = framed_bytes(self.key, 0);
        &mut body.resize_aligned(start + self.payload_bytes, start)[start..]
    }

    /// Shortens the payload to `bytes`. Does nothing if it is no longer than that.
    #[inline]
    pub fn truncate(&mut self, bytes: usize) {
        self.payload_bytes = self.payload_bytes.min(bytes);
    }

    /// Sends the message. Failures since the claim are reported by the [`Receipt`]; if the engine
    /// has stopped, its outcome is unknown.
    #[inline]
    pub fn commit(self) -> Receipt {
        let (key, bytes) = (self.key, framed_bytes(self.key, self.payload_bytes));
        let (producer, attributes) = (self.producer, EntryAttributes::single(key, 0));
        let body = &mut producer.handle.next_slot().body;
        frame_in_place(body.resize_aligned(bytes, framed_bytes(key, 0)), key);
        if producer.handle.can_append()
            && let Some(outline) = attributes.outline(producer.handle.next_slot().body.as_slice())
            && let Some(position) = producer.handle.append_next_slot(&outline, &producer.clock)
        {
            return producer.receipt_of_append(position);
        }
        producer.push(&attributes, |_, body| body.set_counted(true));
        producer.handle.notify();
        producer.receipt()
    }
}

impl fmt::Debug for Claim<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("topic", &self.producer.topic())
            .field("payload_bytes", &self.payload_bytes)
            .finish_non_exhaustive()
    }
}

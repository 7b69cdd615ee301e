//! Sends several messages as one entry.

use super::attributes::EntryAttributes;
use super::{Producer, Receipt};
use crate::error::SendError;
use crate::message::{AsMessage, frame};
use crate::port::{BODY_KEPT_MAX, Body, MESSAGES_PER_ENTRY_MAX, stored_hash};

/// The blocking mode of a batch send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MayBlock {
    /// The caller has checked for a free slot and for memory.
    Never,
    /// Not for a write to the disk, which would hold up an async runtime.
    Briefly,
    Always,
}

impl Producer {
    /// Sends several messages as one entry. Blocks while the queue is full.
    ///
    /// The batch is stored atomically, and dispatched whole, so its messages must have the same key or
    /// none. For different keys, use [`Producer::send_batch_by_key`], or give up their order with
    /// [`allow_mixed_keys`](crate::ProducerBuilder::allow_mixed_keys).
    ///
    /// With deduplication, a batch that has both duplicates and other messages is refused as
    /// `PartlyDuplicate`. Its sequence numbers above the highest stored one can then be resent
    /// with a new producer.
    ///
    /// # Errors
    /// Fails like [`Producer::send`], and if the batch is empty, has different keys or has more
    /// than [`MESSAGES_PER_ENTRY_MAX`] messages. No message is then sent.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send_batch(["a", "b", "c"])?;
    ///
    /// let delivery = consumer.recv()?;
    /// let payloads: Vec<_> = delivery.messages().map(|message| message.payload).collect();
    /// assert_eq!(payloads, [b"a", b"b", b"c"]);
    /// delivery.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn send_batch<M: AsMessage>(
        &mut self,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<Receipt, SendError> {
        self.queue_batch(messages, MayBlock::Always)
    }

    /// Encodes `messages` as one entry and sends it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn queue_batch<M: AsMessage>(
        &mut self,
        messages: impl IntoIterator<Item = M>,
        may_block: MayBlock,
    ) -> Result<Receipt, SendError> {
        let mut batch = std::mem::take(&mut self.batch);
        batch.clear();
        let attributes = self.frame_batch(&mut batch, messages.into_iter());
        self.batch = batch;
        let receipt = attributes.and_then(|it| self.push_batch(&it, may_block));
        if self.batch.capacity() > BODY_KEPT_MAX {
            self.batch = Vec::new();
        }
        receipt
    }

    fn push_batch(
        &mut self,
        attributes: &EntryAttributes,
        may_block: MayBlock,
    ) -> Result<Receipt, SendError> {
        let mut appended = self.append_batch(attributes);
        let (is_admitted, needs_write) = (may_block == MayBlock::Never, self.watermarked.is_some());
        let may_wait = may_block == MayBlock::Always || !(is_admitted || needs_write);
        if appended.is_none() && may_wait && needs_write {
            appended = self.append_after_block(|this| this.append_batch(attributes));
        }
        if appended.is_none() && may_wait && self.drain_queue(attributes.is_numbered(), None) {
            appended = self.append_batch(attributes);
        }
        if let Some(receipt) = appended {
            return Ok(receipt);
        }
        let (len, capacity) = (self.batch.len(), self.batch.capacity());
        // `take_from` swaps the batch's buffer with the slot's if their capacities are equal, and
        // copies otherwise. So reserve the batch's whole capacity, unless more than half of it is
        // unused or a slot would not keep such a large buffer.
        let is_worth_swapping = capacity <= Body::SMALL_MAX.min(2 * len);
        let bytes = if is_worth_swapping { capacity } else { len };
        match is_admitted {
            true => self.handle.reserve_admitted(bytes),
            false => self.wait_for_room(bytes)?,
        }
        self.push(attributes, |batch, body| body.take_from(batch));
        self.handle.notify();
        Ok(self.receipt())
    }

    fn frame_batch<M: AsMessage>(
        &self,
        body: &mut Vec<u8>,
        messages: impl Iterator<Item = M>,
    ) -> Result<EntryAttributes, SendError> {
        let topic = || self.topic.name.clone();
        let mut attributes = EntryAttributes::default();
        let mut first = None;
        for item in messages {
            let message = item.as_message();
            self.check_batched(&message)?;
            attributes.messages += 1;
            attributes.add(&message, &self.clock);
            if attributes.messages > MESSAGES_PER_ENTRY_MAX {
                let (messages, max) = (attributes.messages, MESSAGES_PER_ENTRY_MAX);
                return Err(self.refuse(SendError::BatchSize {
                    topic: topic(),
                    messages,
                    max,
                }));
            }
            let bytes = body.len() + message.framed_bytes();
            if bytes > self.topic.entry_limit.bytes {
                return Err(self.size_error(bytes, 0));
            }
            if attributes.messages == 1 {
                attributes.key_hash = message.key.map_or(0, stored_hash);
            } else if message.key != first.as_ref().and_then(|it: &M| it.as_message().key)
                && !self.allows_mixed_keys
            {
                return Err(self.refuse(SendError::MixedKeys { topic: topic() }));
            }
            let earliest =
                attributes.intended_ns == 0 || message.intended_ns < attributes.intended_ns;
            if message.intended_ns != 0 && earliest {
                attributes.intended_ns = message.intended_ns;
            }
            frame(body, &message);
            if !M::IS_PAYLOAD && attributes.messages == 1 {
                first = Some(item);
            }
        }
        if attributes.messages == 0 {
            let max = MESSAGES_PER_ENTRY_MAX;
            return Err(self.refuse(SendError::BatchSize {
                topic: topic(),
                messages: 0,
                max,
            }));
        }
        Ok(attributes)
    }
}

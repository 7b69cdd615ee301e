//! Batches that keep the order of each key.

use pelton_ordered::OrderedMap;

use super::batch::MayBlock;
use super::{Producer, Receipt};
use crate::MESSAGES_PER_ENTRY_MAX;
use crate::error::SendError;
use crate::message::{AsMessage, Message};

impl Producer {
    /// Sends messages as one batch for each key. Blocks while the queue is full.
    ///
    /// A KeyShared subscription dispatches a batch whole, so [`send_batch`](Producer::send_batch) refuses
    /// different keys. With this method, each key stays on one consumer and keeps its order. Messages
    /// without a key share a batch.
    ///
    /// Messages with different keys may be reordered. If any has a [sequence id](Message::sequence),
    /// which must rise, none is: a batch then ends wherever the key changes.
    ///
    /// Returns a receipt for each batch, in the order of their first messages. Each batch is stored
    /// atomically, but the call as a whole is not. The grouping allocates.
    ///
    /// # Errors
    /// Fails like [`Producer::send_batch`]. If any batch is invalid, or the call would block a thread
    /// that runs a shard, nothing is sent. After other errors, earlier batches stay queued, and
    /// [`Producer::sent`] counts them.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let orders = [("ann", "tea"), ("bob", "espresso"), ("ann", "scone")];
    /// let messages = orders.map(|(who, what)| pelton::Message::new(what).key(who));
    ///
    /// let receipts = producer.send_batch_by_key(messages)?;
    /// assert_eq!(receipts.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn send_batch_by_key<M: AsMessage>(
        &mut self,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<Vec<Receipt>, SendError> {
        let items = Vec::from_iter(messages);
        let messages = self.group_by_key(items.iter().map(M::as_message).collect())?;
        if self.waiter.may_block() {
            return batches(&messages).map(|it| self.send_batch(it)).collect();
        }
        // This thread runs a shard, so it cannot wait for room. A `WouldBlock` must mean that
        // nothing was sent, so check once that all batches have room, and then queue them without
        // further checks.
        let fits = self.has_room()? && self.handle.free_slots() >= batches(&messages).count();
        if !fits || !self.handle.poll_memory(None) {
            let topic = self.topic.name.clone();
            return Err(SendError::WouldBlock { topic });
        }
        let send = |batch| self.queue_batch(batch, MayBlock::Never);
        batches(&messages).map(send).collect()
    }

    /// Like [`Producer::send_batch_by_key`], but waits asynchronously while the queue is full.
    ///
    /// # Errors
    /// Same as [`Producer::send_batch_by_key`].
    ///
    /// # Cancel safety
    /// This method is not cancel safe: some batches may be queued, and [`Producer::sent`] counts
    /// them.
    pub async fn send_batch_by_key_async<M: AsMessage>(
        &mut self,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<Vec<Receipt>, SendError> {
        let items = Vec::from_iter(messages);
        let messages = self.group_by_key(items.iter().map(M::as_message).collect())?;
        let (mut receipts, batches) = (Vec::new(), Vec::from_iter(batches(&messages)));
        for batch in batches {
            self.ready().await?;
            receipts.push(self.queue_batch(batch, MayBlock::Briefly)?);
        }
        Ok(receipts)
    }

    /// Orders the messages for [`batches`], and checks that each of those can be sent.
    fn group_by_key<'m>(
        &self,
        mut messages: Vec<Message<'m>>,
    ) -> Result<Vec<Message<'m>>, SendError> {
        if messages.iter().all(|it| it.sequence.is_none()) {
            let mut ranks = OrderedMap::new();
            for message in &messages {
                let rank = ranks.len();
                ranks.entry(message.key).or_insert(rank);
            }
            messages.sort_by_cached_key(|message| ranks[&message.key]);
        }
        if messages.is_empty() {
            self.check_batch(&[])?;
        }
        batches(&messages).try_for_each(|batch| self.check_batch(batch))?;
        Ok(messages)
    }

    fn check_batch(&self, batch: &[Message<'_>]) -> Result<(), SendError> {
        let max = MESSAGES_PER_ENTRY_MAX;
        let messages = batch.len().min(max as usize + 1) as u32;
        if !(1..=max).contains(&messages) {
            return Err(self.refuse(SendError::BatchSize {
                topic: self.topic.name.clone(),
                messages,
                max,
            }));
        }
        let mut bytes = 0;
        for message in batch {
            self.check_batched(message)?;
            bytes += message.framed_bytes();
            if bytes > self.topic.entry_limit.bytes {
                return Err(self.size_error(bytes, 0));
            }
        }
        Ok(())
    }
}

fn batches<'a, 'm>(messages: &'a [Message<'m>]) -> impl Iterator<Item = &'a [Message<'m>]> {
    messages.chunk_by(|a, b| a.key == b.key)
}

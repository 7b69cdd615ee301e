//! Sends that go straight into the shared tail of a topic, and the way back to it.
//!
//! A producer uses its queue while the tail is closed or has no block. It returns to the tail once
//! the shard has emptied the queue, so that no entry overtakes another.

use std::task::{Poll, Waker};
use std::time::Duration;

use super::appends::Appends;
use super::attributes::EntryAttributes;
use super::watermarked::Watermarked;
use super::{Producer, Receipt, job_outputs};
use crate::message::{Message, frame_in_place, framed_bytes};
use crate::port::{IdHash, Outline, ProducerState, stored_hash};
use crate::wait::Waiter;
use crate::{Position, job_sends};

/// The queue length from which a blocking send waits for the queue to drain, if the tail is open.
const DRAIN_AT_ENTRIES: usize = 32;

/// The limit of that wait. The send could usually go ahead through the queue, so a stalled shard
/// must not hold it up for long.
const DRAIN_WAIT: Duration = Duration::from_millis(1);

/// The limit of a wait for the queue or for a block, if the tail has a watermark. Such a wait usually takes a
/// write, and a send through the queue would have to wait for that too.
const WRITE_WAIT: Duration = Duration::from_millis(100);

impl Producer {
    /// Begins to use the topic's tail, if it has one.
    #[cold]
    pub(super) fn use_tail(&mut self) {
        let tail = self.handle.use_tail(&self.name, &self.clock);
        self.watermarked = tail.filter(|it| it.has_watermark()).cloned().map(|tail| {
            let receipts = (self.receipt_wait, self.written_topic);
            Box::new(Watermarked::new(
                tail,
                receipts,
                self.outcomes.clone(),
                self.handle.shard_waker(),
            ))
        });
        self.inline_bytes_max = match self.watermarked {
            Some(_) => 0,
            None => self.topic.entry_limit.bytes,
        };
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn receipt_of_append(&mut self, position: Position) -> Receipt {
        let receipt = match self.watermarked.as_mut().and_then(|it| it.record(position)) {
            None => Receipt::stored(position, self.written_topic),
            Some(appends) => Receipt::appended(position, appends),
        };
        if job_sends::is_in_job() {
            job_outputs::record(&receipt, self);
        }
        receipt
    }

    /// Calls `append`, and once more after a wait for a block if that was all it lacked.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn append_or_wait(
        &mut self,
        mut append: impl FnMut(&mut Producer) -> Option<Receipt>,
    ) -> Option<Receipt> {
        append(self).or_else(|| self.append_after_block(append))
    }

    /// Waits for a block and then calls `append`, if the last append has found the blocks of a tail with a
    /// watermark used up. Returns `None` if the entry has to be queued.
    ///
    /// A stream that is faster than the disk is always out of blocks. If it used the queue then, it would hardly
    /// ever return to the tail.
    #[inline(never)]
    pub(super) fn append_after_block(
        &mut self,
        mut append: impl FnMut(&mut Producer) -> Option<Receipt>,
    ) -> Option<Receipt> {
        if !self.handle.take_lacks_block() || !self.waiter.may_block() {
            return None;
        }
        let attempt =
            |this: &mut Self, waker: Option<&Waker>| match this.poll_block(waker, &mut append) {
                Poll::Ready(receipt) => Some(receipt),
                Poll::Pending => None,
            };
        Waiter::wait_in(self, |it| &mut it.waiter, Some(WRITE_WAIT), attempt).flatten()
    }

    /// One attempt of [`Producer::append_after_block`].
    pub(super) fn poll_block(
        &mut self,
        waker: Option<&Waker>,
        append: &mut dyn FnMut(&mut Producer) -> Option<Receipt>,
    ) -> Poll<Option<Receipt>> {
        if let Some((tail, waker)) = self.watermarked.as_mut().zip(waker) {
            tail.wait_for_block(waker);
        }
        let receipt = append(self);
        let lacks_block = self.handle.take_lacks_block() && receipt.is_none();
        // The waker stays registered after the wait, because the tasks of a `Sender` share it.
        match &self.watermarked {
            Some(tail) if lacks_block && !(waker.is_some() && tail.has_moved()) => Poll::Pending,
            _ => Poll::Ready(receipt),
        }
    }

    /// Appends a message to the tail, if it can take it now.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn append(&mut self, message: &Message<'_>) -> Option<Receipt> {
        match self.watermarked {
            None => self.append_stored(message),
            Some(_) => {
                // A tail call would put the result of both arms in memory. The caller's load of a receipt
                // from the other arm then has to wait for the narrower stores that have written it.
                let receipt = self.append_out_of_line(&message.for_slow_path())?;
                Some(receipt)
            }
        }
    }

    /// Like [`Producer::append`], for a caller that will block until the receipt is complete. Beside a watermark it
    /// writes the entry too if it can, and then does not wake the shard.
    #[inline(never)]
    pub(super) fn append_and_write(&mut self, message: &Message<'_>) -> Option<Receipt> {
        if self.watermarked.is_none() {
            return self.append_out_of_line(message);
        }
        self.handle.hold_wake();
        let receipt = self.append_out_of_line(message);
        let appends = self.watermarked.as_ref().and_then(|it| it.appends());
        let appends = appends.filter(|_| receipt.as_ref().is_some_and(Receipt::is_appended));
        self.handle.write_held(appends.and_then(Appends::last_run));
        receipt
    }

    /// Writes the appended entries that a flush would wait for, if it can.
    pub(super) fn write_appended(&self) {
        (self.watermarked.as_ref().and_then(|it| it.appends())).inspect(|it| it.write());
    }

    /// Like [`Producer::append`], for a producer whose tail has no watermark.
    ///
    /// Most callers drop such a receipt at once. The compiler then leaves out the receipt and its position, but
    /// only if the same call cannot return another kind of receipt.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn append_stored(&mut self, message: &Message<'_>) -> Option<Receipt> {
        debug_assert!(self.watermarked.is_none());
        if message.id.is_some() {
            return self.append_with_id(&message.for_slow_path());
        }
        if !self.handle.can_append() {
            return None;
        }
        if message.frame().has_attributes() {
            return self.append_framed(&message.for_slow_path());
        }
        let position = self.append_unframed(message)?;
        if self.written_topic.is_some() && job_sends::is_in_job() {
            job_outputs::record_written(self.written_topic);
        }
        Some(Receipt::stored(position, self.written_topic))
    }

    /// [`Producer::append`] for any tail. It is a function of its own so that a send does not inline the
    /// append twice.
    #[inline(never)]
    pub(super) fn append_out_of_line(&mut self, message: &Message<'_>) -> Option<Receipt> {
        self.append_any(message)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn append_any(&mut self, message: &Message<'_>) -> Option<Receipt> {
        if message.id.is_some() {
            return self.append_with_id(message);
        }
        if !self.handle.can_append() {
            return None;
        }
        if message.frame().has_attributes() {
            return self.append_framed(message);
        }
        let position = self.append_unframed(message)?;
        Some(self.receipt_of_append(position))
    }

    /// Appends a message with an id, if the tail can tell that this is new. Otherwise the shard has to check it.
    #[inline(never)]
    fn append_with_id(&mut self, message: &Message<'_>) -> Option<Receipt> {
        // The marks come first because `can_append` reads a cache line that the shard writes.
        if !self.handle.shared_tail()?.marks_ids() || !self.handle.can_append() {
            return None;
        }
        if message.frame().has_attributes() {
            return self.append_framed(message);
        }
        let id = message.id_hash()?;
        // The place of its mark is rarely in the cache, so it is loaded while the clock is read.
        self.handle.prefetch_mark(id);
        let position = self.append_with_options(message, Some(id))?;
        Some(self.receipt_of_append(position))
    }

    /// Appends a message without an id, properties or an event time.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append_unframed(&mut self, message: &Message<'_>) -> Option<Position> {
        if message.has_extras() {
            return self.append_with_options(message, None);
        }
        self.append_in_place(message, Outline::default(), self.clock.now_ns())
    }

    /// Appends a message that has delivery options. The code is separate from that for plain
    /// messages, which therefore test for all options at once.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append_with_options(
        &mut self,
        message: &Message<'_>,
        id: Option<IdHash>,
    ) -> Option<Position> {
        if message.is_delayed() {
            return None;
        }
        let now_ns = self.clock.now_ns();
        let options = Outline {
            deadline_ms: (message.deadline).resolve(|| self.handle.wall_ms(now_ns, &self.clock)),
            ids: message.sequence.map(|id| (id, id)),
            id,
            ..Outline::default()
        };
        self.append_in_place(message, options, now_ns)
    }

    /// Frames a message without properties or an event time straight into the block. `options` has
    /// its deadline, its sequence id and its id.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append_in_place(
        &mut self,
        message: &Message<'_>,
        options: Outline,
        now_ns: u64,
    ) -> Option<Position> {
        let (key, payload) = (message.key, message.payload);
        let outline = Outline {
            bytes: framed_bytes(key, payload.len()),
            payload_offset: framed_bytes(key, 0),
            messages: 1,
            key_hash: key.map_or(0, stored_hash),
            intended_ns: message.intended_ns,
            ..options
        };
        let position = self.handle.append_quietly(
            &outline,
            now_ns,
            &self.clock,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |body| frame_in_place(body, key).copy_from_slice(payload),
        );
        self.handle.wake_readers();
        position
    }

    #[inline(never)]
    fn append_framed(&mut self, message: &Message<'_>) -> Option<Receipt> {
        if message.framed_bytes() > crate::port::SHARED_BODY_BYTES_MAX {
            return None;
        }
        self.batch.clear();
        crate::message::frame(&mut self.batch, message);
        let mut attributes = EntryAttributes::single(message.key, message.intended_ns);
        attributes.add(message, &self.clock);
        self.append_batch(&attributes)
    }

    /// Like [`Producer::append`], for the encoded messages in `self.batch`.
    pub(super) fn append_batch(&mut self, attributes: &EntryAttributes) -> Option<Receipt> {
        let outline = attributes.outline(&self.batch)?;
        if !self.handle.can_append() {
            return None;
        }
        let fill = |body: &mut [u8]| body.copy_from_slice(&self.batch);
        let position = self.handle.append(&outline, &self.clock, fill);
        position.map(|it| self.receipt_of_append(it))
    }

    /// Returns whether the tail takes messages of this kind.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn suits_tail(&self, message: &Message<'_>) -> bool {
        let marks_ids = || self.handle.shared_tail().is_some_and(|it| it.marks_ids());
        !message.is_delayed() && (message.id.is_none() || marks_ids())
    }

    /// Returns whether a message has an id that the tail would leave to the shard.
    pub(super) fn may_be_duplicate(&self, message: &Message<'_>) -> bool {
        let tail_and_id = self.handle.shared_tail().zip(message.id_hash());
        tail_and_id.is_some_and(|(tail, id)| !tail.is_id_unmarked(id))
    }

    /// Waits briefly for the queue to drain, if that lets a stream return to the tail. Returns whether
    /// it has drained. `is_numbered` says whether the next entry has sequence ids, and `message` is that entry if it can
    /// have an id.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn drain_queue(&mut self, is_numbered: bool, message: Option<&Message<'_>>) -> bool {
        self.handle.is_tail_open()
            && (!is_numbered || self.handle.does_tail_take_sequences())
            && self.drain_long_queue(message)
    }

    /// Waits briefly for the shard to empty a long queue. Returns whether the queue is now empty.
    ///
    /// A producer may append to the tail only while its queue is empty, or the new entry would
    /// overtake the queued ones. So once it has queued an entry, a producer that sends faster than
    /// the shard takes entries would keep its queue filled, and stay on the slower path for good.
    /// Pausing it once lets the shard catch up.
    ///
    /// While the queue is short, the shard is keeping up and may empty it without a pause.
    #[inline(never)]
    fn drain_long_queue(&mut self, message: Option<&Message<'_>>) -> bool {
        let queued = self.handle.queued();
        // If a wait did not empty the queue, the shard is busy or stalled, and a wait in every send
        // would only slow the producer. So wait once, and not again until the queue has been short.
        self.has_waited &= queued >= DRAIN_AT_ENTRIES;
        // If the queue is full, the send has to wait anyway, so it may as well wait for all of it.
        let is_due = (queued >= DRAIN_AT_ENTRIES && !self.has_waited) || !self.handle.has_room();
        if !is_due || !self.waiter.may_block() {
            return false;
        }
        self.has_waited = true;
        // A stream of resends needs the queue anyway.
        if message.is_some_and(|it| self.may_be_duplicate(it)) {
            return false;
        }
        let attempt = |this: &mut Self, it: Option<&Waker>| this.poll_drained(it).then_some(());
        let limit = (self.watermarked.as_ref()).map_or(DRAIN_WAIT, |_| WRITE_WAIT);
        let drained = Waiter::wait_in(self, |it| &mut it.waiter, Some(limit), attempt);
        // The wait also ends if the tail closes or the producer fails, with entries still queued.
        drained.is_some() && self.handle.queued() == 0
    }

    /// Returns whether a wait for the queue to drain is over: the queue is empty, or emptying it
    /// would not help because the tail or the producer is not open. Registers `waker` first.
    pub(super) fn poll_drained(&mut self, waker: Option<&Waker>) -> bool {
        if let Some(waker) = waker {
            self.handle.signal().wait_for_space(waker);
        }
        !self.handle.is_tail_open()
            || self.handle.signal().state() != ProducerState::Open
            || self.handle.poll_drained()
    }
}

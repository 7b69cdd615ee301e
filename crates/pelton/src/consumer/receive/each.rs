//! Receiving entries by reference.

use super::round_robin::IfEmpty;
use pelton_codec::Stored;

use super::window::Window;
use crate::Verdict;
use crate::consumer::deliveries::acks::Acker;
use crate::consumer::deliveries::entry::Meta;
use crate::consumer::{Consumer, Delivery, Entry, Next, PREFETCH_ENTRIES, count_received};
use crate::error::RecvError;
use crate::port::{ConsumerHandle, DeliveryId, DeliveryOp, Encoding, EntryBuf, Lender};
use crate::shards::Shards;

impl Consumer {
    /// Passes up to `max` entries to `handle`, applies each [`Verdict`], and returns their number.
    ///
    /// Blocks only for the first entry. Returns 0 only if `max` is 0. The entries of one call are of one
    /// partition.
    ///
    /// This is the cheapest way to receive: it avoids reference counting per entry and merges
    /// consecutive acks. If `handle` panics, the current entry is nacked and earlier verdicts still
    /// apply.
    ///
    /// # Errors
    /// Same as [`Consumer::recv`]. `handle` is not called on error.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// # producer.send("order 1")?;
    /// let mut bytes = 0;
    /// consumer.for_each(100, |entry| {
    ///     bytes += entry.messages().map(|message| message.payload.len()).sum::<usize>();
    ///     pelton::Verdict::Ack
    /// })?;
    /// # assert_eq!(bytes, 7);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn for_each(
        &mut self,
        max: usize,
        mut handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> Result<usize, RecvError> {
        let mut count = 0;
        // A seek from another thread can revoke the entry that ended the wait.
        while count == 0 && max > 0 {
            self.pace();
            self.wait_for_entry(None)?;
            count = self.drain::<true>(max, &mut handle);
            if count == 0 && self.partitions.is_some() {
                return self.drain_partition(IfEmpty::Block(None), max, handle);
            }
        }
        Ok(count)
    }

    /// Like [`Consumer::for_each`], but returns 0 instead of blocking.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`]. `handle` is not called on error.
    pub fn try_for_each(
        &mut self,
        max: usize,
        mut handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> Result<usize, RecvError> {
        match self.drain::<false>(max, &mut handle) {
            0 if self.partitions.is_some() => self.drain_partition(IfEmpty::Return, max, handle),
            0 => self.check_end().map(|()| 0),
            count => Ok(count),
        }
    }

    /// If `STOPS_AT_PAUSE`, it leaves a pause that is due to the next blocking receive.
    #[inline]
    pub(super) fn drain<const STOPS_AT_PAUSE: bool>(
        &mut self,
        max: usize,
        mut handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> usize {
        let mut count = 0;
        while count < max {
            if !STOPS_AT_PAUSE {
                self.pace();
            }
            let Some(next) = self.next() else { break };
            count += match next {
                Next::Run => self.drain_run(max - count, &mut handle),
                Next::Converted | Next::Screened => self.drain_screened(&mut handle),
                Next::Failure => break,
            };
            if STOPS_AT_PAUSE && self.pacer.is_due() {
                break;
            }
        }
        count
    }

    #[inline]
    fn drain_run(&mut self, max: usize, handle: &mut impl FnMut(Entry<'_>) -> Verdict) -> usize {
        let Some(run) = &self.current else { return 0 };
        let (block, first) = (&*run.block, self.taken);
        let count = (run.count - first).min(u32::try_from(max).unwrap_or(u32::MAX));
        let timings = self.acker.counter().timings();
        let end = first + timings.through_next(run.first_ordinal + u64::from(first), count);
        let slots = run.first_slot.wrapping_add(first)..run.first_slot.wrapping_add(end);
        let mut appended = block.appended_bodies(slots.clone(), PREFETCH_ENTRIES);
        // The messages are counted after the loop, which therefore ends where that would grant permits.
        let until_refill = self.window.until_refill();
        let mut verdicts = Verdicts {
            acker: &self.acker,
            handle: &mut self.handle,
            window: &mut self.window,
            block,
            first_slot: run.first_slot,
            first_ordinal: run.first_ordinal,
            unsent: first,
            taken: first,
            uncounted: 0,
            handling: None,
            run_taken: &mut self.taken,
        };
        for slot in slots {
            let (body, messages) = match appended.next() {
                Some(found) => found,
                None if block.encoding(slot) == Encoding::Native
                    || Stored::at(block, slot).is_native() =>
                {
                    (block.body(slot), block.messages(slot))
                }
                None => break,
            };
            let meta = Meta::InBlock(block, slot);
            let entry = Entry::new(body, meta, messages, run.redeliveries, run.still.as_deref());
            verdicts.call(entry, handle);
            if verdicts.uncounted >= until_refill
                || verdicts.handle.is_reset_pending()
                || verdicts.handle.notices().needs_attention()
            {
                break;
            }
        }
        drop(verdicts);
        self.drop_finished_run();
        (self.taken - first) as usize
    }

    #[inline]
    fn drain_screened(&mut self, handle: &mut impl FnMut(Entry<'_>) -> Verdict) -> usize {
        /// Applies the verdict even if `handle` panics.
        struct Settle(Option<Delivery>, Verdict);
        impl Drop for Settle {
            fn drop(&mut self) {
                match (self.0.take(), self.1) {
                    (Some(delivery), Verdict::Ack) => delivery.ack(),
                    (Some(delivery), Verdict::Nack) => delivery.nack(),
                    (Some(delivery), Verdict::Reject) => delivery.reject(),
                    (None, _) => {}
                }
            }
        }
        let mut settle = Settle(self.take_screened(), Verdict::Nack);
        let Some(delivery) = &settle.0 else { return 0 };
        settle.1 = handle(delivery.entry());
        1
    }
}

/// Applies the verdicts on consecutive entries. Finishes on drop, so a panic loses none.
struct Verdicts<'a> {
    acker: &'a Lender<Acker, EntryBuf>,
    handle: &'a mut ConsumerHandle<Shards>,
    window: &'a mut Window,
    block: &'a EntryBuf,
    first_slot: u32,
    first_ordinal: u64,
    /// The entries from this index up to `taken` are acked, which the shard has yet to be told.
    unsent: u32,
    taken: u32,
    /// The messages of the handled entries, which have yet to be counted as received.
    uncounted: u32,
    /// The messages of the entry being handled. It is nacked on drop.
    handling: Option<u32>,
    /// Where `taken` is stored on drop.
    run_taken: &'a mut u32,
}

impl Verdicts<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn call(&mut self, entry: Entry<'_>, handle: &mut impl FnMut(Entry<'_>) -> Verdict) {
        let messages = entry.message_count();
        self.handling = Some(messages);
        let verdict = handle(entry);
        self.handling = None;
        self.settle(verdict, messages);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn settle(&mut self, verdict: Verdict, messages: u32) {
        self.uncounted = self.uncounted.wrapping_add(messages);
        if verdict != Verdict::Ack {
            self.flush();
            let received = self.handle.granter().received_total() as u32;
            let delivery = DeliveryId {
                ordinal: self.first_ordinal + u64::from(self.taken),
                number: received.wrapping_add(self.uncounted),
            };
            give_back(self.acker, delivery, verdict);
            self.unsent += 1;
        }
        self.taken = self.taken.wrapping_add(1);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn flush(&mut self) {
        let first = std::mem::replace(&mut self.unsent, self.taken);
        if first < self.taken {
            let (ordinal, slot) = (
                self.first_ordinal + u64::from(first),
                self.first_slot + first,
            );
            let position = |index| self.block.position(slot + index);
            (self.acker).ack_received(ordinal, self.taken - first, position);
        }
    }
}

impl Drop for Verdicts<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if let Some(messages) = self.handling.take() {
            self.settle(Verdict::Nack, messages);
        }
        *self.run_taken = self.taken;
        count_received(self.handle, self.window, self.uncounted);
        self.flush();
    }
}

#[cold]
fn give_back(acker: &Lender<Acker, EntryBuf>, delivery: DeliveryId, verdict: Verdict) {
    match verdict {
        Verdict::Reject => acker.apply(delivery, DeliveryOp::Reject),
        // It has no open batch, for which the key would matter.
        _ => acker.retry((delivery, 0), DeliveryOp::Nack, acker.loans() == 0),
    }
}

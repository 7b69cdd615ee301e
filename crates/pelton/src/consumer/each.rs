//! Receiving entries by reference.

use std::sync::Arc;

use super::acks::Acker;
use super::{Consumer, Entry};
use crate::error::RecvError;
use crate::port::{AckCoalescer, Data};
use crate::{Position, Verdict};

impl Consumer {
    /// Passes up to `max` entries to `handle`, applies each [`Verdict`], and returns their number.
    ///
    /// Blocks only for the first entry. Returns 0 only if `max` is 0.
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
        handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> Result<usize, RecvError> {
        if max == 0 {
            return Ok(0);
        }
        self.wait_for_entry(None)?;
        Ok(self.drain(max, handle))
    }

    /// Like [`Consumer::for_each`], but returns 0 instead of blocking.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`]. `handle` is not called on error.
    pub fn try_for_each(
        &mut self,
        max: usize,
        handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> Result<usize, RecvError> {
        if !self.has_entry() {
            // Check for the end first, so that entries pushed before it are not missed.
            let end = self.end();
            if !self.has_entry() {
                return end.map_or(Ok(0), Err);
            }
        }
        Ok(self.drain(max, handle))
    }

    fn drain(&mut self, max: usize, mut handle: impl FnMut(Entry<'_>) -> Verdict) -> usize {
        let mut verdicts = Verdicts {
            acker: Arc::clone(&self.acker),
            current: None,
            acks: AckCoalescer::default(),
        };
        let (mut count, mut resets) = (0, self.handle.resets());
        while count < max && self.next_slot().is_some() {
            if self.handle.resets() != resets {
                verdicts.flush();
                (verdicts.acker, resets) = (Arc::clone(&self.acker), self.handle.resets());
            }
            let Some(run) = &self.current else { break };
            let (block, slot) = (&run.block, run.first_slot);
            let (meta, unacked) = (block.meta(slot), run.still.as_deref());
            let entry = Entry::new(
                block.properties(slot),
                block.body(slot),
                meta,
                run.redeliveries,
                unacked,
            );
            let messages = entry.message_count();
            self.interrupted = Some(messages);
            verdicts.current = Some(entry.position());
            let verdict = handle(entry);
            self.interrupted = None;
            verdicts.settle(verdict);
            self.advance(messages);
            count += 1;
        }
        count
    }
}

/// Sends the verdicts of [`Consumer::for_each`]. Flushes on drop, so a panic loses none.
struct Verdicts {
    acker: Arc<Acker>,
    /// The entry being handled. Nacked on drop.
    current: Option<Position>,
    acks: AckCoalescer,
}

impl Verdicts {
    fn settle(&mut self, verdict: Verdict) {
        let Some(position) = self.current.take() else {
            return;
        };
        let consumer = self.acker.id();
        match verdict {
            Verdict::Ack => {}
            Verdict::Nack => {
                self.flush();
                return self.acker.push(Data::Nack { consumer, position });
            }
            Verdict::Reject => {
                self.flush();
                return self.acker.push(Data::Reject { consumer, position });
            }
        }
        if let Some(acks) = self.acks.push(consumer, position) {
            self.acker.push_ack(acks);
        }
    }

    fn flush(&mut self) {
        if let Some(acks) = self.acks.flush(self.acker.id()) {
            self.acker.push_ack(acks);
        }
    }
}

impl Drop for Verdicts {
    fn drop(&mut self) {
        self.settle(Verdict::Nack);
        self.flush();
    }
}

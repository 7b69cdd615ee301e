//! Receiving in place: entries are shown to a closure, one after the other.

use std::sync::Arc;

use super::acks::Acker;
use super::{Consumer, Entry};
use crate::error::RecvError;
use crate::port::{AckCoalescer, Data};
use crate::{Position, Verdict};

impl Consumer {
    /// Blocks until an entry arrives, then shows it and what else is there to `handle`, `max` at most,
    /// and acks or nacks each as `handle` says; says how many (1 or more, but 0 if `max` is 0).
    ///
    /// The cheapest way to receive: no counter is shared per entry, and acks of entries in
    /// a row go out as one. If `handle` panics, the entry it was shown is nacked and those before it are acked.
    ///
    /// # Errors
    /// As [`Consumer::recv`]; then `handle` was not called.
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

    /// As [`Consumer::for_each`], but never blocks: 0 while there is no entry.
    ///
    /// # Errors
    /// As [`Consumer::try_recv`]; then `handle` was not called.
    pub fn try_for_each(
        &mut self,
        max: usize,
        handle: impl FnMut(Entry<'_>) -> Verdict,
    ) -> Result<usize, RecvError> {
        if !self.has_entry() {
            // The end is looked at first: what was pushed before it is seen after it.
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

/// Acks and nacks of [`Consumer::for_each`]: acks of consecutive entries travel as one item, and
/// whatever is left goes when it ends, panic included.
struct Verdicts {
    acker: Arc<Acker>,
    /// The entry that is being handled: nacked if nothing else is said of it.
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

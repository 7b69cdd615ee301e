//! Open-loop sends of whatever is due in one call. One call per message would cost more than in the
//! closed loop, and the generator would fall behind at half of the capacity measured there.

use std::{collections::VecDeque, pin::Pin, task::Context};

use pelton::{Clock, Message, Producer, Receipt};
use pelton_metrics::Histogram;

use crate::error::LoadError;
use crate::verify::Verifier;
use crate::workload::payload::FILL;
use crate::workload::payload::Header;
use crate::workload::schedule::Schedule;

/// The bursts of the verifier's first producer. Each message keeps its own intended time.
#[derive(Debug, Default)]
pub(crate) struct ScheduledBursts {
    /// Room for the payloads of one burst.
    buffer: Vec<u8>,
    size: usize,
    /// Intended times of the messages without a receipt, oldest first.
    intended_ns: VecDeque<u64>,
    /// The length and the last receipt of each of their bursts.
    receipts: VecDeque<(usize, Receipt)>,
}

impl ScheduledBursts {
    /// Prepares bursts of up to `messages` messages of `size` bytes.
    pub(crate) fn new(messages: usize, size: usize) -> ScheduledBursts {
        ScheduledBursts {
            buffer: vec![FILL; messages * size],
            size,
            ..ScheduledBursts::default()
        }
    }

    /// Sends one burst of what is due at `now_ns`, as far as the queue has room. Returns the
    /// intended times of the messages sent.
    pub(crate) fn send(
        &mut self,
        producer: &mut Producer,
        verifier: &mut Verifier,
        schedule: &mut Schedule,
        now_ns: u64,
    ) -> Result<impl ExactSizeIterator<Item = &u64>, LoadError> {
        let before = self.intended_ns.len();
        let payloads = self.buffer.chunks_exact_mut(self.size);
        let numbered = payloads.zip(verifier.next_sequence(0)..);
        // The producer takes a message only if it has room for it.
        let mut messages = numbered.map_while(|(payload, sequence)| {
            let intended_ns = schedule.due_ns(now_ns)?;
            schedule.advance();
            self.intended_ns.push_back(intended_ns);
            let header = Header {
                producer: 0,
                key: 0,
                sequence,
                intended_ns,
            };
            header.write(payload);
            Some(Message::new(payload).intended_ns(intended_ns))
        });
        let sent = producer.try_send_each(&mut messages);
        if let (sent, Some(last)) = sent.map_err(LoadError::engine)? {
            verifier.published_each(0, sent as u64);
            self.receipts.push_back((sent, last));
        }
        Ok(self.intended_ns.range(before..))
    }

    /// Records the latency of every message in the completed bursts and returns their number.
    /// Receipts complete in order, so a burst's last one bounds the others.
    pub(crate) fn settle(
        &mut self,
        clock: &Clock,
        latency: &mut Histogram,
    ) -> Result<usize, LoadError> {
        let mut settled = 0;
        while let Some((messages, receipt)) = self.receipts.front()
            && let Some(result) = receipt.try_get()
        {
            result.map_err(LoadError::engine)?;
            settled += messages;
            self.receipts.pop_front();
        }
        if settled > 0 {
            let now_ns = clock.now_ns();
            for intended_ns in self.intended_ns.drain(..settled) {
                latency.record(now_ns.saturating_sub(intended_ns));
            }
        }
        Ok(settled)
    }

    pub(crate) fn has_pending_receipts(&self) -> bool {
        !self.receipts.is_empty()
    }

    /// Returns whether a receipt is available. Otherwise registers the waker.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let first = self.receipts.front_mut();
        first.is_some_and(|(_, receipt)| Pin::new(receipt).poll(context).is_ready())
    }
}

//! A producer that generates payloads and samples receipt latency.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use pelton::{Clock, Message, Producer, Receipt, Topic, TrySendError};
use pelton_metrics::Histogram;

use crate::driver::tuning::queue;
use crate::error::LoadError;
use crate::verify::Verifier;
use crate::workload::payload::FILL;
use crate::workload::payload::{HEADER_BYTES, Header};

/// Sampling is skipped while this many receipts are pending.
const PENDING_RECEIPTS_MAX: usize = 4_096;

#[derive(Debug)]
pub(crate) struct Sender {
    producer: Producer,
    /// The producer's index in the verifier.
    index: usize,
    /// The payloads being sent.
    buffer: Vec<u8>,
    size: usize,
    batch: usize,
    receipts: VecDeque<(u64, Receipt)>,
    /// One receipt is timed per this many entries.
    sample: u64,
    /// Entries sent since the last sample.
    unsampled: u64,
}

impl Sender {
    /// Opens producer `index` for entries of `batch` messages of `size` bytes.
    pub(crate) fn open(
        topic: &Topic,
        index: usize,
        (size, batch): (usize, usize),
        sample: u64,
    ) -> Result<Sender, LoadError> {
        let builder = topic.producer().name("load").queue(queue(size * batch));
        Ok(Sender {
            producer: builder.open().map_err(LoadError::engine)?,
            index,
            buffer: Vec::new(),
            size,
            batch,
            receipts: VecDeque::with_capacity(PENDING_RECEIPTS_MAX),
            sample,
            unsampled: 0,
        })
    }

    /// Returns whether entries are unbatched, as [`Sender::send_burst`] requires.
    pub(crate) fn is_single(&self) -> bool {
        self.batch == 1
    }

    pub(crate) fn producer(&mut self) -> &mut Producer {
        &mut self.producer
    }

    pub(crate) fn has_pending_receipts(&self) -> bool {
        !self.receipts.is_empty()
    }

    /// Discards the pending receipts.
    pub(crate) fn forget_receipts(&mut self) {
        self.receipts.clear();
    }

    /// Sends up to `entries` single-message entries in one call. Returns the number accepted.
    pub(crate) fn send_burst(
        &mut self,
        verifier: &mut Verifier,
        entries: usize,
        intended_ns: u64,
    ) -> Result<usize, LoadError> {
        self.fill(verifier, entries, intended_ns);
        let payloads = self.buffer.chunks_exact(self.size);
        let mut messages = payloads.map(|payload| Message::new(payload).intended_ns(intended_ns));
        let (sent, last) = self
            .producer
            .try_send_each(&mut messages)
            .map_err(LoadError::engine)?;
        if let Some(receipt) = last {
            verifier.published_each(self.index, sent as u64);
            self.sample_receipt(intended_ns, receipt, sent as u64);
        }
        Ok(sent)
    }

    /// Sends one entry. Returns false if the queue is full.
    #[inline]
    pub(crate) fn try_send(
        &mut self,
        verifier: &mut Verifier,
        intended_ns: u64,
    ) -> Result<bool, LoadError> {
        if self.batch > 1 && self.is_full() {
            return Ok(false);
        }
        self.fill(verifier, self.batch, intended_ns);
        let receipt = if self.batch == 1 {
            let message = Message::new(&self.buffer).intended_ns(intended_ns);
            match self.producer.try_send_message(message) {
                Ok(receipt) => receipt,
                Err(TrySendError::Full(_)) => return Ok(false),
                Err(error) => return Err(LoadError::engine(error)),
            }
        } else {
            let payloads = self.buffer.chunks_exact(self.size);
            let messages = payloads.map(|payload| Message::new(payload).intended_ns(intended_ns));
            self.producer
                .send_batch(messages)
                .map_err(LoadError::engine)?
        };
        verifier.published(self.index, self.batch as u64);
        self.sample_receipt(intended_ns, receipt, 1);
        Ok(true)
    }

    /// Sends `content` as a keyed message. Returns false if the queue is full.
    pub(crate) fn try_send_content(
        &mut self,
        verifier: &mut Verifier,
        (key, key_name): (u32, Option<&[u8]>),
        content: &[u8],
        intended_ns: u64,
    ) -> Result<bool, LoadError> {
        let header = Header {
            key,
            ..self.header(verifier, intended_ns)
        };
        self.buffer.resize(HEADER_BYTES, 0);
        header.write(&mut self.buffer);
        self.buffer.extend_from_slice(content);
        let mut message = Message::new(&self.buffer).intended_ns(intended_ns);
        message.key = key_name;
        match self.producer.try_send_message(message) {
            Ok(receipt) => self.sample_receipt(intended_ns, receipt, 1),
            Err(TrySendError::Full(_)) => return Ok(false),
            Err(error) => return Err(LoadError::engine(error)),
        }
        verifier.published(self.index, 1);
        Ok(true)
    }

    /// Sends one entry and waits for its receipt.
    pub(crate) fn send_and_wait(
        &mut self,
        verifier: &mut Verifier,
        intended_ns: u64,
    ) -> Result<(), LoadError> {
        self.fill(verifier, 1, intended_ns);
        let message = Message::new(&self.buffer).intended_ns(intended_ns);
        let receipt = self
            .producer
            .send_message(message)
            .map_err(LoadError::engine)?;
        verifier.published(self.index, 1);
        receipt.wait().map(drop).map_err(LoadError::engine)
    }

    /// Records the latency of completed receipts and returns their number.
    pub(crate) fn settle(
        &mut self,
        clock: &Clock,
        publish_receipt: &mut Histogram,
    ) -> Result<usize, LoadError> {
        let mut settled = 0;
        let mut now_ns = None;
        while let Some((intended_ns, receipt)) = self.receipts.front() {
            let Some(result) = receipt.try_get() else {
                break;
            };
            result.map_err(LoadError::engine)?;
            let now_ns = *now_ns.get_or_insert_with(|| clock.now_ns());
            publish_receipt.record(now_ns.saturating_sub(*intended_ns));
            self.receipts.pop_front();
            settled += 1;
        }
        Ok(settled)
    }

    /// Blocks until every entry sent has its receipt.
    pub(crate) fn flush(&mut self) -> Result<(), LoadError> {
        self.producer.flush().map_err(LoadError::engine)
    }

    /// Returns whether a receipt or, if requested, queue capacity is available. Otherwise registers
    /// the waker.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, needs_capacity: bool) -> bool {
        if needs_capacity && self.producer.poll_ready(context).is_ready() {
            return true;
        }
        let first = self.receipts.front_mut();
        first.is_some_and(|(_, receipt)| Pin::new(receipt).poll(context).is_ready())
    }

    fn is_full(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        matches!(self.producer.poll_ready(&mut context), Poll::Pending)
    }

    fn header(&self, verifier: &Verifier, intended_ns: u64) -> Header {
        let producer = u32::try_from(self.index).expect("few producers");
        Header {
            producer,
            key: producer,
            sequence: verifier.next_sequence(self.index),
            intended_ns,
        }
    }

    /// Writes the next `messages` payloads to the buffer.
    #[inline]
    fn fill(&mut self, verifier: &Verifier, messages: usize, intended_ns: u64) {
        let mut header = self.header(verifier, intended_ns);
        self.buffer.resize(self.size * messages, FILL);
        for payload in self.buffer.chunks_exact_mut(self.size) {
            header.write(payload);
            header.sequence += 1;
        }
    }

    /// Counts `entries` sends and keeps the last one's receipt if a sample is due.
    fn sample_receipt(&mut self, intended_ns: u64, receipt: Receipt, entries: u64) {
        self.unsampled += entries;
        if self.unsampled >= self.sample && self.receipts.len() < PENDING_RECEIPTS_MAX {
            self.unsampled = 0;
            self.receipts.push_back((intended_ns, receipt));
        }
    }
}

//! A producer for the scenarios whose messages go to handlers, and which therefore need no driver.

use std::task::{Context, Waker};

use pelton::error::TrySendError;
use pelton::{Message, Producer, Topic};

use crate::driver::tuning::queue;
use crate::error::LoadError;
use crate::verify::Verifier;
use crate::workload::payload::{FILL, Header};

#[derive(Debug)]
pub(super) struct Sender {
    producer: Producer,
    /// The producer's index in the verifier.
    index: usize,
    message_bytes: usize,
    /// The payloads being sent.
    buffer: Vec<u8>,
}

impl Sender {
    pub(super) fn open(
        topic: &Topic,
        index: usize,
        message_bytes: usize,
    ) -> Result<Sender, LoadError> {
        let builder = topic.producer().name("load").queue(queue(message_bytes));
        Ok(Sender {
            producer: builder.open().map_err(LoadError::engine)?,
            index,
            message_bytes,
            buffer: Vec::new(),
        })
    }

    /// Sends up to `messages` messages in one call. Returns the number accepted.
    pub(super) fn send_burst(
        &mut self,
        verifier: &mut Verifier,
        messages: usize,
        intended_ns: u64,
    ) -> Result<usize, LoadError> {
        self.fill(verifier, messages, intended_ns);
        let payloads = self.buffer.chunks_exact(self.message_bytes);
        let mut messages = payloads.map(|payload| Message::new(payload).intended_ns(intended_ns));
        let (sent, _) = self
            .producer
            .try_send_each(&mut messages)
            .map_err(LoadError::engine)?;
        verifier.published_each(self.index, sent as u64);
        Ok(sent)
    }

    /// Sends one message. Returns false if the queue is full.
    pub(super) fn try_send(
        &mut self,
        verifier: &mut Verifier,
        intended_ns: u64,
    ) -> Result<bool, LoadError> {
        self.fill(verifier, 1, intended_ns);
        let message = Message::new(&self.buffer).intended_ns(intended_ns);
        match self.producer.try_send(message) {
            Ok(_) => verifier.published(self.index, 1),
            Err(TrySendError::Full(_)) => return Ok(false),
            Err(error) => return Err(LoadError::engine(error)),
        }
        Ok(true)
    }

    /// Blocks until every message sent has its receipt.
    pub(super) fn flush(&mut self) -> Result<(), LoadError> {
        self.producer.flush().map_err(LoadError::engine)
    }

    pub(super) fn is_full(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        self.producer.poll_ready(&mut context).is_pending()
    }

    /// Writes the next `messages` payloads to the buffer.
    #[inline]
    fn fill(&mut self, verifier: &Verifier, messages: usize, intended_ns: u64) {
        let producer = u32::try_from(self.index).expect("few producers");
        let mut header = Header {
            producer,
            key: producer,
            sequence: verifier.next_sequence(self.index),
            intended_ns,
        };
        self.buffer.resize(self.message_bytes * messages, FILL);
        for payload in self.buffer.chunks_exact_mut(self.message_bytes) {
            header.write(payload);
            header.sequence += 1;
        }
    }
}

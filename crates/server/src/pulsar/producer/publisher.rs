//! Pushes SENDs into a producer's ring, and turns their outcomes into receipts.

use std::collections::VecDeque;
use std::task::Waker;

use pelton_shard::broker::{Refusal, StopOn};
use pelton_shard::memory::Borrower;
use pelton_shard::{ProducerHandle, ProducerState, ReceiptState};
use pelton_wire::commands::{SendError, SendReceipt};

use super::prepare::{Body, CHECKSUM_BYTES, InFlight, Prepared};
use super::send_error::{ClientKind, InvalidSend, describe};
use crate::pulsar::topic::Topic;
use crate::pulsar::transport::Outbox;
use crate::registry::ProducerKey;

/// A producer's ring, and the SENDs in it.
///
/// Every SEND takes one ring entry, even an invalid one, so responses are in send order. If an error
/// overtook earlier receipts, the client would resend messages that are stored.
pub(super) struct Publisher {
    handle: ProducerHandle,
    in_flight: VecDeque<InFlight>,
    /// Set by a refusal. Later SENDs get no response: the client resends them after the close.
    is_stopped: bool,
    /// Whether a SEND of the C++ client was refused for lack of disk space.
    lacked_space: bool,
    client: ClientKind,
}

impl Publisher {
    pub(super) fn new(handle: ProducerHandle, client: ClientKind) -> Publisher {
        Publisher {
            handle,
            in_flight: VecDeque::new(),
            is_stopped: false,
            lacked_space: false,
            client,
        }
    }

    pub(super) fn handle(&self) -> &ProducerHandle {
        &self.handle
    }

    pub(super) fn client(&self) -> ClientKind {
        self.client
    }

    pub(super) fn poll_room(&mut self, waker: &Waker) -> bool {
        self.handle.poll_room(waker)
    }

    /// Returns whether the memory budget has room for `bytes` of content. The ring must have room.
    pub(super) fn poll_memory(&mut self, bytes: usize, waker: &Waker) -> bool {
        self.handle.reserve(bytes + CHECKSUM_BYTES, Some(waker))
    }

    pub(super) fn borrower(&mut self) -> &mut Borrower {
        self.handle.borrower()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns `true` if a refusal has stopped the producer, another has fenced it or its topic is
    /// terminated. A client fails its sends only once it is refused a new producer.
    pub(super) fn must_close(&self) -> bool {
        self.is_stopped
            || matches!(
                self.handle.signal().state(),
                ProducerState::Fenced | ProducerState::Terminated
            )
    }

    /// Publishes a SEND that the budget has admitted. The ring must have room.
    pub(super) fn publish(&mut self, send: &Prepared, body: &Body<'_>, now_ns: u64) {
        self.handle.reserve_admitted(body.len());
        self.handle.push(now_ns, |slot| {
            body.append_to(slot.body.empty_buffer());
            slot.messages = send.messages;
            slot.key_hash = send.key_hash;
            slot.set_extras(send.extras);
        });
        self.handle.notify();
        self.in_flight.push_back(send.in_flight);
    }

    /// Writes the receipts that are ready. Returns the number of SENDs completed, and their bytes.
    pub(super) fn poll_receipts(
        &mut self,
        key: ProducerKey,
        topic: &Topic,
        waker: &Waker,
        out: &mut Outbox,
    ) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        self.handle.signal().wait_for_progress(waker);
        while let Some(&send) = self.in_flight.front()
            && let Some(state) = self.handle.pages().pop()
        {
            match state {
                ReceiptState::Stored(position) => out.push(SendReceipt {
                    producer_id: key.0,
                    sequence_id: send.sequence_id,
                    message_id: Some(topic.message_id(position)),
                    highest_sequence_id: Some(send.highest_sequence_id),
                }),
                state => self.report_failure(key, send, state, out),
            }
            self.in_flight.pop_front();
            count += 1;
            bytes += send.bytes;
        }
        (count, bytes)
    }

    /// Responds to a SEND that was not stored, and records whether the core has stopped the producer.
    #[cold]
    fn report_failure(
        &mut self,
        key: ProducerKey,
        send: InFlight,
        state: ReceiptState,
        out: &mut Outbox,
    ) {
        let Some(failure) = describe(state).filter(|_| !self.is_stopped) else {
            return;
        };
        let resends = self.client.stop_on() == StopOn::Refusal;
        self.is_stopped = match state {
            ReceiptState::Refused(Refusal::BacklogQuota) => true,
            ReceiptState::Refused(Refusal::Closed) => resends,
            _ => false,
        };
        if self.is_stopped {
            return;
        }
        let (code, message) = send.invalid.map_or(failure, InvalidSend::describe);
        out.push(SendError {
            producer_id: key.0,
            // The Java client ignores the error of a batch under any other number, and then resends it.
            sequence_id: send.highest_sequence_id.max(send.sequence_id),
            error: self.client.error_code(code, send.is_chunk),
            message,
        });
        // Other refusals stop it only with deduplication. The next entry's outcome shows that.
        let is_full = matches!(
            state,
            ReceiptState::Refused(Refusal::DiskFull | Refusal::NoSegment)
        );
        self.is_stopped = resends && is_full;
        self.lacked_space |= is_full && self.client == ClientKind::Cpp;
    }

    pub(super) fn take_lacked_space(&mut self) -> bool {
        std::mem::take(&mut self.lacked_space)
    }
}

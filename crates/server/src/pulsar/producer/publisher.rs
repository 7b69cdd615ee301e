//! Turns SENDs into ring entries, and their outcomes into receipts.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::task::Waker;

use pelton_shard::broker::keys::{key_hash, unkeyed_hash};
use pelton_shard::broker::{Chunk, Numbered, RecentChunks, Refusal, StopOn};
use pelton_shard::memory::Borrower;
use pelton_shard::{ProducerHandle, ProducerState, Publish, PublishExtras, ReceiptState};
use pelton_wire::commands::{Send, SendError, SendReceipt};
use pelton_wire::{Entry, MessageMetadata, ProtocolError, checksum_of};

use super::chunk_names::ChunkNames;
use super::send_error::{ClientKind, InvalidSend, describe};
use crate::pulsar::topic::Topic;
use crate::pulsar::transport::Outbox;
use crate::registry::ProducerKey;

/// The size of the checksum that is added to content without one.
const CHECKSUM_BYTES: usize = 6;

/// A SEND's entry, or the reason it cannot be stored.
pub(super) type Parsed<'a> = Result<Entry<'a>, InvalidSend>;

/// Parses the content of a SEND. The outer error is a framing error, which closes the connection.
pub(super) fn parse<'a>(send: &Send<'_>, content: &'a [u8]) -> Result<Parsed<'a>, ProtocolError> {
    match Entry::decode(content) {
        Ok(Entry { ref metadata, .. }) if is_transactional(send, metadata) => {
            Ok(Err(InvalidSend::Transaction))
        }
        Ok(Entry { ref metadata, .. }) if is_from_replicator(send, metadata) => {
            Ok(Err(InvalidSend::Replication))
        }
        Err(ProtocolError::Checksum { .. }) => Ok(Err(InvalidSend::Checksum)),
        Err(
            ProtocolError::Protobuf(_) | ProtocolError::Missing(_) | ProtocolError::MessageCount(_),
        ) => Ok(Err(InvalidSend::Metadata)),
        entry => entry.map(Ok),
    }
}

/// Some encoders write the default, 0, for fields that are not set.
#[inline]
fn is_transactional(send: &Send<'_>, metadata: &MessageMetadata<'_>) -> bool {
    let bits = send.txnid_least_bits.unwrap_or(0)
        | metadata.txnid_most_bits.unwrap_or(0)
        | metadata.txnid_least_bits.unwrap_or(0);
    send.txnid_most_bits.is_some() || bits != 0
}

/// Consumers would take a marker for a message, and an entry cannot be stored under a given id.
#[inline]
fn is_from_replicator(send: &Send<'_>, metadata: &MessageMetadata<'_>) -> bool {
    send.marker() || metadata.marker_type.unwrap_or(0) != 0 || send.message_id.is_some()
}

/// A producer's ring, and the SENDs in it.
///
/// Every SEND takes one ring entry, even an invalid one, so responses are in send order. If an error
/// overtook earlier receipts, the client would resend messages that are stored.
pub(super) struct Publisher {
    handle: ProducerHandle,
    in_flight: VecDeque<InFlight>,
    /// Set by a refusal. Later SENDs get no response: the client resends them after the close.
    is_stopped: bool,
    client: ClientKind,
    chunk_names: ChunkNames,
}

#[derive(Clone, Copy)]
struct InFlight {
    sequence_id: u64,
    highest_sequence_id: u64,
    bytes: usize,
    is_chunk: bool,
    invalid: Option<InvalidSend>,
}

impl Publisher {
    pub(super) fn new(
        handle: ProducerHandle,
        client: ClientKind,
        chunks: RecentChunks,
    ) -> Publisher {
        Publisher {
            handle,
            in_flight: VecDeque::new(),
            is_stopped: false,
            client,
            chunk_names: ChunkNames::new(chunks),
        }
    }

    pub(super) fn handle(&self) -> &ProducerHandle {
        &self.handle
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

    /// Publishes a SEND with `bytes` of content that the budget has admitted. The ring must have room.
    pub(super) fn publish(
        &mut self,
        send: &Send<'_>,
        entry: &Parsed<'_>,
        bytes: usize,
        now_ns: u64,
    ) {
        self.handle.reserve_admitted(bytes + CHECKSUM_BYTES);
        let (highest_sequence_id, is_chunk, invalid) = match entry {
            Ok(entry) => (
                self.push_entry(send, entry, now_ns),
                entry.metadata.uuid.is_some(),
                None,
            ),
            Err(invalid) => {
                self.push_placeholder(send, now_ns);
                (send.sequence_id, send.is_chunk(), Some(*invalid))
            }
        };
        self.in_flight.push_back(InFlight {
            sequence_id: send.sequence_id,
            highest_sequence_id,
            bytes,
            is_chunk,
            invalid,
        });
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

    /// Pushes an entry, and returns its last sequence id.
    fn push_entry(&mut self, send: &Send<'_>, entry: &Entry<'_>, now_ns: u64) -> u64 {
        let (stored, metadata) = (entry.stored, &entry.metadata);
        let has_key = metadata.ordering_key.is_some() || metadata.partition_key.is_some();
        let hash = match has_key {
            true => key_hash(&metadata.routing_key()),
            false => unkeyed_hash(metadata.producer_name, metadata.sequence_id),
        };
        let last = metadata.last_sequence_id().max(send.highest_sequence_id());
        let chunk = metadata
            .chunk()
            .and_then(|it| self.chunk_names.resolve(entry, it));
        let extras = PublishExtras {
            deliver_at_ms: metadata.deliver_at_time.unwrap_or(0).max(0).cast_unsigned(),
            chunk: chunk.as_ref().map(|&(chunk, _)| chunk),
            numbered: Some(Numbered::new(send.sequence_id, last.max(send.sequence_id))),
            deadline_ms: deadline_ms(metadata).unwrap_or(0),
        };
        self.push(extras, now_ns, |slot| {
            let body = slot.body.empty_buffer();
            if let Some((_, Some(renamed))) = chunk {
                *body = renamed;
            } else {
                if entry.checksum.is_none() {
                    body.extend_from_slice(&checksum_of(stored));
                }
                body.extend_from_slice(stored);
            }
            slot.messages = metadata.message_count();
            slot.key_hash = u32::from(hash);
        });
        last
    }

    /// Pushes an empty entry in place of an invalid SEND. The core refuses it, and decides by the
    /// topic's policy whether later entries may be stored.
    #[cold]
    fn push_placeholder(&mut self, send: &Send<'_>, now_ns: u64) {
        let last = send.highest_sequence_id().max(send.sequence_id);
        let extras = PublishExtras {
            numbered: Some(Numbered::new(send.sequence_id, last)),
            chunk: send.is_chunk().then_some(Chunk {
                message: 0,
                id: 0,
                count: NonZeroU32::MIN,
            }),
            ..PublishExtras::default()
        };
        self.push(extras, now_ns, |slot| {
            slot.body.resize(0);
            slot.messages = 0;
        });
    }

    #[inline]
    fn push(&mut self, extras: PublishExtras, now_ns: u64, fill: impl FnOnce(&mut Publish)) {
        self.handle.push(now_ns, |slot| {
            fill(slot);
            slot.set_extras(extras);
        });
        self.handle.notify();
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
            sequence_id: send.sequence_id,
            error: self.client.error_code(code, send.is_chunk),
            message,
        });
        // Other refusals stop it only with deduplication. The next entry's outcome shows that.
        let is_full = matches!(
            state,
            ReceiptState::Refused(Refusal::DiskFull | Refusal::NoSegment)
        );
        self.is_stopped = resends && is_full;
    }
}

/// Returns the deadline in a message's properties. A batch has none.
fn deadline_ms(metadata: &MessageMetadata<'_>) -> Option<u64> {
    let mut properties = metadata.properties.into_iter();
    let found = properties.find(|it| it.key == b"PELTON_DEADLINE_MS" && !metadata.is_batch())?;
    str::from_utf8(found.value).ok()?.parse().ok()
}

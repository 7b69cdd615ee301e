//! A producer of a connection: its end of the ring, and the receipts it is owed, in order.

mod chunk_names;
mod send_error;

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::task::Waker;

use pelton_shard::broker::keys::{key_hash, unkeyed_hash};
use pelton_shard::broker::{Chunk, Numbered, OpenedProducer, ProducerId, Refusal, StopOn};
use pelton_shard::rings::SlotSender;
use pelton_shard::{
    ProducerSignal, ProducerState, Publish, PublishExtras, RECEIPTS_PER_PAGE, ReceiptPage,
    ReceiptState,
};
use pelton_wire::commands::{Command, Send, SendError, SendReceipt};
use pelton_wire::{
    Entry, MessageId, MessageMetadata, ProtocolError, ServerError, Split, checksum_of,
    encode_before, split,
};

use super::leave::Closing;
use super::outbox::Outbox;
use super::produce::ProducerEnds;
use crate::pulsar::topic::Topic;
use crate::registry::Claim;

use chunk_names::ChunkNames;
pub(crate) use send_error::ClientKind;

/// Entries that may wait for the shard.
pub(crate) const RING_ENTRIES: usize = 256;

/// An open producer.
#[derive(Debug)]
pub(crate) struct Producer {
    pub(crate) topic: Topic,
    pub(crate) name: String,
    pub(crate) claim: Claim,
    /// Not if it has the topic for itself: another one could take that before it is back.
    pub(crate) can_leave: bool,
    pub(crate) id: ProducerId,
    ring: SlotSender<Publish>,
    signal: Arc<ProducerSignal>,
    /// The first one has the oldest answer that is missing.
    pages: VecDeque<Arc<ReceiptPage>>,
    spare: Option<Arc<ReceiptPage>>,
    /// Number of the next entry, and of the oldest that is not answered.
    next: u64,
    answered: u64,
    owed: VecDeque<Owed>,
    /// Frames that came when there was no room, and how many bytes of them are published.
    aside: Vec<u8>,
    aside_taken: usize,
    /// As its client was told; it may ask again.
    pub(crate) answered_open: Answered,
    /// It ends when nothing is owed to it.
    pub(crate) closing: Option<Closing>,
    /// A refusal has stopped it. Later SENDs get no answer: the client resends them after the close.
    is_stopped: bool,
    client: ClientKind,
    chunk_names: ChunkNames,
}

/// What PRODUCER was answered with.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Answered {
    /// It may send; if not, it waits for its turn.
    pub(crate) ready: bool,
    pub(crate) schema_version: Option<u64>,
    pub(crate) topic_epoch: Option<u64>,
    pub(crate) last_sequence: Option<u64>,
}

/// What a receipt says, known since the SEND.
#[derive(Clone, Copy, Debug)]
struct Owed {
    sequence_id: u64,
    highest_sequence_id: u64,
    bytes: usize,
    is_chunk: bool,
    /// It was not published. Clients take an error that overtakes receipts for the loss of those, and send
    /// again what is stored.
    refused: Option<Unfit>,
}

/// Why a SEND is not published.
pub(crate) type Unfit = &'static (ServerError, &'static str);

/// The entry of a SEND, or why it is refused (rule D2).
///
/// # Errors
/// Its lengths or marks are not of this protocol.
pub(crate) fn entry_of<'a>(
    send: &Send<'_>,
    content: &'a [u8],
) -> Result<Result<Entry<'a>, Unfit>, ProtocolError> {
    const TRANSACTION: Unfit = &(ServerError::NotAllowed, "Transactions are not enabled.");
    const CHECKSUM: Unfit = &(
        ServerError::Checksum,
        "the checksum does not fit what arrived",
    );
    const METADATA: Unfit = &(
        ServerError::NotAllowed,
        "its metadata cannot be read, or count no message",
    );
    match Entry::received(content) {
        Ok(_) if send.txnid_most_bits.is_some() => Ok(Err(TRANSACTION)),
        Err(ProtocolError::Checksum { .. }) => Ok(Err(CHECKSUM)),
        Err(
            ProtocolError::Protobuf(_) | ProtocolError::Missing(_) | ProtocolError::MessageCount(_),
        ) => Ok(Err(METADATA)),
        entry => entry.map(Ok),
    }
}

impl Producer {
    pub(crate) fn new(
        topic: Topic,
        (name, claim): (String, Claim),
        can_leave: bool,
        opened: OpenedProducer,
        ProducerEnds { ring, signal }: ProducerEnds,
        client: ClientKind,
        answered_open: Answered,
    ) -> Producer {
        Producer {
            topic,
            name,
            claim,
            can_leave,
            id: opened.id,
            chunk_names: ChunkNames::new(opened.recent_chunks),
            ring,
            signal,
            pages: VecDeque::new(),
            spare: None,
            next: 0,
            answered: 0,
            owed: VecDeque::new(),
            aside: Vec::new(),
            aside_taken: 0,
            answered_open,
            closing: None,
            is_stopped: false,
            client,
        }
    }

    /// Whether an entry has room. If not, `waker` is woken once it has.
    pub(crate) fn has_room(&mut self, waker: &Waker) -> bool {
        if self.ring.free() > 0 {
            return true;
        }
        self.signal.wait_for_space(waker);
        self.ring.free() > 0
    }

    /// Whether entries wait for room: those that come then wait behind them.
    pub(crate) fn has_aside(&self) -> bool {
        !self.aside.is_empty()
    }

    /// Keeps an entry, for which there is no room.
    pub(crate) fn set_aside(&mut self, send: Send<'_>, content: &[u8]) {
        encode_before(send, content.len(), &mut self.aside);
        self.aside.extend_from_slice(content);
    }

    /// Publishes what was set aside, as far as there is room; if not for all, `waker` is woken once
    /// there is more. How many entries.
    pub(crate) fn publish_aside(&mut self, waker: &Waker, arrived_ns: u64) -> usize {
        let mut aside = std::mem::take(&mut self.aside);
        let mut count = 0;
        while let Ok(Split::Whole { frame, bytes }) = split(&aside[self.aside_taken..], u32::MAX)
            && self.has_room(waker)
        {
            // It was of this protocol when it came.
            if let Command::Send(send) = frame.command
                && let Ok(entry) = entry_of(&send, frame.content)
            {
                self.take(&send, &entry, frame.content.len(), arrived_ns);
            }
            self.aside_taken += bytes;
            count += 1;
        }
        if self.aside_taken == aside.len() {
            (aside, self.aside_taken) = (Vec::new(), 0);
        } else if self.aside_taken > aside.len() / 2 {
            aside.drain(..std::mem::take(&mut self.aside_taken));
        }
        self.aside = aside;
        count
    }

    /// Takes a SEND with so many bytes of content, for which there is room: it is owed an answer.
    pub(crate) fn take(
        &mut self,
        send: &Send<'_>,
        entry: &Result<Entry<'_>, Unfit>,
        bytes: usize,
        arrived_ns: u64,
    ) {
        let (highest_sequence_id, is_chunk, refused) = match entry {
            Ok(entry) => (
                self.publish(send, entry, arrived_ns),
                entry.metadata.uuid.is_some(),
                None,
            ),
            Err(unfit) => {
                self.publish_placeholder(send, arrived_ns);
                (send.sequence_id, send.is_chunk(), Some(*unfit))
            }
        };
        self.owed.push_back(Owed {
            sequence_id: send.sequence_id,
            highest_sequence_id,
            bytes,
            is_chunk,
            refused,
        });
    }

    /// Publishes an entry; its last sequence.
    fn publish(&mut self, send: &Send<'_>, entry: &Entry<'_>, arrived_ns: u64) -> u64 {
        let Entry {
            stored, metadata, ..
        } = entry;
        let has_key = metadata.ordering_key.is_some() || metadata.partition_key.is_some();
        let hash = match has_key {
            true => key_hash(&metadata.routing_key()),
            false => unkeyed_hash(metadata.producer_name, metadata.sequence_id),
        };
        let last_sequence = metadata.last_sequence_id().max(send.highest_sequence_id());
        let numbered = Some(Numbered::new(
            send.sequence_id,
            last_sequence.max(send.sequence_id),
        ));
        let chunk = metadata
            .chunk()
            .and_then(|it| self.chunk_names.resolve(entry, it));
        let extras = PublishExtras {
            deliver_at_ms: metadata.deliver_at_time.unwrap_or(0).max(0).cast_unsigned(),
            chunk: chunk.as_ref().map(|&(chunk, _)| chunk),
            numbered,
            deadline_ms: deadline_ms_of(metadata).unwrap_or(0),
        };
        self.push(extras, arrived_ns, |slot| {
            if let Some((_, Some(renamed))) = chunk {
                slot.body = renamed;
            } else {
                if entry.checksum.is_none() {
                    slot.body.extend_from_slice(&checksum_of(stored));
                }
                slot.body.extend_from_slice(stored);
            }
            slot.messages = metadata.message_count();
            slot.key_hash = u32::from(hash);
        });
        last_sequence
    }

    /// Publishes an empty entry in place of a malformed SEND. The core refuses it, and decides by the
    /// topic's policy whether later entries may be stored.
    #[cold]
    fn publish_placeholder(&mut self, send: &Send<'_>, arrived_ns: u64) {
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
        self.push(extras, arrived_ns, |slot| slot.messages = 0);
    }

    /// Pushes an entry into the ring, which must have room. `fill` gets a slot with an empty body.
    #[inline]
    fn push(&mut self, extras: PublishExtras, arrived_ns: u64, fill: impl FnOnce(&mut Publish)) {
        let page = self
            .next
            .is_multiple_of(RECEIPTS_PER_PAGE as u64)
            .then(|| self.new_page());
        let sequence = self.next;
        let pushed = self.ring.push_with(|slot| {
            slot.body.clear();
            fill(slot);
            slot.sequence = sequence;
            slot.arrived_ns = arrived_ns;
            // The memory of the entry that had the slot before: nothing is allocated for each.
            **slot.extras.get_or_insert_default() = extras;
            slot.page = page;
        });
        debug_assert!(pushed.is_ok(), "the caller saw that there is room");
        self.next += 1;
        self.topic.handle.published(self.id.slot);
    }

    /// Whether another producer has taken the topic for itself.
    pub(crate) fn is_fenced(&self) -> bool {
        self.signal.state() == ProducerState::Fenced
    }

    /// Whether receipts are owed.
    pub(crate) fn owes(&self) -> bool {
        !self.owed.is_empty() || self.has_aside()
    }

    /// Gives the receipts that are there, in order; how many, and of how many bytes of entries.
    pub(crate) fn give_receipts(
        &mut self,
        producer_id: u64,
        waker: &Waker,
        out: &mut Outbox,
    ) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        self.signal.wait_for_progress(waker);
        while let Some(&owed) = self.owed.front() {
            let index = (self.answered % RECEIPTS_PER_PAGE as u64) as u8;
            let Some(page) = self.pages.front() else {
                break;
            };
            match page.get(index) {
                ReceiptState::Pending => break,
                ReceiptState::Stored(position) => out.push(SendReceipt {
                    producer_id,
                    sequence_id: owed.sequence_id,
                    message_id: Some(MessageId {
                        partition: self.topic.partition,
                        ..MessageId::new(position.ledger, position.entry)
                    }),
                    highest_sequence_id: Some(owed.highest_sequence_id),
                }),
                state => self.report_failure(producer_id, owed, state, out),
            }
            if usize::from(index) == RECEIPTS_PER_PAGE - 1 {
                self.spare = self.pages.pop_front();
            }
            self.answered += 1;
            self.owed.pop_front();
            count += 1;
            bytes += owed.bytes;
        }
        (count, bytes)
    }

    /// Answers a SEND that was not stored, and closes the producer if the core has stopped it.
    #[cold]
    fn report_failure(
        &mut self,
        producer_id: u64,
        owed: Owed,
        state: ReceiptState,
        out: &mut Outbox,
    ) {
        let Some(refusal) = crate::error::of_receipt(state).filter(|_| !self.is_stopped) else {
            return;
        };
        let resends = self.client.stop_on() == StopOn::Refusal;
        self.is_stopped = match state {
            ReceiptState::Refused(Refusal::BacklogQuota) => true,
            ReceiptState::Refused(Refusal::Closed) => resends,
            _ => false,
        };
        if !self.is_stopped {
            let (code, message) = owed
                .refused
                .map_or((refusal.code, &*refusal.text), |it| *it);
            out.push(SendError {
                producer_id,
                sequence_id: owed.sequence_id,
                error: self.client.error_code(code, owed.is_chunk),
                message,
            });
            // Other refusals stop it only with deduplication. The next entry's outcome shows that.
            let is_full = matches!(
                state,
                ReceiptState::Refused(Refusal::DiskFull | Refusal::NoSegment)
            );
            self.is_stopped = resends && is_full;
        }
        if self.is_stopped {
            self.closing.get_or_insert(Closing::Server);
        }
    }

    fn new_page(&mut self) -> Arc<ReceiptPage> {
        // The shard lets go of a page when all of it is answered and told.
        let spare = self.spare.take().and_then(|mut page| {
            Arc::get_mut(&mut page)?.reset();
            Some(page)
        });
        let page = spare.unwrap_or_else(|| Arc::new(ReceiptPage::new(Arc::clone(&self.signal))));
        self.pages.push_back(Arc::clone(&page));
        page
    }
}

/// The deadline that a message names; a batch has none of its own (rule D130).
fn deadline_ms_of(metadata: &MessageMetadata<'_>) -> Option<u64> {
    let mut properties = metadata.properties.into_iter();
    let named = properties.find(|it| it.key == b"PELTON_DEADLINE_MS" && !metadata.is_batch())?;
    str::from_utf8(named.value).ok()?.parse().ok()
}

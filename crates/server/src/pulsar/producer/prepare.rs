//! Parses a SEND into what its ring entry and its response need.

use std::borrow::Cow;
use std::num::NonZeroU32;

use pelton_shard::PublishExtras;
use pelton_shard::broker::keys::{stored_hash, stored_unkeyed_hash};
use pelton_shard::broker::{Chunk, Numbered, RecentChunks};
use pelton_wire::commands::Send;
use pelton_wire::{Entry, MessageMetadata, ProtocolError, checksum_of};

use super::chunk_names::ChunkNames;
use super::send_error::InvalidSend;

/// The size of the checksum that is added to content without one.
pub(super) const CHECKSUM_BYTES: usize = 6;

/// A parsed SEND without its body.
#[derive(Clone, Copy, Default)]
pub(super) struct Prepared {
    pub(super) in_flight: InFlight,
    pub(super) extras: PublishExtras,
    pub(super) messages: u32,
    pub(super) key_hash: u32,
}

/// The fields of a SEND that its response needs.
#[derive(Clone, Copy, Default)]
pub(super) struct InFlight {
    pub(super) sequence_id: u64,
    pub(super) highest_sequence_id: u64,
    /// The size of the content as it was received.
    pub(super) bytes: usize,
    pub(super) is_chunk: bool,
    pub(super) invalid: Option<InvalidSend>,
}

/// The bytes to store.
#[derive(Default)]
pub(super) struct Body<'a> {
    /// Precedes `rest` if the client sent no checksum.
    checksum: Option<[u8; CHECKSUM_BYTES]>,
    rest: Cow<'a, [u8]>,
}

impl<'a> Body<'a> {
    pub(super) fn new(bytes: impl Into<Cow<'a, [u8]>>) -> Body<'a> {
        Body {
            checksum: None,
            rest: bytes.into(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.checksum.map_or(0, |it| it.len()) + self.rest.len()
    }

    #[inline]
    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        if let Some(checksum) = &self.checksum {
            out.extend_from_slice(checksum);
        }
        out.extend_from_slice(&self.rest);
    }
}

/// Parses a SEND. The error is a framing error, which closes the connection.
///
/// Every SEND that is prepared must be published, and in the same order, because `chunk_names`
/// records what it has renamed.
pub(super) fn prepare<'a>(
    send: &Send<'_>,
    content: &'a [u8],
    chunk_names: &mut ChunkNames,
) -> Result<(Prepared, Body<'a>), ProtocolError> {
    let invalid = match &Entry::decode(content) {
        Ok(entry) => match check(send, &entry.metadata) {
            Ok(()) => return Ok(of_entry(send, entry, content.len(), chunk_names)),
            Err(invalid) => invalid,
        },
        Err(ProtocolError::Checksum { .. }) => InvalidSend::Checksum,
        Err(
            ProtocolError::Protobuf(_) | ProtocolError::Missing(_) | ProtocolError::MessageCount(_),
        ) => InvalidSend::Metadata,
        Err(error) => return Err(*error),
    };
    Ok((placeholder(send, invalid, content.len()), Body::default()))
}

/// Returns the number of messages that a SEND takes from a publish rate.
pub(super) fn count_messages(send: &Send<'_>, content: &[u8]) -> u32 {
    // With a second caller the decoder would not be inlined, and would fill in unused fields.
    let prepared = prepare(send, content, &mut ChunkNames::new(RecentChunks::default()));
    prepared.map_or(1, |(it, _)| it.messages.max(1))
}

#[inline]
fn of_entry<'a>(
    send: &Send<'_>,
    entry: &Entry<'a>,
    bytes: usize,
    chunk_names: &mut ChunkNames,
) -> (Prepared, Body<'a>) {
    let metadata = &entry.metadata;
    let has_key = metadata.ordering_key.is_some() || metadata.partition_key.is_some();
    let hash = match has_key {
        true => stored_hash(&metadata.routing_key()),
        false => stored_unkeyed_hash(metadata.producer_name, metadata.sequence_id),
    };
    let last = metadata.last_sequence_id().max(send.highest_sequence_id());
    let (chunk, renamed) = metadata
        .chunk()
        .and_then(|it| chunk_names.resolve(entry, it))
        .unzip();
    let prepared = Prepared {
        in_flight: InFlight {
            sequence_id: send.sequence_id,
            highest_sequence_id: last,
            bytes,
            is_chunk: metadata.uuid.is_some(),
            invalid: None,
        },
        extras: PublishExtras {
            id: None,
            deliver_at_ms: metadata.deliver_at_time.unwrap_or(0).max(0).cast_unsigned(),
            chunk,
            numbered: Some(Numbered::new(send.sequence_id, last.max(send.sequence_id))),
            deadline_ms: deadline_ms(metadata).unwrap_or(0),
            output: None,
            needs_sync: false,
        },
        messages: metadata.message_count(),
        key_hash: hash,
    };
    let body = match renamed.flatten() {
        Some(renamed) => Body::new(renamed),
        None => Body {
            checksum: entry.checksum.is_none().then(|| checksum_of(entry.stored)),
            rest: entry.stored.into(),
        },
    };
    (prepared, body)
}

/// Returns an entry of no messages in place of an invalid SEND. The core refuses it, and decides by
/// the topic's policy whether later entries may be stored.
#[cold]
fn placeholder(send: &Send<'_>, invalid: InvalidSend, bytes: usize) -> Prepared {
    let last = send.highest_sequence_id().max(send.sequence_id);
    Prepared {
        in_flight: InFlight {
            sequence_id: send.sequence_id,
            highest_sequence_id: send.sequence_id,
            bytes,
            is_chunk: send.is_chunk(),
            invalid: Some(invalid),
        },
        extras: PublishExtras {
            numbered: Some(Numbered::new(send.sequence_id, last)),
            chunk: send.is_chunk().then_some(Chunk {
                message: 0,
                id: 0,
                count: NonZeroU32::MIN,
            }),
            ..PublishExtras::default()
        },
        ..Prepared::default()
    }
}

#[inline]
fn check(send: &Send<'_>, metadata: &MessageMetadata<'_>) -> Result<(), InvalidSend> {
    if is_transactional(send, metadata) {
        Err(InvalidSend::Transaction)
    } else if is_from_replicator(send, metadata) {
        Err(InvalidSend::Replication)
    } else {
        Ok(())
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

/// Returns the deadline in a message's properties. A batch has none.
fn deadline_ms(metadata: &MessageMetadata<'_>) -> Option<u64> {
    let mut properties = metadata.properties.into_iter();
    let found = properties.find(|it| it.key == b"PELTON_DEADLINE_MS" && !metadata.is_batch())?;
    str::from_utf8(found.value).ok()?.parse().ok()
}

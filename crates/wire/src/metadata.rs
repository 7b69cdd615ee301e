//! Metadata of entries and of the messages in a batch.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};

use crate::{
    KeyValue, ProtocolError,
    message::{Message, message, proto_enum},
    protobuf::Reader,
};

message! {
    /// The metadata of an entry, which is one message or a batch. `producer_name`, `sequence_id`
    /// and `publish_time` are required: Java clients refuse a message without them, so it must not
    /// be stored.
    MessageMetadata<'a> {
        1 required producer_name: &'a str,
        2 required sequence_id: u64,
        /// Milliseconds since the Unix epoch, by the producer's clock.
        3 required publish_time: u64,
        4 repeated properties: KeyValue<'a>,
        5 optional replicated_from: &'a str,
        /// Bytes rather than text, because the C++ client allows any key.
        6 optional partition_key: &'a [u8],
        7 repeated replicate_to: &'a str,
        /// Kept as a number, so that an unknown codec is not mistaken for no compression.
        8 optional compression: i32 = 0,
        /// Bytes of the payload before it was compressed.
        9 optional uncompressed_size: u32 = 0,
        /// If present, the payload is a batch, even of one message.
        11 optional num_messages_in_batch: i32 = 1,
        /// Milliseconds since the Unix epoch, set by the application.
        12 optional event_time: u64,
        13 repeated encryption_keys: EncryptionKey<'a>,
        14 optional encryption_algo: &'a str,
        15 optional encryption_param: &'a [u8],
        /// 8 bytes, big endian, or none.
        16 optional schema_version: &'a [u8],
        17 optional partition_key_b64_encoded: bool = false,
        18 optional ordering_key: &'a [u8],
        /// Milliseconds since the Unix epoch.
        19 optional deliver_at_time: i64,
        20 optional marker_type: i32,
        22 optional txnid_least_bits: u64,
        23 optional txnid_most_bits: u64,
        /// The sequence id of a batch's last message.
        24 optional highest_sequence_id: u64 = 0,
        25 optional null_value: bool = false,
        /// Common to the chunks of a message.
        26 optional uuid: &'a str,
        27 optional num_chunks_from_msg: i32,
        /// Bytes of all chunks together.
        28 optional total_chunk_msg_size: i32,
        29 optional chunk_id: i32,
        30 optional null_partition_key: bool = false,
    }
}

message! {
    /// A data key, encrypted for one reader.
    EncryptionKey<'a> {
        1 required key: &'a str,
        2 required value: &'a [u8],
        3 repeated metadata: KeyValue<'a>,
    }
}

proto_enum! {
    /// A compression codec.
    Compression {
        None = 0,
        Lz4 = 1,
        Zlib = 2,
        Zstd = 3,
        Snappy = 4,
    }
}

message! {
    /// The metadata of one message of a batch.
    SingleMessageMetadata<'a> {
        1 repeated properties: KeyValue<'a>,
        2 optional partition_key: &'a [u8],
        /// Bytes.
        3 required payload_size: i32,
        /// Compaction removed the payload. The message remains so that batch indexes are stable.
        4 optional compacted_out: bool = false,
        5 optional event_time: u64,
        6 optional partition_key_b64_encoded: bool = false,
        7 optional ordering_key: &'a [u8],
        8 optional sequence_id: u64,
        9 optional null_value: bool = false,
        10 optional null_partition_key: bool = false,
    }
}

message! {
    /// Metadata that a server may prepend for clients that support it.
    BrokerEntryMetadata {
        /// Milliseconds since the Unix epoch.
        1 optional broker_timestamp: u64,
        /// The index of the entry's last message.
        2 optional index: u64,
    }
}

/// An entry's position within a chunked message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// Common to all chunks of a message.
    pub uuid: &'a str,
    /// The zero-based chunk index.
    pub id: u32,
    /// The number of chunks, at least 2.
    pub count: u32,
}

impl<'a> MessageMetadata<'a> {
    /// Decodes metadata without a length prefix.
    ///
    /// # Errors
    /// On invalid protobuf, a missing field or a message count below 1.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, ProtocolError> {
        let metadata = Self::read_fields(&mut Reader::new(bytes))?;
        match metadata.num_messages_in_batch {
            Some(count @ ..1) => Err(ProtocolError::MessageCount(count)),
            _ => Ok(metadata),
        }
    }

    /// Appends the metadata without a length prefix.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.write_fields(out);
    }

    /// Returns the number of messages of the entry, at least 1.
    #[must_use]
    pub fn message_count(&self) -> u32 {
        self.num_messages_in_batch().max(1).cast_unsigned()
    }

    /// Returns whether the payload is a [`crate::Batch`]. Clients test for the presence of the
    /// count, so a batch of one is still a batch.
    #[must_use]
    pub fn is_batch(&self) -> bool {
        self.num_messages_in_batch.is_some()
    }

    /// Returns the compression codec, or `None` if it is unknown.
    #[must_use]
    pub fn payload_compression(&self) -> Option<Compression> {
        Compression::from_number(self.compression())
    }

    /// Returns the last message's sequence id, used for receipts and deduplication.
    #[must_use]
    pub fn last_sequence_id(&self) -> u64 {
        self.sequence_id.max(self.highest_sequence_id())
    }

    /// Returns the fields that a message has of its own when it is in a batch.
    #[must_use]
    pub fn as_single(&self) -> SingleMessageMetadata<'a> {
        SingleMessageMetadata {
            properties: self.properties,
            partition_key: self.partition_key,
            event_time: self.event_time,
            partition_key_b64_encoded: self.partition_key_b64_encoded,
            ordering_key: self.ordering_key,
            sequence_id: Some(self.sequence_id),
            null_value: self.null_value,
            null_partition_key: self.null_partition_key,
            ..SingleMessageMetadata::default()
        }
    }

    /// Returns the chunk position, if the entry is part of a chunked message.
    #[must_use]
    pub fn chunk(&self) -> Option<Chunk<'a>> {
        let (uuid, count, id) = (self.uuid?, self.num_chunks_from_msg?, self.chunk_id?);
        let (id, count) = (u32::try_from(id).ok()?, u32::try_from(count).ok()?);
        (count > 1 && id < count).then_some(Chunk { uuid, id, count })
    }

    /// Returns the key that Key_Shared hashes: the ordering key, else the partition key (decoded if
    /// it is flagged and valid base64), else the producer name and sequence id. A batch is routed
    /// by the entry's key, so clients must batch by key.
    #[must_use]
    pub fn routing_key(&self) -> Cow<'a, [u8]> {
        if let Some(key) = self.ordering_key {
            return key.into();
        }
        match self.partition_key {
            Some(key) if self.partition_key_b64_encoded() => {
                STANDARD.decode(key).map_or(key.into(), Cow::from)
            }
            Some(key) => key.into(),
            None => format!("{}-{}", self.producer_name, self.sequence_id)
                .into_bytes()
                .into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata() -> MessageMetadata<'static> {
        MessageMetadata {
            producer_name: "p",
            sequence_id: 7,
            ..MessageMetadata::default()
        }
    }

    #[test]
    fn routing_key_precedence() {
        let check = |metadata: MessageMetadata<'_>, expected: &[u8]| {
            assert_eq!(&*metadata.routing_key(), expected);
        };
        let mut metadata = metadata();
        check(metadata, b"p-7");
        metadata.partition_key = Some(b"a2V5");
        check(metadata, b"a2V5");
        metadata.partition_key_b64_encoded = Some(true);
        check(metadata, b"key");
        // Invalid base64 is used as is, so that the message can still be routed.
        metadata.partition_key = Some(b"k\xff");
        check(metadata, b"k\xff");
        metadata.ordering_key = Some(b"");
        check(metadata, b"");
    }

    #[test]
    fn an_entry_without_a_count_is_one_message_and_one_with_a_count_is_a_batch() {
        for (count, messages, is_batch) in
            [(None, 1, false), (Some(1), 1, true), (Some(9), 9, true)]
        {
            let metadata = MessageMetadata {
                num_messages_in_batch: count,
                ..metadata()
            };
            assert_eq!(metadata.message_count(), messages);
            assert_eq!(metadata.is_batch(), is_batch);
        }
    }

    #[test]
    fn a_count_below_1_is_refused() {
        for count in [0, -1, i32::MIN] {
            let mut bytes = Vec::new();
            let metadata = MessageMetadata {
                num_messages_in_batch: Some(count),
                ..metadata()
            };
            metadata.encode(&mut bytes);
            let decoded = MessageMetadata::decode(&bytes);
            assert_eq!(decoded, Err(ProtocolError::MessageCount(count)));
        }
    }

    #[test]
    fn chunk_needs_a_uuid_and_a_valid_index() {
        let chunk = |uuid, id, count| {
            let metadata = MessageMetadata {
                uuid,
                chunk_id: id,
                num_chunks_from_msg: count,
                ..metadata()
            };
            metadata
                .chunk()
                .map(|chunk| (chunk.uuid, chunk.id, chunk.count))
        };
        assert_eq!(chunk(Some("u"), Some(1), Some(2)), Some(("u", 1, 2)));
        assert_eq!(chunk(Some("u"), Some(0), Some(1)), None);
        assert_eq!(chunk(Some("u"), Some(2), Some(2)), None);
        assert_eq!(chunk(Some("u"), Some(-1), Some(2)), None);
        assert_eq!(chunk(None, Some(0), Some(2)), None);
        assert_eq!(chunk(Some("u"), None, Some(2)), None);
    }

    #[test]
    fn unknown_compression_is_not_treated_as_none() {
        let compression = |number| {
            let metadata = MessageMetadata {
                compression: number,
                ..metadata()
            };
            metadata.payload_compression()
        };
        assert_eq!(compression(None), Some(Compression::None));
        assert_eq!(compression(Some(3)), Some(Compression::Zstd));
        assert_eq!(compression(Some(5)), None);
    }
}

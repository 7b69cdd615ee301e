//! A codec for Pulsar's binary protocol.
//!
//! [`split`] decodes a [`Command`] that borrows from the received bytes, and [`Entry::decode`]
//! decodes the content of a SEND. [`encode`] and [`encode_before`] append frames to a buffer. Every
//! command can be encoded and decoded, so the crate serves both servers and clients.
//!
//! The codec is stateless and does no I/O. Decoding never allocates or panics. Field numbers follow
//! Pulsar's `PulsarApi.proto`.
//!
//! Commands and frames need the feature `commands`.
#![forbid(unsafe_code)]

mod batch;
#[cfg(feature = "commands")]
pub mod commands;
mod entry;
mod error;
#[cfg(feature = "commands")]
mod frame;
mod message;
mod metadata;
mod protobuf;
mod topic;
mod types;
mod values;

pub use batch::{Batch, Single, push_single};
#[cfg(feature = "commands")]
pub use commands::Command;
pub use entry::{Entry, checksum_of, encode_entry, encode_entry_before, encode_server_part};
pub use error::{Malformed, ProtocolError};
#[cfg(feature = "commands")]
pub use frame::{
    COMMAND_FRAME_BYTES_MAX, Frame, MESSAGE_BYTES_MAX, PRELOGIN_FRAME_BYTES_MAX, Split, encode,
    encode_before, frame_bytes_max, has_content, peek_command, split,
};
pub use metadata::{
    BrokerEntryMetadata, Chunk, Compression, EncryptionKey, MessageMetadata, SingleMessageMetadata,
};
pub use topic::{Domain, InvalidName, Namespace, TopicName, partition_name, split_partition};
pub use types::{
    FeatureFlags, KeyValue, MessageId, NO_ID, Schema, SchemaType, Secret, ServerError,
};
pub use values::{Iter, Values};

/// The newest supported protocol version.
const PROTOCOL_VERSION: i32 = 21;

/// Returns the protocol version to use with a client that announced `theirs`.
#[must_use]
pub fn negotiated_version(theirs: i32) -> i32 {
    theirs.min(PROTOCOL_VERSION)
}

//! Decoding errors.

/// A protocol violation in received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The frame exceeds the current size limit.
    #[error("frame too large: {frame_bytes} bytes, the limit is {frame_bytes_max}")]
    TooLarge {
        /// The declared size, excluding the length prefix.
        frame_bytes: u32,
        /// The limit.
        frame_bytes_max: u32,
    },
    /// The frame has no room for the size of its command.
    #[error("frame too short: {0} bytes, the minimum is 4")]
    TooShort(u32),
    /// A part's declared length exceeds the available bytes.
    #[error("{part} declares {claimed_bytes} bytes, but only {available_bytes} remain")]
    Length {
        /// The command, the metadata of a message and so on.
        part: &'static str,
        /// The declared length.
        claimed_bytes: u64,
        /// The available length.
        available_bytes: usize,
    },
    /// A part is truncated.
    #[error("{0} is truncated")]
    Truncated(&'static str),
    /// An unknown magic number precedes the metadata.
    #[error("unknown magic number {0:#06x}")]
    Magic(u16),
    /// The content does not match its checksum.
    #[error("checksum mismatch: expected {claimed:#010x}, computed {computed:#010x}")]
    Checksum {
        /// The checksum in the frame.
        claimed: u32,
        /// The CRC32C of the received content.
        computed: u32,
    },
    /// Invalid protobuf.
    #[error("malformed protobuf: {0}")]
    Protobuf(#[from] Malformed),
    /// A required field is absent, or is an enum with an unknown number.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// An unknown command number.
    #[error("unknown command {0}")]
    UnknownCommand(u32),
    /// A count of messages below 1.
    #[error("invalid batch size: {0} messages")]
    MessageCount(i32),
}

/// A protobuf encoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// A truncated varint.
    #[error("truncated varint")]
    VarintTruncated,
    /// A varint has more than 10 bytes.
    #[error("varint exceeds 10 bytes")]
    VarintTooLong,
    /// A truncated field value.
    #[error("truncated field")]
    FieldTruncated,
    /// A field number of 0 or above 2^29 - 1.
    #[error("field number out of range")]
    FieldNumber,
    /// An unknown or obsolete wire type.
    #[error("unsupported wire type")]
    WireType,
    /// A known field with the wrong wire type.
    #[error("field has the wrong wire type")]
    FieldType,
    /// Text that is not UTF-8.
    #[error("string is not UTF-8")]
    Text,
    /// More than 8 levels of nesting, including the command.
    #[error("messages nested too deep")]
    Depth,
}

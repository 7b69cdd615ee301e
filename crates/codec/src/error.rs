//! Why an entry cannot be converted.

/// The largest message or batch, after decompression and reassembly, that the library accepts from
/// a Pulsar client: 128 MiB.
pub const DECODED_BYTES_MAX: usize = 128 << 20;

/// The reason that an entry cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The producer encrypted it.
    #[error("it is encrypted")]
    Encrypted,
    /// The codec is not LZ4, zlib, zstd or Snappy.
    #[error("it is compressed with the unknown codec {codec}")]
    #[non_exhaustive]
    UnknownCompression {
        /// The codec's number in Pulsar's protocol.
        codec: i32,
    },
    /// It exceeds [`DECODED_BYTES_MAX`].
    #[error("it has {bytes} bytes when decoded, and the limit is {DECODED_BYTES_MAX}")]
    #[non_exhaustive]
    TooLarge {
        /// The size that it declares, or that its chunks have reached.
        bytes: usize,
    },
    /// A key is longer than the 65,534 bytes that the library allows.
    #[error("it has a key of {bytes} bytes, which is too long")]
    #[non_exhaustive]
    KeyTooLong {
        /// The length of the key.
        bytes: usize,
    },
    /// Its content does not match its metadata.
    #[error("it is corrupt: {why}")]
    #[non_exhaustive]
    Corrupt {
        /// A description of the fault.
        why: String,
    },
    /// It is a chunk of a message whose other chunks have not all arrived.
    #[error("it is a chunk of a message of which only {received} of {chunks} chunks have arrived")]
    #[non_exhaustive]
    Incomplete {
        /// The number of chunks that have arrived.
        received: u32,
        /// The number of chunks in the message.
        chunks: u32,
    },
}

impl DecodeError {
    pub(crate) fn corrupt(why: impl ToString) -> DecodeError {
        let why = why.to_string();
        DecodeError::Corrupt { why }
    }
}

pub(crate) fn check_size(bytes: usize) -> Result<(), DecodeError> {
    match bytes {
        0..=DECODED_BYTES_MAX => Ok(()),
        _ => Err(DecodeError::TooLarge { bytes }),
    }
}

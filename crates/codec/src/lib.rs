//! The two formats of entry bodies, and the conversion between them.
//!
//! An entry is stored as its producer wrote it, in the library's [`native`] format or in Pulsar's,
//! and tagged with that. A consumer of the other kind converts it on receipt: the library with a
//! [`Decoder`], the server with [`to_pulsar`]. Conversion keeps the number and order of an entry's
//! messages, so permits and batch indexes mean the same on both sides.
#![forbid(unsafe_code)]

mod batches;
mod chunks;
mod compression;
mod decode;
mod encode;
mod error;
mod keys;
pub mod native;
mod properties;
mod stored;
#[cfg(test)]
mod tests;

pub use batches::{remove_acked, thin_batch, without_placeholders};
pub use compression::decompress;
pub use decode::{Decoded, Decoder};
pub use encode::{Content, to_pulsar, to_pulsar_within};
pub use error::{DECODED_BYTES_MAX, DecodeError};
pub use keys::{has_empty_value, read_keys};
pub use properties::{MessageProperties, with_property};
pub use stored::{Stored, pulsar_publish_time};

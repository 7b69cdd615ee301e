//! A stored entry, and which format it is in.

use pelton_broker::storage::{Encoding, EntryBuf, EntryMeta};
use pelton_broker::{CHUNK_PROPERTY, Properties};
use pelton_wire::Entry;

use crate::native::count_frames;

/// The annotation that every dead letter has.
pub(crate) const REASON_PROPERTY: &str = "PELTON_REASON";

/// An entry as the log holds it.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    /// The entry's metadata.
    pub meta: EntryMeta,
    /// Properties that the engine has added, such as the origin of a dead letter, in the format of
    /// [`pelton_broker::Properties`].
    pub annotations: &'a [u8],
    /// The messages, as their producer encoded them.
    pub body: &'a [u8],
}

impl<'a> Stored<'a> {
    /// Borrows the entry in `slot`.
    ///
    /// # Panics
    /// If `block` has no such slot.
    #[must_use]
    #[inline(always)]
    pub fn at(block: &'a EntryBuf, slot: u32) -> Stored<'a> {
        Stored {
            meta: block.meta(slot),
            annotations: block.properties(slot),
            body: block.body(slot),
        }
    }

    /// Returns `true` if the body is in the library's format, and `false` if it is in Pulsar's.
    #[must_use]
    #[inline(always)]
    pub fn is_native(&self) -> bool {
        match self.meta.encoding {
            Encoding::Native => true,
            Encoding::Pulsar => false,
            Encoding::Unknown => !looks_like_pulsar(self.body),
        }
    }

    /// Returns the UUID that replaces the stored one, if this is a chunk of a dead letter. It tells
    /// apart the copies of one message.
    pub(crate) fn copy_uuid(&self) -> Option<&'a str> {
        let annotations = Properties::of(self.annotations);
        annotations.get(REASON_PROPERTY)?;
        annotations.get(CHUNK_PROPERTY)?.split(':').next()
    }
}

/// Recognizes an entry without a tag. Every stored Pulsar entry starts with the checksum marker. So
/// does a library message of 270 bytes, so the checksum decides if the body also parses as frames.
#[inline(never)]
fn looks_like_pulsar(body: &[u8]) -> bool {
    body.starts_with(&[0x0e, 0x01]) && (count_frames(body).is_none() || Entry::decode(body).is_ok())
}

/// Returns the producer's publish time in Unix milliseconds, if `body` is in Pulsar's format.
#[must_use]
pub fn pulsar_publish_time(body: &[u8]) -> Option<u64> {
    let entry = looks_like_pulsar(body).then(|| Entry::decode_trusted(body))?;
    // Clients write a time before 1970 as a negative number in the unsigned field.
    let unix_ms = entry.ok()?.metadata.publish_time.cast_signed();
    Some(unix_ms.max(0).cast_unsigned())
}

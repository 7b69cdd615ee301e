//! The content of SEND and MESSAGE: metadata and payload of one entry.
//!
//! ```text
//! [0x0e02][u32 BE n][BrokerEntryMetadata, n bytes]      only to clients that asked for it
//! [0x0e01][u32 BE CRC32C of all that follows]           stored from here on, and sent as it was stored
//! [u32 BE m][MessageMetadata, m bytes][payload]
//! ```

use crate::{
    BrokerEntryMetadata, MessageMetadata, ProtocolError, message::Message, protobuf::Reader,
};

/// The magic number before a checksum.
const MAGIC_CHECKSUM: [u8; 2] = [0x0e, 0x01];

/// The magic number before broker entry metadata.
const MAGIC_SERVER: [u8; 2] = [0x0e, 0x02];

/// Magic number and checksum.
const CHECKSUM_BYTES: usize = 6;

/// An entry borrowed from a receive or storage buffer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Entry<'a> {
    /// The bytes to store and later send with [`crate::encode_before`], starting at the checksum.
    /// If `checksum` is `None`, prepend [`checksum_of`] these bytes, because clients reject a
    /// MESSAGE without one.
    pub stored: &'a [u8],
    /// CRC32C as its producer computed it.
    pub checksum: Option<u32>,
    /// The entry's metadata.
    pub metadata: MessageMetadata<'a>,
    /// A message or a [`crate::Batch`], possibly compressed or encrypted.
    pub payload: &'a [u8],
    /// The broker entry metadata of a MESSAGE.
    pub server: Option<BrokerEntryMetadata>,
}

impl<'a> Entry<'a> {
    /// Decodes the content of a SEND or MESSAGE and verifies its checksum.
    ///
    /// # Errors
    /// On a checksum mismatch, and as for [`Entry::decode_trusted`].
    #[inline(always)]
    pub fn decode(content: &'a [u8]) -> Result<Self, ProtocolError> {
        let (server, rest) = server_part(content)?;
        let (checksum, covered) = checksum_part(rest)?;
        if let Some(claimed) = checksum {
            let computed = crc_fast::crc32_iscsi(covered);
            if computed != claimed {
                return Err(ProtocolError::Checksum { claimed, computed });
            }
        }
        Self::covered(rest, checksum, covered, server)
    }

    /// Decodes [`stored`](Self::stored) bytes without verifying the checksum.
    ///
    /// # Errors
    /// If the entry is truncated or has an invalid length or metadata.
    pub fn decode_trusted(stored: &'a [u8]) -> Result<Self, ProtocolError> {
        let (checksum, covered) = checksum_part(stored)?;
        Self::covered(stored, checksum, covered, None)
    }

    // Out of line, each level copies the large metadata, which adds a quarter to a SEND.
    #[inline(always)]
    fn covered(
        stored: &'a [u8],
        checksum: Option<u32>,
        covered: &'a [u8],
        server: Option<BrokerEntryMetadata>,
    ) -> Result<Self, ProtocolError> {
        let (metadata, payload) = sized("metadata", covered).map_err(|error| match error {
            // An unknown magic number reads as a length of over 200 MiB.
            ProtocolError::Length { .. } if checksum.is_none() && covered[0] == 0x0e => {
                ProtocolError::Magic(u16::from_be_bytes([covered[0], covered[1]]))
            }
            error => error,
        })?;
        Ok(Self {
            stored,
            checksum,
            metadata: MessageMetadata::decode(metadata)?,
            payload,
            server,
        })
    }
}

fn server_part(content: &[u8]) -> Result<(Option<BrokerEntryMetadata>, &[u8]), ProtocolError> {
    let Some(rest) = content.strip_prefix(&MAGIC_SERVER) else {
        return Ok((None, content));
    };
    let (metadata, rest) = sized("broker entry metadata", rest)?;
    let metadata = BrokerEntryMetadata::read_fields(&mut Reader::new(metadata))?;
    Ok((Some(metadata), rest))
}

/// Splits `content` into the checksum and the bytes it covers.
fn checksum_part(content: &[u8]) -> Result<(Option<u32>, &[u8]), ProtocolError> {
    let Some(rest) = content.strip_prefix(&MAGIC_CHECKSUM) else {
        return Ok((None, content));
    };
    let (checksum, covered) = length(rest).ok_or(ProtocolError::Truncated("a checksum"))?;
    Ok((Some(checksum), covered))
}

/// Splits off a big-endian `u32`.
pub(crate) fn length(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*length), rest))
}

/// Splits off a length-prefixed part.
pub(crate) fn sized<'a>(
    part: &'static str,
    bytes: &'a [u8],
) -> Result<(&'a [u8], &'a [u8]), ProtocolError> {
    let (claimed, rest) = length(bytes).ok_or(ProtocolError::Truncated(part))?;
    rest.split_at_checked(claimed as usize)
        .ok_or(ProtocolError::Length {
            part,
            claimed_bytes: claimed.into(),
            available_bytes: rest.len(),
        })
}

/// Returns the magic number and checksum to prepend to an entry that has none.
#[must_use]
pub fn checksum_of(covered: &[u8]) -> [u8; CHECKSUM_BYTES] {
    prefix(crc_fast::crc32_iscsi(covered))
}

fn prefix(checksum: u32) -> [u8; CHECKSUM_BYTES] {
    let [m0, m1] = MAGIC_CHECKSUM;
    let [c0, c1, c2, c3] = checksum.to_be_bytes();
    [m0, m1, c0, c1, c2, c3]
}

/// Appends an entry's checksum and metadata. The caller writes `payload` after them.
///
/// # Panics
/// If the metadata have 4 GiB or more.
pub fn encode_entry_before(metadata: &MessageMetadata<'_>, payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend([0; CHECKSUM_BYTES]);
    put_sized(out, |out| metadata.encode(out));
    let head = &out[start + CHECKSUM_BYTES..];
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(head);
    digest.update(payload);
    let checksum = digest.finalize() as u32;
    out[start..start + CHECKSUM_BYTES].copy_from_slice(&prefix(checksum));
}

/// Appends a whole entry, whose payload is what `payload` appends.
///
/// # Panics
/// If the metadata have 4 GiB or more.
pub fn encode_entry(
    metadata: &MessageMetadata<'_>,
    out: &mut Vec<u8>,
    payload: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend([0; CHECKSUM_BYTES]);
    put_sized(out, |out| metadata.encode(out));
    payload(out);
    let (checksum, covered) = out[start..].split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&checksum_of(covered));
}

/// Appends broker entry metadata, which precedes the stored bytes. Clients that did not announce
/// support close the connection on receiving it.
pub fn encode_server_part(metadata: &BrokerEntryMetadata, out: &mut Vec<u8>) {
    out.extend(MAGIC_SERVER);
    put_sized(out, |out| metadata.write_fields(out));
}

/// Appends the output of `fill` with a 4-byte length prefix.
pub(crate) fn put_sized(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    fill(out);
    let bytes = u32::try_from(out.len() - start - 4).expect("metadata are smaller than 4 GiB");
    out[start..start + 4].copy_from_slice(&bytes.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_crc32c_after_the_magic_number() {
        // The check value of CRC-32C: RFC 3720, B.4, is the same polynomial.
        assert_eq!(
            checksum_of(b"123456789"),
            [0x0e, 0x01, 0xe3, 0x06, 0x92, 0x83]
        );
    }
}

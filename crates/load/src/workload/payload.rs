//! The header that identifies and timestamps each benchmark message.

/// The size of a [`Header`], and therefore the minimum message size.
pub(crate) const HEADER_BYTES: usize = 24;

/// The padding byte of generated payloads.
pub(crate) const FILL: u8 = 0xA5;

/// Returns whether a generated payload has `bytes` bytes. Of its padding, only the end is checked.
#[inline]
pub(crate) fn is_filled(payload: &[u8], bytes: usize) -> bool {
    payload.len() == bytes && (bytes == HEADER_BYTES || payload.last() == Some(&FILL))
}

/// The first [`HEADER_BYTES`] of a payload, little-endian in the order of the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Index of the producer in the run.
    pub(crate) producer: u32,
    /// Index of the key in the run; order is checked per key. A producer without keys has one.
    pub(crate) key: u32,
    /// The per-producer sequence number, starting at 0.
    pub(crate) sequence: u64,
    /// The scheduled send time on the engine's monotonic clock.
    pub(crate) intended_ns: u64,
}

impl Header {
    /// Returns the header of the message that is `offset` later in the same entry.
    #[inline]
    pub(crate) fn nth(self, offset: u64) -> Header {
        let sequence = self.sequence.wrapping_add(offset);
        Header { sequence, ..self }
    }

    /// Writes the header to the start of `payload`.
    ///
    /// # Panics
    /// If `payload` is shorter than [`HEADER_BYTES`].
    #[inline]
    pub(crate) fn write(&self, payload: &mut [u8]) {
        let header: &mut [u8; HEADER_BYTES] = (&mut payload[..HEADER_BYTES])
            .try_into()
            .expect("the slice has this length");
        header[0..4].copy_from_slice(&self.producer.to_le_bytes());
        header[4..8].copy_from_slice(&self.key.to_le_bytes());
        header[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        header[16..24].copy_from_slice(&self.intended_ns.to_le_bytes());
    }

    /// Parses the header of an entry that was sent as a single message.
    #[inline]
    pub(crate) fn of_first(mut messages: pelton::consumers::Messages<'_>) -> Option<Header> {
        Header::read(messages.next()?.payload)
    }

    /// Parses a header. Returns `None` if `payload` is too short.
    #[inline]
    #[must_use]
    pub(crate) fn read(payload: &[u8]) -> Option<Header> {
        let header: &[u8; HEADER_BYTES] = payload.first_chunk()?;
        let [p0, p1, p2, p3, k0, k1, k2, k3, rest @ ..] = *header;
        let (sequence, intended) = rest.split_first_chunk::<8>()?;
        Some(Header {
            producer: u32::from_le_bytes([p0, p1, p2, p3]),
            key: u32::from_le_bytes([k0, k1, k2, k3]),
            sequence: u64::from_le_bytes(*sequence),
            intended_ns: u64::from_le_bytes(intended.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_preserves_the_body() {
        let header = Header {
            producer: 7,
            key: u32::MAX,
            sequence: u64::MAX - 1,
            intended_ns: 1 << 63,
        };
        let mut payload = [0xAB; 32];
        header.write(&mut payload);
        assert_eq!(Header::read(&payload), Some(header));
        assert_eq!(payload[HEADER_BYTES..], [0xAB; 8]);
    }

    #[test]
    fn short_payload_has_no_header() {
        assert_eq!(Header::read(&[0; HEADER_BYTES - 1]), None);
        assert_eq!(Header::read(&[]), None);
    }
}

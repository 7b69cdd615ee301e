//! The library's format: a sequence of frames, one for each message. Integers are little-endian.
//!
//! ```text
//! u32 payload length | u16 key length | key | attributes | payload
//! attributes: u64 event time | u32 length of the properties | properties
//! ```
//!
//! The attributes are present only if the top bit of the payload length is set. No entry was ever
//! large enough to set it, and such a length fails the bounds check that a plain frame needs anyway.

use crate::MessageProperties;

/// The size of the lengths at the start of a frame.
pub const HEADER_BYTES: usize = 6;

/// The length of the longest key.
pub const KEY_BYTES_MAX: usize = NO_KEY as usize - 1;

const NO_KEY: u16 = u16::MAX;
const HAS_ATTRIBUTES: u32 = 1 << 31;

/// The size of the attributes without properties.
const ATTRIBUTES_BYTES: usize = 12;

/// The stored fields of one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The key, at most [`KEY_BYTES_MAX`] bytes.
    pub key: Option<&'a [u8]>,
    /// The payload.
    pub payload: &'a [u8],
    /// The properties.
    pub properties: MessageProperties<'a>,
    /// Unix milliseconds, or 0.
    pub event_time_ms: u64,
}

impl<'a> Frame<'a> {
    /// Splits off the first frame of `body`. Returns `None` if it is malformed or missing.
    #[must_use]
    #[inline(always)]
    pub fn split(body: &'a [u8]) -> Option<(Frame<'a>, &'a [u8])> {
        let (payload_length, rest) = body.split_first_chunk()?;
        let (key_length, mut rest) = rest.split_first_chunk()?;
        let mut frame = Frame::default();
        let key_length = u16::from_le_bytes(*key_length);
        if key_length != NO_KEY {
            let key;
            (key, rest) = rest.split_at_checked(key_length.into())?;
            frame.key = Some(key);
        }
        let length = u32::from_le_bytes(*payload_length);
        (frame.payload, rest) = match rest.split_at_checked(length as usize) {
            Some(plain) => plain,
            None => {
                let length = length.checked_sub(HAS_ATTRIBUTES)?;
                let (event_time, rest) = rest.split_first_chunk()?;
                let (bytes, rest) = rest.split_first_chunk()?;
                let (properties, rest) =
                    rest.split_at_checked(u32::from_le_bytes(*bytes) as usize)?;
                frame.event_time_ms = u64::from_le_bytes(*event_time);
                frame.properties = MessageProperties::encoded(properties);
                rest.split_at_checked(length as usize)?
            }
        };
        Some((frame, rest))
    }

    /// Returns `true` if the frame has properties or an event time.
    #[must_use]
    #[inline(always)]
    pub fn has_attributes(&self) -> bool {
        self.event_time_ms != 0 || !self.properties.is_empty()
    }

    /// Returns the size of the attributes and the payload, saturating.
    #[must_use]
    #[inline(always)]
    pub fn content_bytes(&self) -> usize {
        match self.has_attributes() {
            false => self.payload.len(),
            true => (self.payload.len() + ATTRIBUTES_BYTES)
                .saturating_add(self.properties.encoded_bytes()),
        }
    }

    /// Appends the frame. The caller has checked the key's length, and that the frame is smaller
    /// than 2 GiB.
    #[inline(always)]
    pub fn encode(&self, body: &mut Vec<u8>) {
        let flag = HAS_ATTRIBUTES * u32::from(self.has_attributes());
        body.extend_from_slice(&header(self.key, self.payload.len(), flag));
        if let Some(key) = self.key {
            body.extend_from_slice(key);
        }
        if flag != 0 {
            encode_attributes(self.event_time_ms, self.properties, body);
        }
        body.extend_from_slice(self.payload);
    }
}

#[inline(never)]
fn encode_attributes(event_time_ms: u64, properties: MessageProperties<'_>, body: &mut Vec<u8>) {
    body.extend_from_slice(&event_time_ms.to_le_bytes());
    body.extend_from_slice(&(properties.encoded_bytes() as u32).to_le_bytes());
    properties.encode(body);
}

/// Returns the size of a frame with [`Frame::content_bytes`], saturating.
#[must_use]
#[inline(always)]
pub fn framed_bytes(key: Option<&[u8]>, content_bytes: usize) -> usize {
    content_bytes.saturating_add(HEADER_BYTES + key.map_or(0, <[u8]>::len))
}

/// Like [`Frame::encode`], for a frame without attributes that fills `body`. Returns the place for
/// its payload.
#[inline(always)]
pub fn frame_in_place<'a>(body: &'a mut [u8], key: Option<&[u8]>) -> &'a mut [u8] {
    let (start, rest) = body.split_at_mut(HEADER_BYTES);
    let (key_bytes, payload) = rest.split_at_mut(key.map_or(0, <[u8]>::len));
    start.copy_from_slice(&header(key, payload.len(), 0));
    if let Some(key) = key {
        key_bytes.copy_from_slice(key);
    }
    payload
}

#[inline(always)]
fn header(key: Option<&[u8]>, payload_bytes: usize, flag: u32) -> [u8; HEADER_BYTES] {
    debug_assert!(key.is_none_or(|key| key.len() <= KEY_BYTES_MAX));
    debug_assert!(payload_bytes < HAS_ATTRIBUTES as usize);
    let [p0, p1, p2, p3] = (payload_bytes as u32 | flag).to_le_bytes();
    let [k0, k1] = key.map_or(NO_KEY, |key| key.len() as u16).to_le_bytes();
    [p0, p1, p2, p3, k0, k1]
}

/// Returns the number of frames in `body`, or `None` if it is malformed.
pub(crate) fn count_frames(mut body: &[u8]) -> Option<usize> {
    let mut count = 0;
    while !body.is_empty() {
        body = Frame::split(body)?.1;
        count += 1;
    }
    Some(count)
}

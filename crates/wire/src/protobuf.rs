//! Protobuf encoding primitives.
//!
//! No library is used because everything borrows from the receive buffer, absent is distinguished
//! from default, a required field that is missing is an error, and nothing is allocated. Source:
//! <https://protobuf.dev/programming-guides/encoding/>.

use crate::error::{Malformed, ProtocolError};

/// Maximum nesting depth, including the command.
const DEPTH_MAX: u8 = 8;

/// The highest field number.
pub(crate) const NUMBER_MAX: u64 = 0x1FFF_FFFF;

/// Bytes of the longest varint.
const VARINT_BYTES_MAX: usize = 10;

/// The bit of each byte of a varint that says that another follows.
const CONTINUED: u64 = 0x8080_8080_8080_8080;

/// A protobuf wire type. The obsolete group types (3 and 4) are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireType {
    Varint = 0,
    Fixed64 = 1,
    Bytes = 2,
    Fixed32 = 5,
}

/// A field's number and wire type as they were received. A key that has the expected ones is valid,
/// so only the others need [`Key::check`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key(u64);

impl Key {
    #[inline]
    pub(crate) fn number(self) -> u64 {
        self.0 >> 3
    }

    #[inline]
    pub(crate) fn has(self, wire_type: WireType) -> bool {
        self.0 & 7 == wire_type as u64
    }

    /// Returns the wire type of a valid key.
    fn check(self) -> Result<WireType, Malformed> {
        let wire_type = match self.0 & 7 {
            0 => WireType::Varint,
            1 => WireType::Fixed64,
            2 => WireType::Bytes,
            5 => WireType::Fixed32,
            _ => return Err(Malformed::WireType),
        };
        match self.number() {
            1..=NUMBER_MAX => Ok(wire_type),
            _ => Err(Malformed::FieldNumber),
        }
    }

    /// Returns the error for a known field that has another wire type than expected.
    #[cold]
    pub(crate) fn mismatch(self) -> Malformed {
        self.check().err().unwrap_or(Malformed::FieldType)
    }
}

/// Reads the fields of one message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    depth: u8,
}

impl<'a> Reader<'a> {
    /// Creates a reader for a top-level message.
    #[inline]
    pub(crate) fn new(message: &'a [u8]) -> Self {
        let (rest, depth) = (message, 1);
        Self { rest, depth }
    }

    /// Returns the unread bytes.
    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads the next field's key, or returns `None` at the end.
    #[inline]
    pub(crate) fn key(&mut self) -> Result<Option<Key>, Malformed> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        Ok(Some(Key(self.varint()?)))
    }

    /// Reads a varint. As in other implementations, only the lowest bit of a tenth byte is used.
    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u64, Malformed> {
        match self.rest {
            // Most are one byte: field keys, small ids, flags.
            [byte @ 0..0x80, rest @ ..] => {
                self.rest = rest;
                Ok(u64::from(*byte))
            }
            // Passing the bytes instead of `self` lets the caller keep the reader in registers.
            rest => {
                let (value, bytes) = long_varint(rest);
                self.rest = rest.get(bytes..).ok_or(match rest.len() {
                    ..VARINT_BYTES_MAX => Malformed::VarintTruncated,
                    _ => Malformed::VarintTooLong,
                })?;
                Ok(value)
            }
        }
    }

    #[inline]
    fn take(&mut self, bytes: u64) -> Result<&'a [u8], Malformed> {
        let taken = usize::try_from(bytes)
            .ok()
            .and_then(|bytes| self.rest.split_at_checked(bytes));
        let (taken, rest) = taken.ok_or(Malformed::FieldTruncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads a length-delimited value.
    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let bytes = self.varint()?;
        self.take(bytes)
    }

    fn fixed64(&mut self) -> Result<u64, Malformed> {
        let bytes = self.take(8)?;
        Ok(u64::from_le_bytes(bytes.try_into().expect("8 were taken")))
    }

    /// Returns a reader of the message in this field.
    #[inline]
    pub(crate) fn nested(&mut self) -> Result<Self, Malformed> {
        let (depth, rest) = (self.depth + 1, self.bytes()?);
        if depth > DEPTH_MAX {
            return Err(Malformed::Depth);
        }
        Ok(Self { rest, depth })
    }

    /// Checks the key of a field that is not wanted, and skips its value.
    #[inline]
    pub(crate) fn skip(&mut self, key: Key) -> Result<(), Malformed> {
        self.rest = after_value(self.rest, key)?;
        Ok(())
    }
}

/// Returns what follows the value at the start of `bytes`.
#[inline(never)]
fn after_value(bytes: &[u8], key: Key) -> Result<&[u8], Malformed> {
    let mut reader = Reader::new(bytes);
    match key.check()? {
        WireType::Varint => reader.varint().map(drop),
        WireType::Fixed64 => reader.take(8).map(drop),
        WireType::Bytes => reader.bytes().map(drop),
        WireType::Fixed32 => reader.take(4).map(drop),
    }?;
    Ok(reader.rest)
}

/// Returns the varint at the start of `bytes` and its length, which is `usize::MAX` if it has no end.
#[inline(never)]
fn long_varint(bytes: &[u8]) -> (u64, usize) {
    let Some((word, rest)) = bytes.split_first_chunk() else {
        let mut value = 0;
        for (at, byte) in bytes.iter().enumerate() {
            value |= u64::from(byte & 0x7F) << (7 * at);
            if byte & 0x80 == 0 {
                return (value, at + 1);
            }
        }
        return (0, usize::MAX);
    };
    let word = u64::from_le_bytes(*word);
    let ends = !word & CONTINUED;
    // This keeps the bytes up to the first end, or all if there is none.
    let value = gather(word & (ends ^ ends.wrapping_sub(1)));
    match *rest {
        _ if ends != 0 => (value, ends.trailing_zeros() as usize / 8 + 1),
        [ninth @ ..0x80, ..] => (value | u64::from(ninth) << 56, 9),
        [ninth, tenth @ ..0x80, ..] => (
            value | u64::from(ninth & 0x7F) << 56 | u64::from(tenth) << 63,
            10,
        ),
        _ => (0, usize::MAX),
    }
}

/// Joins the low 7 bits of each byte.
#[inline]
fn gather(word: u64) -> u64 {
    let word = word & 0x007F_007F_007F_007F | (word & 0x7F00_7F00_7F00_7F00) >> 1;
    let word = word & 0x0000_3FFF_0000_3FFF | (word & 0x3FFF_0000_3FFF_0000) >> 2;
    word & 0x0FFF_FFFF | (word & 0x0FFF_FFFF_0000_0000) >> 4
}

/// The inverse of [`gather`], for the low 56 bits of `value`.
#[inline]
fn scatter(value: u64) -> u64 {
    let word = value & 0x0FFF_FFFF | value << 4 & 0x0FFF_FFFF_0000_0000;
    let word = word & 0x0000_3FFF_0000_3FFF | word << 2 & 0x3FFF_0000_3FFF_0000;
    word & 0x007F_007F_007F_007F | word << 1 & 0x7F00_7F00_7F00_7F00
}

/// Appends a varint of the fewest bytes.
#[inline]
pub(crate) fn put_varint(value: u64, out: &mut Vec<u8>) {
    if value < 0x80 {
        out.push(value as u8);
    } else {
        put_long_varint(value, out);
    }
}

#[inline(never)]
fn put_long_varint(value: u64, out: &mut Vec<u8>) {
    // Appending too much and truncating avoids a copy of variable length, which is a call.
    let start = out.len();
    let bytes = if value < 1 << 14 {
        return out.extend_from_slice(&[value as u8 | 0x80, (value >> 7) as u8]);
    } else if value < 1 << 56 {
        let word = scatter(value);
        let last = word.ilog2() / 8;
        let continued = CONTINUED & !(u64::MAX << (8 * last));
        out.extend_from_slice(&(word | continued).to_le_bytes());
        last as usize + 1
    } else {
        let mut bytes = [1; VARINT_BYTES_MAX];
        bytes[..8].copy_from_slice(&(scatter(value) | CONTINUED).to_le_bytes());
        // The highest bit is both the ninth byte's continuation bit and the tenth byte.
        bytes[8] = (value >> 56) as u8;
        out.extend_from_slice(&bytes);
        9 + (value >> 63) as usize
    };
    out.truncate(start + bytes);
}

/// Appends a field's number and wire type.
#[inline]
pub(crate) fn put_key(number: u32, wire_type: WireType, out: &mut Vec<u8>) {
    put_varint(u64::from(number) << 3 | wire_type as u64, out);
}

/// Appends the output of `fill` with a varint length prefix.
#[inline(always)]
pub(crate) fn put_sized(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    // One length byte nearly always suffices. Otherwise the content is shifted to make room.
    let start = out.len();
    out.push(0);
    fill(out);
    let bytes = out.len() - start - 1;
    if bytes < 0x80 {
        out[start] = bytes as u8;
    } else {
        put_long_size(start, bytes, out);
    }
}

/// Replaces the byte at `start` with a length of several bytes.
#[inline(never)]
fn put_long_size(start: usize, bytes: usize, out: &mut Vec<u8>) {
    let mut length = Vec::with_capacity(VARINT_BYTES_MAX);
    put_varint(bytes as u64, &mut length);
    out.splice(start..=start, length);
}

/// A field value: a scalar, string, byte string, enum or message.
pub(crate) trait Value<'a>: Copy {
    /// The value's wire type.
    const WIRE_TYPE: WireType;

    /// Reads a value. Returns `None` for an unknown enum number, which counts as an unknown field.
    fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, ProtocolError>;

    /// Appends the value without its key.
    fn write(&self, out: &mut Vec<u8>);
}

/// Implements [`Value`] for numbers that are a varint.
macro_rules! varints {
    ($($type:ty: $value:ident => $from:expr, $to:expr;)*) => { $(
        impl Value<'_> for $type {
            const WIRE_TYPE: WireType = WireType::Varint;

            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Option<Self>, ProtocolError> {
                let $value = reader.varint()?;
                Ok(Some($from))
            }

            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                let $value = *self;
                put_varint($to, out);
            }
        }
    )* };
}

// As protobuf specifies, oversized numbers are truncated and negative ones take 10 bytes.
varints! {
    u64: value => value, value;
    i64: value => value.cast_signed(), value.cast_unsigned();
    u32: value => value as u32, u64::from(value);
    i32: value => value as i32, i64::from(value).cast_unsigned();
    bool: value => value != 0, u64::from(value);
}

impl Value<'_> for f64 {
    const WIRE_TYPE: WireType = WireType::Fixed64;

    fn read(reader: &mut Reader<'_>) -> Result<Option<Self>, ProtocolError> {
        Ok(Some(Self::from_bits(reader.fixed64()?)))
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.to_bits().to_le_bytes());
    }
}

impl<'a> Value<'a> for &'a [u8] {
    const WIRE_TYPE: WireType = WireType::Bytes;

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, ProtocolError> {
        Ok(Some(reader.bytes()?))
    }

    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        out.extend_from_slice(self);
    }
}

impl<'a> Value<'a> for &'a str {
    const WIRE_TYPE: WireType = WireType::Bytes;

    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, ProtocolError> {
        let text = std::str::from_utf8(reader.bytes()?);
        text.map(Some).map_err(|_| Malformed::Text.into())
    }

    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        self.as_bytes().write(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_every_length_match_the_bytewise_definition() {
        let patterns = [1 << 63, u64::MAX, 0xD1B5_4A32_D192_ED03];
        for value in (0..64).flat_map(|shift| patterns.map(|it| it >> shift)) {
            let (mut expected, mut rest) = (vec![7], value);
            while rest >= 0x80 {
                expected.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            expected.push(rest as u8);
            let mut out = vec![7];
            put_varint(value, &mut out);
            assert_eq!(out, expected, "{value:#x}");

            let varint = &out[1..];
            for following in [&[][..], &[0x7F; 3], &[0x7F; 9], &[0xFF; 9]] {
                let bytes = [varint, following].concat();
                let mut reader = Reader::new(&bytes);
                assert_eq!((reader.varint(), reader.rest()), (Ok(value), following));
            }
            for end in 0..varint.len() {
                let read = Reader::new(&varint[..end]).varint();
                assert_eq!(read, Err(Malformed::VarintTruncated), "{value:#x}");
            }
        }
    }

    #[test]
    fn a_varint_ends_with_its_tenth_byte() {
        let read = |tenth| Reader::new(&[&[0x80; 9][..], &[tenth, 0]].concat()).varint();
        assert_eq!(read(0x7E), Ok(0));
        assert_eq!(read(0x7F), Ok(1 << 63));
        assert_eq!(read(0x80), Err(Malformed::VarintTooLong));
    }
}

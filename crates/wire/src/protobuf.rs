//! Protobuf encoding primitives.
//!
//! No library is used because everything borrows from the receive buffer, absent is distinguished
//! from default, a required field that is missing is an error, and nothing is allocated. Source:
//! <https://protobuf.dev/programming-guides/encoding/>.

use crate::error::{Malformed, ProtocolError};

/// Maximum nesting depth, including the command.
const DEPTH_MAX: u8 = 8;

/// Bytes of the longest varint.
const VARINT_BYTES_MAX: usize = 10;

/// A protobuf wire type. The obsolete group types (3 and 4) are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireType {
    Varint,
    Fixed64,
    Bytes,
    Fixed32,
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

    /// Reads the next field's number and wire type, or returns `None` at the end.
    #[inline]
    pub(crate) fn field(&mut self) -> Result<Option<(u32, WireType)>, Malformed> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let key = self.varint()?;
        let wire_type = match key & 7 {
            0 => WireType::Varint,
            1 => WireType::Fixed64,
            2 => WireType::Bytes,
            5 => WireType::Fixed32,
            _ => return Err(Malformed::WireType),
        };
        match u32::try_from(key >> 3) {
            Ok(number @ 1..=0x1FFF_FFFF) => Ok(Some((number, wire_type))),
            _ => Err(Malformed::FieldNumber),
        }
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
            _ => self.long_varint(),
        }
    }

    fn long_varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for (i, byte) in self.rest.iter().take(VARINT_BYTES_MAX).enumerate() {
            value |= u64::from(byte & 0x7F) << (7 * i);
            if byte & 0x80 == 0 {
                self.rest = &self.rest[i + 1..];
                return Ok(value);
            }
        }
        Err(if self.rest.len() < VARINT_BYTES_MAX {
            Malformed::VarintTruncated
        } else {
            Malformed::VarintTooLong
        })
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

    /// Skips a value.
    #[inline]
    pub(crate) fn skip(&mut self, wire_type: WireType) -> Result<(), Malformed> {
        match wire_type {
            WireType::Varint => self.varint().map(drop),
            WireType::Fixed64 => self.take(8).map(drop),
            WireType::Bytes => self.bytes().map(drop),
            WireType::Fixed32 => self.take(4).map(drop),
        }
    }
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

fn put_long_varint(mut value: u64, out: &mut Vec<u8>) {
    let mut bytes = [0; VARINT_BYTES_MAX];
    for (at, byte) in bytes.iter_mut().enumerate() {
        if value < 0x80 {
            *byte = value as u8;
            out.extend_from_slice(&bytes[..=at]);
            return;
        }
        *byte = value as u8 | 0x80;
        value >>= 7;
    }
}

/// Appends a field's number and wire type.
#[inline]
pub(crate) fn put_key(number: u32, wire_type: WireType, out: &mut Vec<u8>) {
    let wire_type = match wire_type {
        WireType::Varint => 0,
        WireType::Fixed64 => 1,
        WireType::Bytes => 2,
        WireType::Fixed32 => 5,
    };
    put_varint(u64::from(number) << 3 | wire_type, out);
}

/// Appends the output of `fill` with a varint length prefix.
#[inline]
pub(crate) fn put_sized(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    // One length byte nearly always suffices. Otherwise the content is shifted to make room.
    let start = out.len();
    out.push(0);
    fill(out);
    let bytes = out.len() - start - 1;
    if bytes < 0x80 {
        out[start] = bytes as u8;
    } else {
        let mut length = Vec::with_capacity(VARINT_BYTES_MAX);
        put_varint(bytes as u64, &mut length);
        out.splice(start..=start, length);
    }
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

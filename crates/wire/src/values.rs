//! Required, optional and repeated fields.

use crate::{
    error::ProtocolError,
    protobuf::{Key, Reader, Value, WireType, put_key},
};

/// The values of a repeated field, backed by a slice or decoded lazily from a received message.
/// Never allocates.
#[derive(Clone, Copy)]
pub struct Values<'a, T>(Source<'a, T>);

#[derive(Clone, Copy)]
enum Source<'a, T> {
    Slice(&'a [T]),
    /// The message's bytes from the field's first occurrence. They are already validated, so
    /// decoding cannot fail.
    Encoded {
        fields: &'a [u8],
        number: u64,
    },
}

impl<'a, T> Values<'a, T> {
    /// No values.
    pub const NONE: Self = Self(Source::Slice(&[]));

    /// Wraps a slice.
    #[must_use]
    pub const fn new(listed: &'a [T]) -> Self {
        Self(Source::Slice(listed))
    }
}

impl<T> Default for Values<'_, T> {
    fn default() -> Self {
        Self::NONE
    }
}

impl<'a, T: Value<'a>> IntoIterator for Values<'a, T> {
    type Item = T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        Iter(match self.0 {
            Source::Slice(listed) => IterState::Slice(listed.iter()),
            Source::Encoded { fields, number } => IterState::Encoded {
                reader: Reader::new(fields),
                packed: Reader::new(&[]),
                number,
            },
        })
    }
}

impl<'a, T: Value<'a> + PartialEq> PartialEq for Values<'a, T> {
    fn eq(&self, other: &Self) -> bool {
        self.into_iter().eq(*other)
    }
}

impl<'a, T: Value<'a> + std::fmt::Debug> std::fmt::Debug for Values<'a, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(*self).finish()
    }
}

/// An iterator over [`Values`].
#[derive(Clone, Debug)]
pub struct Iter<'a, T>(IterState<'a, T>);

#[derive(Clone, Debug)]
enum IterState<'a, T> {
    Slice(std::slice::Iter<'a, T>),
    Encoded {
        reader: Reader<'a>,
        /// The remainder of the current packed field.
        packed: Reader<'a>,
        number: u64,
    },
}

impl<'a, T: Value<'a>> Iterator for Iter<'a, T> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        match &mut self.0 {
            IterState::Slice(listed) => listed.next().copied(),
            IterState::Encoded {
                reader,
                packed,
                number,
            } => next_encoded(reader, packed, *number).expect("it has been decoded before"),
        }
    }
}

// Out of line, so that `Iter::next` is inlined and an absent field costs no call.
#[inline(never)]
fn next_encoded<'a, T: Value<'a>>(
    reader: &mut Reader<'a>,
    packed: &mut Reader<'a>,
    wanted: u64,
) -> Result<Option<T>, ProtocolError> {
    loop {
        while !packed.rest().is_empty() {
            if let Some(value) = T::read(packed)? {
                return Ok(Some(value));
            }
        }
        match reader.key()? {
            None => return Ok(None),
            Some(key) if key.number() != wanted => reader.skip(key)?,
            Some(key) if key.has(T::WIRE_TYPE) => {
                if let Some(value) = T::read(reader)? {
                    return Ok(Some(value));
                }
            }
            Some(_) => *packed = Reader::new(reader.bytes()?),
        }
    }
}

/// A field's cardinality: a value is required, `Option` is optional, [`Values`] is repeated.
pub(crate) trait Field<'a>: Copy {
    /// The field's state during decoding.
    type Slot: Default;

    /// Reads one occurrence. `fields` begins at its key.
    fn merge(
        slot: &mut Self::Slot,
        key: Key,
        fields: &'a [u8],
        reader: &mut Reader<'a>,
    ) -> Result<(), ProtocolError>;

    /// Returns the field's value at the end of the message.
    fn finish(slot: Self::Slot, name: &'static str) -> Result<Self, ProtocolError>;

    /// Appends each occurrence with its key.
    fn put(&self, number: u32, out: &mut Vec<u8>);
}

impl<'a, T: Value<'a>> Field<'a> for T {
    type Slot = Option<T>;

    #[inline]
    fn merge(
        slot: &mut Option<T>,
        key: Key,
        _: &'a [u8],
        reader: &mut Reader<'a>,
    ) -> Result<(), ProtocolError> {
        if !key.has(T::WIRE_TYPE) {
            return Err(key.mismatch().into());
        }
        // The last occurrence wins.
        *slot = T::read(reader)?.or(*slot);
        Ok(())
    }

    #[inline]
    fn finish(slot: Option<T>, name: &'static str) -> Result<T, ProtocolError> {
        slot.ok_or(ProtocolError::Missing(name))
    }

    #[inline]
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        put_key(number, T::WIRE_TYPE, out);
        self.write(out);
    }
}

impl<'a, T: Value<'a>> Field<'a> for Option<T> {
    type Slot = Self;

    #[inline]
    fn merge(
        slot: &mut Self,
        key: Key,
        fields: &'a [u8],
        reader: &mut Reader<'a>,
    ) -> Result<(), ProtocolError> {
        T::merge(slot, key, fields, reader)
    }

    #[inline]
    fn finish(slot: Self, _: &'static str) -> Result<Self, ProtocolError> {
        Ok(slot)
    }

    #[inline]
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        if let Some(value) = self {
            value.put(number, out);
        }
    }
}

impl<'a, T: Value<'a>> Field<'a> for Values<'a, T> {
    type Slot = Self;

    fn merge(
        slot: &mut Self,
        key: Key,
        fields: &'a [u8],
        reader: &mut Reader<'a>,
    ) -> Result<(), ProtocolError> {
        // Numbers may be packed or unpacked.
        if key.has(T::WIRE_TYPE) {
            T::read(reader)?;
        } else if key.has(WireType::Bytes) {
            let mut packed = reader.nested()?;
            while !packed.rest().is_empty() {
                T::read(&mut packed)?;
            }
        } else {
            return Err(key.mismatch().into());
        }
        if let Source::Slice(_) = slot.0 {
            let number = key.number();
            slot.0 = Source::Encoded { fields, number };
        }
        Ok(())
    }

    fn finish(slot: Self, _: &'static str) -> Result<Self, ProtocolError> {
        Ok(slot)
    }

    #[inline]
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        if !matches!(self.0, Source::Slice([])) {
            put_each(self, number, out);
        }
    }
}

#[inline(never)]
fn put_each<'a, T: Value<'a>>(values: &Values<'a, T>, number: u32, out: &mut Vec<u8>) {
    for value in *values {
        value.put(number, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MessageId, error::Malformed, message::Message};

    fn read(fields: &[u8]) -> Result<MessageId<'_>, ProtocolError> {
        MessageId::read_fields(&mut Reader::new(fields))
    }

    fn ack_set(fields: &[u8]) -> Vec<i64> {
        let id = [&[0x08, 1, 0x10, 1][..], fields].concat();
        read(&id)
            .expect("a message id")
            .ack_set
            .into_iter()
            .collect()
    }

    #[test]
    fn repeated_numbers_may_be_packed_or_unpacked() {
        assert_eq!(ack_set(&[]), []);
        assert_eq!(ack_set(&[0x28, 1, 0x28, 2]), [1, 2]);
        assert_eq!(ack_set(&[0x2a, 3, 1, 0x80, 1]), [1, 128]);
        assert_eq!(ack_set(&[0x2a, 0]), []);
        let minus_one = [0x28, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
        let both = [&[0x28, 9, 0x2a, 2, 8, 7][..], &minus_one].concat();
        assert_eq!(ack_set(&both), [9, 8, 7, -1]);
    }

    #[test]
    fn other_fields_in_between_do_not_matter() {
        // Ledger again, an unknown field, batch size: between the values and behind them.
        assert_eq!(
            ack_set(&[0x28, 1, 0x08, 5, 0x28, 2, 0x7a, 1, 0, 0x30, 4]),
            [1, 2]
        );
    }

    #[test]
    fn bad_values_are_found_when_the_message_is_decoded() {
        let id = |field: &[u8]| [&[0x08, 1, 0x10, 1][..], field].concat();
        let malformed = |field: &[u8]| read(&id(field)).map(|_| ());
        let error = |malformed: Malformed| Err(malformed.into());
        assert_eq!(
            malformed(&[0x2a, 2, 1, 0x80]),
            error(Malformed::VarintTruncated)
        );
        assert_eq!(malformed(&[0x28]), error(Malformed::VarintTruncated));
        assert_eq!(malformed(&[0x2d, 1, 2, 3, 4]), error(Malformed::FieldType));
        // An id within the id that lacks its entry.
        let missing = Err(ProtocolError::Missing("MessageId.entry_id"));
        assert_eq!(malformed(&[0x3a, 2, 0x08, 1]), missing);
    }

    #[test]
    fn last_duplicate_field_wins() {
        let id = read(&[0x08, 1, 0x10, 2, 0x08, 3, 0x18, 4, 0x18, 5]).expect("a message id");
        assert_eq!((id.ledger_id, id.entry_id, id.partition()), (3, 2, 5));
    }

    #[test]
    fn listed_and_received_values_are_the_same() {
        let id = MessageId {
            ack_set: Values::new(&[1, -1]),
            first_chunk_message_id: Values::new(&[MessageId::LATEST]),
            ..MessageId::EARLIEST
        };
        let mut fields = Vec::new();
        id.write_fields(&mut fields);
        let received = read(&fields).expect("a message id");
        assert_eq!(received, id);
        assert_eq!(format!("{received:?}"), format!("{id:?}"));
        assert_ne!(received.ack_set, Values::new(&[1]));
    }
}

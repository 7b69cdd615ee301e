//! The properties of one message.

use std::fmt;

use pelton_broker::{Properties, push_property};

/// The lengths that precede a name and a value.
const LENGTHS_BYTES: usize = 8;

/// The properties of a message: names with values, in the order in which they were set.
#[derive(Clone, Copy)]
pub struct MessageProperties<'a>(Source<'a>);

#[derive(Clone, Copy)]
enum Source<'a> {
    /// In the format of [`Properties`].
    Encoded(&'a [u8]),
    Listed(&'a [(&'a str, &'a str)]),
}

impl<'a> MessageProperties<'a> {
    #[inline(always)]
    pub(crate) fn encoded(bytes: &'a [u8]) -> MessageProperties<'a> {
        MessageProperties(Source::Encoded(bytes))
    }

    /// Returns the value of the last property with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let named = self.iter().filter(|(found, _)| *found == name);
        named.last().map(|(_, value)| value)
    }

    /// Returns an iterator over the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let (encoded, listed): (&[u8], &[_]) = match self.0 {
            Source::Encoded(bytes) => (bytes, &[]),
            Source::Listed(pairs) => (&[], pairs),
        };
        Properties::of(encoded).chain(listed.iter().copied())
    }

    /// Returns `true` if there are no properties.
    #[must_use]
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        match self.0 {
            Source::Encoded(bytes) => bytes.is_empty(),
            Source::Listed(pairs) => pairs.is_empty(),
        }
    }

    /// Returns the encoded size, saturating.
    #[inline]
    pub(crate) fn encoded_bytes(self) -> usize {
        match self.0 {
            Source::Encoded(bytes) => bytes.len(),
            Source::Listed(pairs) => pairs
                .iter()
                .flat_map(|(name, value)| [LENGTHS_BYTES, name.len(), value.len()])
                .fold(0, usize::saturating_add),
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        match self.0 {
            Source::Encoded(bytes) => out.extend_from_slice(bytes),
            Source::Listed(pairs) => {
                for (name, value) in pairs {
                    push_property(out, name, value);
                }
            }
        }
    }
}

/// Returns `properties` followed by one more, encoded in `buffer`.
pub fn with_property<'b>(
    properties: MessageProperties<'_>,
    (name, value): (&str, &str),
    buffer: &'b mut Vec<u8>,
) -> MessageProperties<'b> {
    buffer.clear();
    properties.encode(buffer);
    push_property(buffer, name, value);
    MessageProperties::encoded(buffer)
}

impl Default for MessageProperties<'_> {
    #[inline(always)]
    fn default() -> Self {
        MessageProperties::encoded(&[])
    }
}

impl<'a> From<&'a [(&'a str, &'a str)]> for MessageProperties<'a> {
    fn from(pairs: &'a [(&'a str, &'a str)]) -> Self {
        MessageProperties(Source::Listed(pairs))
    }
}

impl PartialEq for MessageProperties<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for MessageProperties<'_> {}

impl fmt::Debug for MessageProperties<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

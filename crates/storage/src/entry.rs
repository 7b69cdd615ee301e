//! Entries, their metadata, and the ids of topics, subscriptions and commits.

use crate::position::Position;
use crate::shared_body::SharedBody;

/// The guarantee that an entry has before it is receipted and delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// Not retained: an entry is delivered only to consumers that can take it when it is published.
    NonPersistent,
    /// Retained in memory and never written.
    Memory,
    /// Written to the page cache. Survives a process crash.
    Written,
    /// Synced to disk. Survives a power loss.
    #[default]
    Synced,
}

impl Durability {
    /// Returns whether entries and cursors are written to disk.
    #[must_use]
    #[inline]
    pub fn is_stored(self) -> bool {
        matches!(self, Durability::Written | Durability::Synced)
    }
}

/// The durable id of a topic. The broker assigns it and never reuses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicKey(pub u64);

/// The durable id of a subscription. The broker assigns it and never reuses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubKey(pub u64);

/// The dense index of an open topic in one [`crate::Log`]. It is reused after `drop_topic`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicSlot(pub u32);

/// The number of a batch. An append or ack has reached a durability once
/// [`crate::Log::done_through`] is at least its ticket. Ticket 0 is always complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The format of an entry's body. The log stores it and does not interpret it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// Not recorded, as in log format 3.
    #[default]
    Unknown = 0,
    /// The library's framing.
    Native = 1,
    /// A Pulsar message with its metadata, which holds the producer's publish time.
    Pulsar = 2,
}

/// An entry to append: one or more messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewEntry<'a> {
    /// The body, as it will be stored.
    pub body: &'a [u8],
    /// The buffer that `body` lies in, if the log may keep that instead of a copy.
    pub shared: Option<&'a SharedBody>,
    /// The format of the body.
    pub encoding: Encoding,
    /// Number of messages, at least 1.
    pub messages: u32,
    /// Hash of its key, 0 if it has none.
    pub key_hash: u32,
    /// Durable id of the producer.
    pub producer: u64,
    /// Sequence number assigned by the producer.
    pub sequence: u64,
    /// Whether the sequence is tracked for deduplication; see [`crate::Log::last_sequence`].
    pub is_numbered: bool,
    /// Publish time in Unix milliseconds.
    pub publish_ms: u64,
    /// Arrival time in monotonic nanoseconds. Not stored.
    pub arrived_ns: u64,
    /// Earliest delivery time in Unix milliseconds, or 0.
    pub deliver_at_ms: u64,
    /// Expiry time in Unix milliseconds, or 0.
    pub deadline_ms: u64,
    /// Entry-level properties, encoded by the caller. Usually empty.
    pub properties: &'a [u8],
}

impl NewEntry<'_> {
    /// Returns the size of the properties and body.
    #[inline]
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.properties.len() + self.body.len()
    }

    /// Returns the fields that the log indexes.
    #[must_use]
    #[inline]
    pub fn hints(&self) -> Hints {
        Hints {
            key_hash: self.key_hash,
            publish_ms: self.publish_ms,
            deliver_at_ms: self.deliver_at_ms,
            deadline_ms: self.deadline_ms,
        }
    }
}

/// Returns where the first payload starts in a body in the library's format, modulo 8. It
/// follows two lengths, the key, and the attributes if the first length's top bit is set.
#[inline]
#[must_use]
pub fn payload_offset(body: &[u8]) -> usize {
    let &[_, _, _, flags, k0, k1, ..] = body else {
        return 0;
    };
    let key_end = match u16::from_le_bytes([k0, k1]) {
        u16::MAX => 6,
        key_bytes => 6 + usize::from(key_bytes),
    };
    // An event time of 8 bytes, and the properties with their length of 4.
    let properties = (flags >= 0x80).then(|| body.get(key_end + 8)).flatten();
    (key_end + properties.map_or(0, |&low| 4 + usize::from(low))) % 8
}

/// The first payload of an entry in the library's format starts at a multiple of this in memory.
pub(crate) const PAYLOAD_ALIGN: usize = 8;

/// Returns how far the first payload would lie past a multiple of [`PAYLOAD_ALIGN`], if `body` were
/// at `address`. It is 0 for other encodings, which are not read in place.
#[inline(always)]
pub(crate) fn misalignment(address: usize, body: &[u8], encoding: Encoding) -> usize {
    match encoding {
        Encoding::Native => address.wrapping_add(payload_offset(body)) % PAYLOAD_ALIGN,
        _ => 0,
    }
}

/// The fields of an entry that are available without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hints {
    /// Hash of its key, 0 if it has none.
    pub key_hash: u32,
    /// Publish time in Unix milliseconds.
    pub publish_ms: u64,
    /// Earliest delivery time in Unix milliseconds, or 0.
    pub deliver_at_ms: u64,
    /// Expiry time in Unix milliseconds, or 0.
    pub deadline_ms: u64,
}

impl Hints {
    /// Returns whether the entry has a delivery time or deadline.
    #[inline]
    pub(crate) fn is_timed(&self) -> bool {
        self.deliver_at_ms | self.deadline_ms != 0
    }
}

/// The metadata of an entry in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryMeta {
    /// Position in the topic.
    pub position: Position,
    /// Byte offset of the body in its buffer; see [`crate::EntryBuf::body`].
    pub offset: u32,
    /// Length of the body in bytes.
    pub bytes: u32,
    /// Number of messages.
    pub messages: u32,
    /// Hash of its key, 0 if none.
    pub key_hash: u32,
    /// Durable id of the producer.
    pub producer: u64,
    /// Sequence number assigned by the producer.
    pub sequence: u64,
    /// Publish time in Unix milliseconds.
    pub publish_ms: u64,
    /// Arrival time in monotonic nanoseconds, or 0 if read from disk.
    pub arrived_ns: u64,
    /// Append time in monotonic nanoseconds, or 0 if read from disk.
    pub appended_ns: u64,
    /// Earliest delivery time in Unix milliseconds, or 0.
    pub deliver_at_ms: u64,
    /// Expiry time in Unix milliseconds, or 0.
    pub deadline_ms: u64,
    /// Length of the properties, which precede the body; see [`crate::EntryBuf::properties`].
    pub properties_bytes: u32,
    /// Whether the sequence is tracked for deduplication.
    pub is_numbered: bool,
    /// The format of the body.
    pub encoding: Encoding,
}

impl EntryMeta {
    /// Returns the entry for appending it to another log.
    pub(crate) fn to_new<'a>(self, properties: &'a [u8], body: &'a [u8]) -> NewEntry<'a> {
        NewEntry {
            body,
            shared: None,
            encoding: self.encoding,
            messages: self.messages,
            key_hash: self.key_hash,
            producer: self.producer,
            sequence: self.sequence,
            // Sequences are copied separately. An entry would bring back one that is forgotten.
            is_numbered: false,
            publish_ms: self.publish_ms,
            arrived_ns: self.arrived_ns,
            deliver_at_ms: self.deliver_at_ms,
            deadline_ms: self.deadline_ms,
            properties,
        }
    }

    /// Returns an entry of a mapped tail as its producer would have published it, with its sequence id.
    #[inline]
    pub(crate) fn to_published(self, body: &[u8]) -> NewEntry<'_> {
        NewEntry {
            is_numbered: self.is_numbered,
            ..self.to_new(&[], body)
        }
    }

    /// Returns the size of the properties and body.
    #[must_use]
    pub fn payload_bytes(&self) -> u32 {
        self.properties_bytes + self.bytes
    }

    /// Returns the fields that the log indexes.
    #[must_use]
    pub fn hints(&self) -> Hints {
        Hints {
            key_hash: self.key_hash,
            publish_ms: self.publish_ms,
            deliver_at_ms: self.deliver_at_ms,
            deadline_ms: self.deadline_ms,
        }
    }
}

/// The 128-bit hash of an id that a program has given to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdHash(pub [u64; 2]);

/// An entry for [`crate::Log::append_all`].
#[derive(Clone, Copy, Debug)]
pub struct AtomicEntry<'a> {
    /// A durable topic.
    pub slot: TopicSlot,
    /// The entry.
    pub entry: NewEntry<'a>,
    /// The id that the topic remembers with it.
    pub id: Option<IdHash>,
}

/// An ack for [`crate::Log::append_all`].
#[derive(Clone, Copy, Debug)]
pub struct AtomicAck {
    /// A durable topic.
    pub slot: TopicSlot,
    /// One of its cursors.
    pub sub: SubKey,
    /// An entry that exists.
    pub ordinal: u64,
}

//! Messages and their encoding in an entry body.

use std::time::Duration;

use pelton_codec::native::{self, Frame};
pub(crate) use pelton_codec::native::{frame_in_place, framed_bytes};

use crate::port::IdHash;
use crate::{Clock, MessageProperties};

/// The size of the header that precedes each encoded message.
pub(crate) const MESSAGE_HEADER_BYTES: usize = native::HEADER_BYTES;

/// The maximum length of a message key, in bytes.
pub const KEY_BYTES_MAX: usize = native::KEY_BYTES_MAX;

/// The maximum length of a [`Message::id`].
pub const ID_BYTES_MAX: usize = 256;

/// A borrowed message: a payload, optionally with a key, properties, an event time and delivery
/// options.
///
/// A send also takes a bare payload; see [`AsMessage`].
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let topic = engine.topic("orders").open()?;
/// # let mut consumer = topic.subscribe("billing").open()?;
/// # let mut producer = topic.producer().open()?;
/// use std::time::Duration;
///
/// let reminder = pelton::Message::new("payment due")
///     .key("customer-7")
///     .properties(&[("language", "en")])
///     .deliver_after(Duration::from_secs(60));
/// producer.send(reminder)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Message<'a> {
    /// The routing key, at most [`KEY_BYTES_MAX`] bytes.
    pub key: Option<&'a [u8]>,
    /// The application's data.
    pub payload: &'a [u8],
    /// The application's names and values.
    pub properties: MessageProperties<'a>,
    /// When the event happened, in Unix milliseconds, or 0 if that is not set.
    pub event_time_ms: u64,
    pub(crate) intended_ns: u64,
    pub(crate) deliver: Timestamp,
    pub(crate) deadline: Timestamp,
    pub(crate) sequence: Option<u64>,
    pub(crate) id: Option<&'a [u8]>,
}

/// An optional wall-clock time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Timestamp {
    #[default]
    Unset,
    /// Unix milliseconds.
    At(u64),
    /// Milliseconds after the send.
    After(u64),
}

impl Timestamp {
    #[inline]
    fn after(span: Duration) -> Timestamp {
        Timestamp::After(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns Unix milliseconds, or 0 if unset. Reads the clock only for a relative time.
    #[inline]
    pub(crate) fn unix_ms(self, clock: &Clock) -> u64 {
        self.resolve(|| clock.wall_ms())
    }

    /// Like [`Timestamp::unix_ms`], with another source of the present time.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn resolve(self, now_ms: impl FnOnce() -> u64) -> u64 {
        match self {
            Timestamp::Unset => 0,
            Timestamp::At(unix_ms) => unix_ms,
            Timestamp::After(ms) => now_ms().saturating_add(ms),
        }
    }
}

impl<'a> Message<'a> {
    /// Creates a message without a key, from bytes or a string.
    ///
    /// # Examples
    /// ```
    /// let message = pelton::Message::new(b"order 1");
    /// assert_eq!((message.payload, message.key), (&b"order 1"[..], None));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    #[inline]
    pub fn new(payload: &'a (impl AsRef<[u8]> + ?Sized)) -> Message<'a> {
        Message {
            payload: payload.as_ref(),
            ..Message::default()
        }
    }

    /// Replaces the payload. A stage of a pipeline thereby passes on the rest of a message that it
    /// has received, including the [address for its reply](Message::reply_to).
    #[must_use]
    pub fn payload(mut self, payload: &'a (impl AsRef<[u8]> + ?Sized)) -> Message<'a> {
        self.payload = payload.as_ref();
        self
    }

    /// Sets the key, which selects the partition and the consumer of a KeyShared subscription.
    ///
    /// A key has at most [`KEY_BYTES_MAX`] bytes. A batch is dispatched by the key of its first
    /// message, so send mixed keys with [`send_batch_by_key`](crate::Producer::send_batch_by_key).
    #[must_use]
    pub fn key(mut self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Message<'a> {
        self.key = Some(key.as_ref());
        self
    }

    /// Sets the properties, replacing any earlier ones. They count towards the message's size.
    ///
    /// A message with properties or an event time takes 12 more bytes, and 8 for each property.
    #[must_use]
    pub fn properties(mut self, properties: &'a [(&'a str, &'a str)]) -> Message<'a> {
        self.properties = properties.into();
        self
    }

    /// Sets the time at which the event happened, in Unix milliseconds; 0 means none. The engine
    /// does not interpret it.
    #[must_use]
    pub fn event_time_ms(mut self, unix_ms: u64) -> Message<'a> {
        self.event_time_ms = unix_ms;
        self
    }

    /// Sets the intended send time, in nanoseconds of [`Clock::now_ns`]; 0 means now.
    ///
    /// Load generators use this to avoid coordinated omission: it becomes
    /// [`Entry::arrived_ns`](crate::Entry::arrived_ns), from which latency is measured. A batch
    /// uses its earliest time. The value is not written to disk.
    #[must_use]
    pub fn intended_ns(mut self, intended_ns: u64) -> Message<'a> {
        self.intended_ns = intended_ns;
        self
    }

    /// Delays delivery until the given Unix time in milliseconds; 0 means no delay.
    ///
    /// Later messages overtake it, and it joins the order when it is due. An exactly-once stage waits
    /// for it instead. Readers and consumers of the compacted view ignore delays. A
    /// batch uses its latest time. The topic's [`Policy`](crate::Policy) can disable or limit delays.
    /// A delay that does not end at least 100 ms before the topic's TTL is refused as
    /// [`DelayTooLong`](crate::ReceiptError::DelayTooLong).
    #[must_use]
    pub fn deliver_at_ms(mut self, unix_ms: u64) -> Message<'a> {
        self.deliver = Timestamp::At(unix_ms);
        self
    }

    /// Like [`Message::deliver_at_ms`], but relative to the send. Rounds down to milliseconds.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use std::time::Duration;
    /// use pelton::Message;
    ///
    /// let mut consumer = topic.subscribe("billing").open()?;
    /// producer.send(Message::from("later").deliver_after(Duration::from_secs(3600)))?;
    /// producer.send("now")?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"now");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    #[inline]
    pub fn deliver_after(mut self, delay: Duration) -> Message<'a> {
        self.deliver = Timestamp::after(delay);
        self
    }

    /// Sets a deadline as a Unix time in milliseconds; 0 means none.
    ///
    /// An entry that has not been dispatched by its deadline is dropped and counted. A batch uses
    /// its latest deadline, and has none if any of its messages has none. If the topic's policy
    /// also sets a deadline, the earlier one applies.
    #[must_use]
    pub fn deadline_ms(mut self, unix_ms: u64) -> Message<'a> {
        self.deadline = Timestamp::At(unix_ms);
        self
    }

    /// Like [`Message::deadline_ms`], but relative to the send. Rounds down to milliseconds.
    #[must_use]
    #[inline]
    pub fn deadline_after(mut self, span: Duration) -> Message<'a> {
        self.deadline = Timestamp::after(span);
        self
    }

    /// Sets the sequence id used for deduplication.
    ///
    /// The send fails without [`Policy::deduplication_enabled`](crate::Policy::deduplication_enabled). A message is a
    /// duplicate unless its id is higher than all earlier ids under the same producer name. A
    /// duplicate is not stored: its receipt resolves to
    /// [`Position::NOWHERE`](crate::Position::NOWHERE) once the original is durable. Deduplication
    /// survives restarts, crashes and acknowledgment of the original. A batch that has both
    /// duplicates and other messages is refused. Its messages are not compared with each other.
    /// A producer without a
    /// [name](crate::ProducerBuilder::name) is compared only with its own earlier sends.
    ///
    /// After a refusal by the call or in a receipt, the producer stops, because a higher id would make the
    /// resend a duplicate. Its later numbered sends fail with `Closed`, so open a new producer and resend what
    /// follows its [`last_sequence`](crate::Producer::last_sequence). `Full` and `WouldBlock` are no refusals.
    #[must_use]
    pub fn sequence(mut self, sequence: u64) -> Message<'a> {
        self.sequence = Some(sequence);
        self
    }

    /// Makes the send idempotent: if the topic remembers a message with this id, it stores nothing.
    /// The receipt then has the position of that message, and [says so](crate::Receipt::is_duplicate).
    ///
    /// An id has 1 to [`ID_BYTES_MAX`] bytes, and applies to all producers of the topic. It is as durable
    /// as its message, and is remembered for [a time](crate::Topic::set_id_time), also after the
    /// message was acknowledged. Only a hash is kept, so consumers do not see the id.
    ///
    /// A message with an id cannot be part of a batch. Each partition remembers its own ids, so resend a message
    /// with the same key. If it has no key, the id chooses its partition.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let mut producer = engine.topic("jobs").open()?.producer().open()?;
    /// let job = pelton::Message::new("send invoice").id("invoice-42");
    /// let position = producer.send(job)?.wait()?;
    ///
    /// let again = producer.send(job)?;
    /// assert_eq!(again.wait()?, position);
    /// assert!(again.is_duplicate());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn id(mut self, id: &'a (impl AsRef<[u8]> + ?Sized)) -> Message<'a> {
        self.id = Some(id.as_ref());
        self
    }

    /// Returns whether it is nothing but a payload.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_bare(&self) -> bool {
        self.key.is_none()
            && self.intended_ns == 0
            && !self.has_extras()
            && !self.frame().has_attributes()
    }

    /// Returns the hash of the id. It is stored, so the function and its key can never change.
    #[inline]
    pub(crate) fn id_hash(&self) -> Option<IdHash> {
        let hash = siphasher::sip128::SipHasher24::new().hash(self.id?);
        Some(IdHash([hash.h1, hash.h2]))
    }

    /// Returns `true` if the message has a delivery time, a deadline, a sequence or an id.
    #[inline]
    pub(crate) fn has_extras(&self) -> bool {
        !matches!(
            (self.deliver, self.deadline, self.sequence, self.id),
            (Timestamp::Unset, Timestamp::Unset, None, None)
        )
    }

    /// Returns whether it has a delivery time or a deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn has_times(&self) -> bool {
        !matches!(
            (self.deliver, self.deadline),
            (Timestamp::Unset, Timestamp::Unset)
        )
    }

    /// Returns whether it has a delivery time, with which no shared tail takes it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_delayed(&self) -> bool {
        !matches!(self.deliver, Timestamp::Unset)
    }

    /// Returns a copy to pass to a function that is not inlined.
    ///
    /// Once the address of a message is passed to such a function, the compiler keeps the message in
    /// memory on every path, and forgets which of its options the application has set. A send then
    /// has to load and test them all. The copy is made field by field, because the compiler would
    /// replace `*self` by the original.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn for_slow_path(&self) -> Message<'a> {
        Message { ..*self }
    }

    /// Returns the encoded size of the message, including its header.
    #[must_use]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn framed_bytes(&self) -> usize {
        framed_bytes(self.key, self.frame().content_bytes())
    }

    /// Returns the fields that are stored with the message.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn frame(&self) -> Frame<'a> {
        Frame {
            key: self.key,
            payload: self.payload,
            properties: self.properties,
            event_time_ms: self.event_time_ms,
        }
    }

    /// Returns the message at the start of an encoded body, or an empty one if that is malformed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn first_of(body: &'a [u8]) -> Message<'a> {
        // `split` tests the length once for each field of the header. The compiler cannot combine
        // those tests well, but it removes them after this one.
        if body.len() >= framed_bytes(None, 0)
            && let Some((frame, _)) = Frame::split(body)
        {
            return Message::from_frame(frame);
        }
        std::hint::cold_path();
        Message::default()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn from_frame(frame: Frame<'a>) -> Message<'a> {
        Message {
            key: frame.key,
            payload: frame.payload,
            properties: frame.properties,
            event_time_ms: frame.event_time_ms,
            ..Message::default()
        }
    }
}

impl<'a> From<&'a [u8]> for Message<'a> {
    #[inline]
    fn from(payload: &'a [u8]) -> Message<'a> {
        Message::new(payload)
    }
}

impl<'a> From<&Message<'a>> for Message<'a> {
    fn from(message: &Message<'a>) -> Message<'a> {
        *message
    }
}

impl<'a, const N: usize> From<&'a [u8; N]> for Message<'a> {
    #[inline]
    fn from(payload: &'a [u8; N]) -> Message<'a> {
        Message::new(payload)
    }
}

impl<'a> From<&'a Vec<u8>> for Message<'a> {
    #[inline]
    fn from(payload: &'a Vec<u8>) -> Message<'a> {
        Message::new(payload)
    }
}

impl<'a> From<&'a String> for Message<'a> {
    #[inline]
    fn from(payload: &'a String) -> Message<'a> {
        Message::new(payload.as_bytes())
    }
}

impl<'a> From<&'a str> for Message<'a> {
    #[inline]
    fn from(payload: &'a str) -> Message<'a> {
        Message::new(payload.as_bytes())
    }
}

/// The argument of a send: a [`Message`], a reference to one, or a bare payload. That is anything which implements
/// `AsRef<[u8]>`, such as a string or bytes, owned or borrowed.
///
/// The trait is sealed.
pub trait AsMessage: sealed::Sealed {}

impl AsMessage for Message<'_> {}
impl AsMessage for &Message<'_> {}
impl<T: AsRef<[u8]>> AsMessage for T {}

mod sealed {
    use super::Message;

    #[expect(unnameable_types, reason = "that is what seals the trait")]
    pub trait Sealed {
        /// Lets the send of a payload leave out the code for options.
        const IS_PAYLOAD: bool = false;

        fn as_message(&self) -> Message<'_>;
    }

    impl<T: AsRef<[u8]>> Sealed for T {
        const IS_PAYLOAD: bool = true;

        #[cfg_attr(not(debug_assertions), inline(always))]
        fn as_message(&self) -> Message<'_> {
            Message::new(self)
        }
    }

    impl Sealed for Message<'_> {
        #[cfg_attr(not(debug_assertions), inline(always))]
        fn as_message(&self) -> Message<'_> {
            *self
        }
    }

    impl Sealed for &Message<'_> {
        #[cfg_attr(not(debug_assertions), inline(always))]
        fn as_message(&self) -> Message<'_> {
            **self
        }
    }
}

/// Appends a message whose size the caller has checked.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn frame(body: &mut Vec<u8>, message: &Message<'_>) {
    message.frame().encode(body);
}

/// An iterator over the messages of an entry, returned by
/// [`Entry::messages`](crate::Entry::messages).
///
/// Iteration stops at malformed data; see [`Messages::intact`].
///
/// # Encoding
/// An entry body is a sequence of messages without padding. Integers are little-endian, and a key
/// length of `0xFFFF` means no key. The message count and checksum are in the entry's header.
///
/// ```text
/// u32 payload length | u16 key length | key | payload
/// ```
///
/// If a message has properties or an event time, the top bit of its payload length is set, and these
/// fields precede the payload. Each name and each value of a property follows its `u32` length.
///
/// ```text
/// u64 event time | u32 length of the properties | properties
/// ```
#[derive(Clone, Debug)]
pub struct Messages<'a> {
    rest: &'a [u8],
    intact: bool,
    /// A bitmap of the messages to yield; `None` yields all.
    unacked: Option<&'a [u64]>,
    index: u32,
}

impl<'a> Messages<'a> {
    /// Creates an iterator over an encoded body. Malformed input does not cause a panic.
    #[must_use]
    pub fn of(body: &'a [u8]) -> Messages<'a> {
        Messages {
            rest: body,
            intact: true,
            unacked: None,
            index: 0,
        }
    }

    /// Skips the messages whose bit in `unacked` is clear.
    pub(crate) fn only(self, unacked: Option<&'a [u64]>) -> Messages<'a> {
        Messages { unacked, ..self }
    }

    /// Returns the zero-based batch index of the message last yielded.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.index.saturating_sub(1)
    }

    /// Returns `false` if iteration stopped at malformed data.
    #[must_use]
    pub fn intact(&self) -> bool {
        self.intact
    }
}

impl<'a> Iterator for Messages<'a> {
    type Item = Message<'a>;

    #[inline]
    fn next(&mut self) -> Option<Message<'a>> {
        while !self.rest.is_empty() {
            let Some((frame, rest)) = Frame::split(self.rest) else {
                self.rest = &[];
                self.intact = false;
                break;
            };
            self.rest = rest;
            let (word, bit) = (self.index / 64, self.index % 64);
            self.index += 1;
            let selected =
                |unacked: &[u64]| unacked.get(word as usize).copied().unwrap_or(0) >> bit & 1;
            if self.unacked.is_none_or(|unacked| selected(unacked) == 1) {
                return Some(Message::from_frame(frame));
            }
        }
        None
    }
}

impl std::iter::FusedIterator for Messages<'_> {}

/// Returns the hash that KeyShared subscriptions use for `key`, from 1 to 65,535.
///
/// This matches Pulsar: 32-bit Murmur3 with seed 0 and the top bit cleared, modulo 65,536. A result
/// of 0 becomes 1, because 0 means no key.
#[must_use]
pub fn key_hash(key: &[u8]) -> u32 {
    u32::from(crate::port::key_hash(key))
}

/// Returns the partition of a key, as the `Murmur3_32Hash` scheme of Pulsar clients does.
pub(crate) fn partition_of(key: &[u8], partitions: usize) -> usize {
    (crate::port::murmur3_32(key) & 0x7fff_ffff) as usize % partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(messages: &[Message<'_>]) -> Vec<u8> {
        let mut body = Vec::new();
        for message in messages {
            frame(&mut body, message);
        }
        body
    }

    #[test]
    fn messages_round_trip() {
        let long = vec![7u8; 70_000];
        let key = vec![b'k'; KEY_BYTES_MAX];
        let messages = [
            Message::new(b""),
            Message::new(b"payload").key(b""),
            Message::new(b"").key(b"key"),
            Message::new(b"").event_time_ms(u64::MAX),
            Message::new(b"payload").properties(&[("", ""), ("é", "1"), ("é", "2")]),
            Message::new(&long).key(&key),
        ];
        let body = body(&messages);
        assert_eq!(
            body.len(),
            messages.iter().map(Message::framed_bytes).sum::<usize>()
        );
        let mut read = Messages::of(&body);
        assert_eq!(read.by_ref().collect::<Vec<_>>(), messages);
        assert!(read.intact());
    }

    #[test]
    fn the_layout_is_as_documented() {
        assert_eq!(
            body(&[Message::new(b"abc").key(b"k")]),
            b"\x03\0\0\0\x01\0kabc"
        );
        assert_eq!(body(&[Message::new(b"abc")]), b"\x03\0\0\0\xff\xffabc");
        let full = Message::new(b"abc").key(b"k").event_time_ms(7);
        assert_eq!(
            body(&[full.properties(&[("n", "vw")])]),
            b"\x03\0\0\x80\x01\0k\x07\0\0\0\0\0\0\0\x0b\0\0\0\x01\0\0\0n\x02\0\0\0vwabc"
        );
    }

    #[test]
    fn a_truncated_body_is_detected() {
        let second = Message::new(b"second").properties(&[("name", "value")]);
        let messages = [Message::new(b"first").key(b"a"), second];
        let whole = body(&messages);
        let first = messages[0].framed_bytes();
        for cut in 1..whole.len() {
            let mut read = Messages::of(&whole[..cut]);
            assert_eq!(
                read.by_ref().count(),
                usize::from(cut >= first),
                "cut at {cut}"
            );
            assert_eq!(read.intact(), cut == first, "cut at {cut}");
            assert_eq!(read.next(), None);
        }
    }

    #[test]
    fn lengths_beyond_the_body_are_malformed() {
        for bytes in [
            &b"\xff\xff\xff\xff\0\0abc"[..],
            b"\x01\0\0\0\xfe\xffabc",
            b"\x04\0\0\0\xff\xffabc",
        ] {
            let mut read = Messages::of(bytes);
            assert_eq!((read.next(), read.intact()), (None, false));
        }
    }

    #[test]
    fn the_key_hash_matches_pulsar() {
        assert_eq!((key_hash(b""), key_hash(b"order-42")), (1, 41_358));
    }

    #[test]
    fn a_partly_acked_batch_yields_unacked_messages_with_their_indexes() {
        let texts: Vec<String> = (0..70).map(|n| n.to_string()).collect();
        let messages: Vec<_> = texts.iter().map(|text| Message::from(&**text)).collect();
        let body = body(&messages);
        let mut rest = Messages::of(&body).only(Some(&[1 << 3 | 1 << 63, 1 << 1]));
        let mut selected = Vec::new();
        while let Some(message) = rest.next() {
            selected.push((rest.index(), std::str::from_utf8(message.payload).unwrap()));
        }
        assert_eq!(selected, [(3, "3"), (63, "63"), (65, "65")]);
        assert!(rest.intact());
    }
}

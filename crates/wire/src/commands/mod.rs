//! The protocol's commands and their `BaseCommand` envelope.

mod connect;
mod consume;
mod lookup;
mod produce;

pub use connect::{AuthChallenge, AuthData, AuthResponse, Connect, Connected, Ping, Pong};
pub use consume::{
    Ack, AckResponse, AckType, ActiveConsumerChange, CloseConsumer, ConsumerStats,
    ConsumerStatsResponse, Error, Flow, GetLastMessageId, GetLastMessageIdResponse,
    InitialPosition, IntRange, KeySharedMeta, KeySharedMode, LongProperty, Message,
    ReachedEndOfTopic, RedeliverUnacknowledgedMessages, Seek, SubType, Subscribe, Success,
    Unsubscribe, ValidationError,
};
pub use lookup::{
    GetOrCreateSchema, GetOrCreateSchemaResponse, GetSchema, GetSchemaResponse,
    GetTopicsOfNamespace, GetTopicsOfNamespaceResponse, Lookup, LookupOutcome, LookupResponse,
    MetadataOutcome, PartitionedMetadata, PartitionedMetadataResponse, TopicMode, WatchTopicList,
    WatchTopicListClose, WatchTopicListSuccess, WatchTopicUpdate,
};
pub use produce::{
    AccessMode, CloseProducer, Producer, ProducerSuccess, Send, SendError, SendReceipt,
};

use crate::{
    ServerError,
    error::ProtocolError,
    message::{self, Message as _, message},
    protobuf::{Key, NUMBER_MAX, Reader, Value, WireType, put_key, put_varint},
};

/// The side that may send a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// Clients only.
    Client,
    /// Servers only. A client that sends it is disconnected.
    Server,
    /// Both.
    Either,
}

/// Declares [`Command`]. A command's number is also its field number in the envelope.
macro_rules! commands {
    ($($number:literal $name:ident $(<$life:lifetime>)? $wire_name:literal $sender:ident,)+) => {
        /// A command. Field 1 of its envelope names the number, and the field of that number holds it.
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Command<'a> {
            $(#[doc = concat!("Command ", $number, ", ", $wire_name, ".")] $name($name $(<$life>)?),)+
            /// A recognised but unsupported request.
            Unsupported(Unsupported),
        }

        $(impl<'a> From<$name $(<$life>)?> for Command<'a> {
            #[inline]
            fn from(command: $name $(<$life>)?) -> Self {
                Self::$name(command)
            }
        })+

        impl<'a> Command<'a> {
            /// Returns the number of the command.
            #[must_use]
            pub fn number(&self) -> u32 {
                match self {
                    $(Self::$name(_) => $number,)+
                    Self::Unsupported(unsupported) => unsupported.number,
                }
            }

            /// Returns the command's protocol name, for logs.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => $wire_name,)+
                    Self::Unsupported(_) => "REFUSED",
                }
            }

            /// Returns the side that may send the command.
            #[must_use]
            pub fn sender(&self) -> Sender {
                match self {
                    $(Self::$name(_) => Sender::$sender,)+
                    Self::Unsupported(_) => Sender::Client,
                }
            }

            #[inline]
            fn read_body(number: u32, body: Reader<'a>) -> Result<Self, ProtocolError> {
                match number {
                    $($number => read_command::<$name $(<$life>)?>(body),)+
                    _ => Unsupported::read(number, body).map(Self::Unsupported),
                }
            }

            /// Appends the envelope.
            pub(crate) fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$name(command) => put_envelope($number, command, out),)+
                    Self::Unsupported(it) => put_envelope(it.number, &it.request(), out),
                }
            }
        }
    };
}

commands! {
    2 Connect<'a> "CONNECT" Client,
    3 Connected<'a> "CONNECTED" Server,
    4 Subscribe<'a> "SUBSCRIBE" Client,
    5 Producer<'a> "PRODUCER" Client,
    6 Send<'a> "SEND" Client,
    7 SendReceipt<'a> "SEND_RECEIPT" Server,
    8 SendError<'a> "SEND_ERROR" Server,
    9 Message<'a> "MESSAGE" Server,
    10 Ack<'a> "ACK" Client,
    11 Flow "FLOW" Client,
    12 Unsubscribe "UNSUBSCRIBE" Client,
    13 Success<'a> "SUCCESS" Server,
    14 Error<'a> "ERROR" Server,
    15 CloseProducer<'a> "CLOSE_PRODUCER" Either,
    16 CloseConsumer<'a> "CLOSE_CONSUMER" Either,
    17 ProducerSuccess<'a> "PRODUCER_SUCCESS" Server,
    18 Ping "PING" Either,
    19 Pong "PONG" Either,
    20 RedeliverUnacknowledgedMessages<'a> "REDELIVER_UNACKNOWLEDGED_MESSAGES" Client,
    21 PartitionedMetadata<'a> "PARTITIONED_METADATA" Client,
    22 PartitionedMetadataResponse<'a> "PARTITIONED_METADATA_RESPONSE" Server,
    23 Lookup<'a> "LOOKUP" Client,
    24 LookupResponse<'a> "LOOKUP_RESPONSE" Server,
    25 ConsumerStats "CONSUMER_STATS" Client,
    26 ConsumerStatsResponse<'a> "CONSUMER_STATS_RESPONSE" Server,
    27 ReachedEndOfTopic "REACHED_END_OF_TOPIC" Server,
    28 Seek<'a> "SEEK" Client,
    29 GetLastMessageId "GET_LAST_MESSAGE_ID" Client,
    30 GetLastMessageIdResponse<'a> "GET_LAST_MESSAGE_ID_RESPONSE" Server,
    31 ActiveConsumerChange "ACTIVE_CONSUMER_CHANGE" Server,
    32 GetTopicsOfNamespace<'a> "GET_TOPICS_OF_NAMESPACE" Client,
    33 GetTopicsOfNamespaceResponse<'a> "GET_TOPICS_OF_NAMESPACE_RESPONSE" Server,
    34 GetSchema<'a> "GET_SCHEMA" Client,
    35 GetSchemaResponse<'a> "GET_SCHEMA_RESPONSE" Server,
    36 AuthChallenge<'a> "AUTH_CHALLENGE" Server,
    37 AuthResponse<'a> "AUTH_RESPONSE" Client,
    38 AckResponse<'a> "ACK_RESPONSE" Server,
    39 GetOrCreateSchema<'a> "GET_OR_CREATE_SCHEMA" Client,
    40 GetOrCreateSchemaResponse<'a> "GET_OR_CREATE_SCHEMA_RESPONSE" Server,
    64 WatchTopicList<'a> "WATCH_TOPIC_LIST" Client,
    65 WatchTopicListSuccess<'a> "WATCH_TOPIC_LIST_SUCCESS" Server,
    66 WatchTopicUpdate<'a> "WATCH_TOPIC_UPDATE" Server,
    67 WatchTopicListClose "WATCH_TOPIC_LIST_CLOSE" Client,
}

impl<'a> Command<'a> {
    /// Decodes an envelope.
    #[inline]
    pub(crate) fn decode(envelope: &'a [u8]) -> Result<Self, ProtocolError> {
        let (mut number, mut body) = (None, None);
        let mut fields = Reader::new(envelope);
        while let Some(key) = fields.key()? {
            if key.has(WireType::Varint) && key.number() == 1 {
                (number, body) = (u32::read(&mut fields)?, None);
            } else if number.is_some_and(|number| holds_body(key, number)) {
                body = Some(fields.nested()?);
            } else {
                fields.skip(key)?;
            }
        }
        let number = number.ok_or(ProtocolError::Missing("BaseCommand.type"))?;
        // Clients write the type before the body, but protobuf allows any order.
        if body.is_none() {
            body = find(number, Reader::new(envelope))?;
        }
        Self::read_body(number, body.ok_or(ProtocolError::Missing("command body"))?)
    }
}

// One function for all commands would write every byte of the largest for each of them.
#[inline(never)]
fn read_command<'a, T>(mut body: Reader<'a>) -> Result<Command<'a>, ProtocolError>
where
    T: message::Message<'a> + Into<Command<'a>>,
{
    T::read_fields(&mut body).map(T::into)
}

#[inline(never)]
fn put_envelope<'a>(number: u32, body: &impl Value<'a>, out: &mut Vec<u8>) {
    put_key(1, WireType::Varint, out);
    put_varint(u64::from(number), out);
    put_key(number, WireType::Bytes, out);
    body.write(out);
}

/// Returns `true` if `key` is a valid one for the body of command `number`.
#[inline]
fn holds_body(key: Key, number: u32) -> bool {
    let number = u64::from(number);
    key.has(WireType::Bytes) && key.number() == number && (1..=NUMBER_MAX).contains(&number)
}

/// Returns a reader for the last message in field `number`.
fn find(number: u32, mut fields: Reader<'_>) -> Result<Option<Reader<'_>>, ProtocolError> {
    let mut found = None;
    while let Some(key) = fields.key()? {
        match holds_body(key, number) {
            true => found = Some(fields.nested()?),
            false => fields.skip(key)?,
        }
    }
    Ok(found)
}

/// A request for an unsupported feature: transactions or scalable topics. The
/// response is an ERROR with [`CODE`](Self::CODE) and [`text`](Self::text).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsupported {
    /// The number of the command: 50 to 63, 68, 70 to 81.
    pub number: u32,
    /// The request id to respond with.
    pub request_id: u64,
}

message! {
    /// The field shared by all unsupported requests.
    Request {
        1 required request_id: u64,
    }
}

impl Unsupported {
    /// The error code to respond with. Clients retry on other codes and appear to hang.
    pub const CODE: ServerError = ServerError::NotAllowed;

    /// Returns the error message for the client.
    #[must_use]
    pub fn text(&self) -> &'static str {
        match self.number {
            50..=63 => "Transactions are not enabled.",
            _ => "Not supported",
        }
    }

    fn read(number: u32, mut body: Reader<'_>) -> Result<Self, ProtocolError> {
        if !matches!(number, 50..=63 | 68 | 70..=81) {
            return Err(ProtocolError::UnknownCommand(number));
        }
        let request_id = Request::read_fields(&mut body)?.request_id;
        Ok(Self { number, request_id })
    }

    fn request(self) -> Request {
        let request_id = self.request_id;
        Request { request_id }
    }
}

//! Chooses the code of a SEND_ERROR, to which client libraries react differently.
//!
//! | client | `NotAllowed` | `Checksum` | `Persistence` |
//! |---|---|---|---|
//! | Java | fails the message | resends, unless its copy is corrupt | reopens the producer, resends |
//! | C++, Python, Node.js | reconnects, resends | fails the message | reconnects, resends |
//! | Go | ignores all later receipts | reconnects, resends | reconnects, resends |

use pelton_shard::ReceiptState;
use pelton_shard::broker::{Overlap, Refusal, StopOn};
use pelton_wire::ServerError::{self, Checksum, NotAllowed, Persistence};
use pelton_wire::commands::{Send, SendError};

/// A family of client libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientKind {
    Cpp,
    Go,
    /// Reports every SEND_ERROR to its caller and keeps using the producer.
    NeverResends,
    /// Java, and unknown clients.
    Standard,
}

impl ClientKind {
    pub(super) fn from_version(version: &str) -> ClientKind {
        const KNOWN: [(&str, ClientKind); 7] = [
            ("Pulsar-CPP", ClientKind::Cpp),
            ("Pulsar Go", ClientKind::Go),
            ("Pulsar-Go", ClientKind::Go),
            ("pulsar-rs", ClientKind::NeverResends),
            ("magnetar/", ClientKind::NeverResends),
            ("Pulsar-Flex", ClientKind::NeverResends),
            ("pelton-bench", ClientKind::NeverResends),
        ];
        let known = KNOWN.iter().find(|(name, _)| version.starts_with(name));
        known.map_or(ClientKind::Standard, |&(_, kind)| kind)
    }

    /// The refusals that stop this client's producers.
    pub(super) fn stop_on(self) -> StopOn {
        match self {
            ClientKind::NeverResends => StopOn::Quota,
            _ => StopOn::Refusal,
        }
    }

    /// What becomes of this client's batch if it has both duplicates and new messages.
    pub(super) fn overlap(self) -> Overlap {
        match self {
            // No code fails a single send, so the client would resend the batch and block all later ones.
            ClientKind::Go => Overlap::Store,
            _ => Overlap::Refuse,
        }
    }

    /// The code to send in place of `code`. The error text always names the real cause.
    pub(super) fn error_code(self, code: ServerError, is_chunk: bool) -> ServerError {
        match (self, code) {
            (ClientKind::NeverResends, _) => code,
            // Clients report only the last chunk's outcome. If one dropped an earlier chunk, it
            // would report success for a message that no consumer can assemble.
            (_, NotAllowed | Checksum) if is_chunk => Persistence,
            (ClientKind::Cpp, NotAllowed) => Checksum,
            // No code fails a single message. With this one the send timeout does.
            (ClientKind::Go, NotAllowed) => Persistence,
            _ => code,
        }
    }
}

/// A fault in a SEND that the server finds before publishing it.
#[derive(Clone, Copy, Debug)]
pub(super) enum InvalidSend {
    Transaction,
    Replication,
    Checksum,
    Metadata,
}

impl InvalidSend {
    pub(super) fn describe(self) -> (ServerError, &'static str) {
        match self {
            InvalidSend::Transaction => (NotAllowed, "Transactions are not enabled."),
            InvalidSend::Replication => (
                NotAllowed,
                "markers and chosen message ids need geo-replication, which is not supported",
            ),
            InvalidSend::Checksum => (Checksum, "checksum mismatch"),
            InvalidSend::Metadata => (NotAllowed, "malformed metadata or invalid message count"),
        }
    }
}

/// Returns the response to a SEND that is dropped so that the acks behind it can be read.
pub(super) fn dropped_for_acks(send: &Send<'_>) -> SendError<'static> {
    SendError {
        producer_id: send.producer_id,
        sequence_id: send.highest_sequence_id().max(send.sequence_id),
        error: ServerError::ServiceNotReady,
        message: "the producer was closed because its sends waited for memory in front of acks: \
                  open it again, on a connection without consumers",
    }
}

/// Returns the code and text for an entry that was not stored.
pub(super) fn describe(state: ReceiptState) -> Option<(ServerError, &'static str)> {
    Some(match state {
        ReceiptState::Pending | ReceiptState::Stored(_) => return None,
        ReceiptState::Unknown => (
            Persistence,
            "the log failed before the outcome was known: the message may or may not be stored",
        ),
        ReceiptState::Refused(refusal) => match refusal {
            Refusal::DiskFull => (Persistence, "the disk is full"),
            Refusal::NoSegment => (Persistence, "the log cannot create a segment"),
            Refusal::Poisoned => (Persistence, "a write or sync failed: restart the server"),
            Refusal::Fenced => (
                ServerError::ProducerFenced,
                "another producer has exclusive access to the topic",
            ),
            Refusal::BacklogQuota => (
                ServerError::ProducerBlockedQuotaExceededException,
                "the backlog of the topic has reached its quota",
            ),
            Refusal::Closed => (ServerError::ServiceNotReady, "the producer was closed"),
            Refusal::Terminated => (ServerError::TopicTerminated, "the topic was terminated"),
            Refusal::Invalid => (
                NotAllowed,
                "the message is too large, or the batch has over 100,000 messages",
            ),
            Refusal::Malformed => (NotAllowed, "the message is malformed"),
            Refusal::IdMemoryFull | Refusal::IdUnsupported => (
                NotAllowed,
                "the topic cannot remember the id of the message",
            ),
            Refusal::Unclaimed => (
                NotAllowed,
                "the topic is full of messages that nobody has read: subscribe to it, or set a retention or a TTL",
            ),
            Refusal::UnreadLetters => (
                NotAllowed,
                "too many of the topic's dead letters are unread in memory: consume or return them, or give their topic a TTL",
            ),
            Refusal::ViewFull => (
                NotAllowed,
                "the compacted topic has no memory for a new key or a larger value",
            ),
            Refusal::PartlyDuplicate => (
                NotAllowed,
                "the batch has both duplicates and new messages, and none was stored: send the new ones again",
            ),
            Refusal::DelayTooLong => (
                NotAllowed,
                "the delivery delay is longer than the topic's messageTTL or delayedDelivery allows",
            ),
        },
    })
}

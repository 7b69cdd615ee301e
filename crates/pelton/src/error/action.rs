//! The texts and kinds of the errors of requests.

use std::fmt;

use pelton_shard::BackupError;
use pelton_shard::port::MoveError;

use super::ErrorKind as Kind;
use super::request::{WOULD_DEADLOCK, metadata, poisoned};
use super::{Error, Failure};
use crate::SubscriptionKind;
use crate::job_sends::{Refusal, note_refusal};
use crate::ownership::Loss;
use crate::port::RequestError;

const GAP: &str = "entries from that position on were removed; start at Earliest or later, or set a \
    retention that covers it";

/// The operation of a request, which begins the text of its errors. A field is the topic, and a second one
/// the subscription, unless the variant says otherwise.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    OpenTopic(String),
    LookUp(String),
    SetPolicy(String),
    Reserve(String),
    Terminate(String),
    /// With "topic" or "subscription", and its name.
    Delete(&'static str, String),
    OpenProducer(String),
    Forward(String),
    /// With a verb such as "returning", and the topic.
    Letters(&'static str, String),
    Move(String),
    Subscribe(String, String),
    Cursor(String, String),
    Ack(String, String),
    AckCumulatively(String, String),
    FlushAcks(String, String),
    /// With a description of the subscription and its topic.
    Pause(String),
    /// Likewise.
    SetKey(String),
    /// Likewise.
    Retry(String),
    /// With a description of the subscription or the engine.
    SetRate(String),
    ReadStats,
    Balance,
    Backup,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Action::*;
        match self {
            OpenTopic(topic) => write!(f, "opening topic {topic:?}"),
            LookUp(topic) => write!(f, "looking up topic {topic:?}"),
            SetPolicy(topic) => write!(f, "changing the policy of topic {topic:?}"),
            Reserve(topic) => write!(f, "reserving memory for {topic:?}"),
            Terminate(topic) => write!(f, "terminating {topic:?}"),
            Delete(what, name) => write!(f, "deleting {what} {name:?}"),
            OpenProducer(topic) => write!(f, "opening a producer on {topic:?}"),
            Forward(topic) => write!(f, "forwarding to {topic:?}"),
            Letters(verb, topic) => write!(f, "{verb} the dead letters of topic {topic:?}"),
            Move(topic) => write!(f, "moving topic {topic:?}"),
            Subscribe(topic, name) => write!(f, "subscribing {name:?} to {topic:?}"),
            Cursor(topic, name) => write!(f, "accessing the cursor of {name:?} on {topic:?}"),
            Ack(topic, name) => write!(f, "acking on subscription {name:?} of {topic:?}"),
            AckCumulatively(topic, name) => write!(
                f,
                "acking cumulatively on subscription {name:?} of {topic:?}"
            ),
            FlushAcks(topic, name) => {
                write!(f, "flushing acks of subscription {name:?} of {topic:?}")
            }
            Pause(of) => write!(f, "pausing or resuming {of}"),
            SetKey(of) => write!(f, "changing the override of a key in {of}"),
            Retry(of) => write!(f, "retrying the jobs of {of}"),
            SetRate(of) => write!(f, "changing the rate limit of {of}"),
            ReadStats => f.write_str("reading statistics"),
            Balance => f.write_str("using the balancer"),
            Backup => f.write_str("the backup"),
        }
    }
}

impl Action {
    /// Returns an error whose cause and remedy are `why`.
    #[cold]
    pub(crate) fn error(&self, kind: Kind, why: impl fmt::Display) -> Error {
        Error::new(kind, format!("{self} failed: {why}"))
    }

    /// Returns the error of a request that was refused or has no answer.
    #[cold]
    pub(crate) fn failed(&self, failure: Failure) -> Error {
        let kind = match &failure {
            Failure::EngineClosed if matches!(self, Action::FlushAcks(..)) => {
                let why = "the engine is closed; entries with unflushed acks are redelivered after a restart";
                return self.error(Kind::Closed, why);
            }
            Failure::EngineClosed => return self.error(Kind::Closed, failure.describe()),
            Failure::Forked => return self.error(Kind::Forked, failure.describe()),
            Failure::Lost(Loss::NotOwner) => Kind::NotOwner,
            Failure::Lost(Loss::Fenced) => Kind::Fenced,
            Failure::Refused(_) | Failure::UnexpectedReply(_) => Kind::Refused,
        };
        match (self, failure) {
            (Action::FlushAcks(..), failure) => {
                let why = match failure {
                    Failure::Refused(RequestError::Poisoned { error }) => error,
                    other => other.describe(),
                };
                let remedy = "open the engine again; entries with lost acks are redelivered";
                self.error(Kind::Unknown, format_args!("{why}; {remedy}"))
            }
            (Action::Subscribe(..), Failure::Lost(loss)) => {
                let why = match loss {
                    Loss::NotOwner => "this engine does not own the topic",
                    Loss::Fenced => "a newer owner has taken the topic",
                };
                self.error(kind, format_args!("{why}; look it up again"))
            }
            (_, Failure::Refused(cause)) => self.refused(&cause).caused_by(cause),
            (_, failure) => self.error(kind, failure.describe()),
        }
    }

    #[cold]
    pub(crate) fn would_block(&self) -> Error {
        match self {
            Action::Backup => Error::of_backup(BackupError::WouldBlock),
            Action::Move(topic) => Error::of_move(MoveError::WouldBlock {
                topic: topic.clone(),
            }),
            _ => Error::new(
                Kind::WouldBlock,
                format!("{self} would deadlock: {WOULD_DEADLOCK}"),
            ),
        }
    }

    /// Words a refusal for the library's users. The broker's own texts name the options of the server.
    fn refused(&self, cause: &RequestError) -> Error {
        use Action::*;
        use RequestError as Cause;
        if let (OpenProducer(_), Cause::Poisoned { .. } | Cause::BacklogQuota { .. }) =
            (self, cause)
        {
            // A job that opens a producer is not at fault for these.
            note_refusal(Refusal::Error);
        }
        match (self, cause) {
            (_, Cause::NotFound { .. }) => self.not_found(cause),
            (
                OpenTopic(_) | SetPolicy(_) | Terminate(_) | Delete(..) | Subscribe(..) | Pause(_)
                | SetRate(_) | SetKey(_),
                Cause::Metadata { error, .. },
            ) => self.error(Kind::Io, metadata(error)),
            (
                OpenTopic(_) | OpenProducer(_) | Subscribe(..) | Retry(_),
                Cause::Poisoned { error },
            ) => self.error(Kind::Poisoned, poisoned(error)),
            (_, Cause::InvalidOverride { .. }) => self.error(Kind::Invalid, cause),
            (_, Cause::KeyCollision { .. }) => self.error(Kind::Conflict, cause),
            (_, Cause::OverridesFull { .. }) => self.error(Kind::Full, cause),
            (Terminate(_) | Cursor(..) | SetKey(_) | Pause(_), Cause::NotPossible { why, .. }) => {
                self.error(Kind::Unsupported, format_args!("it {why}"))
            }
            // The broker has truncated the name.
            (OpenTopic(_), Cause::InvalidName { name, why, .. }) => {
                OpenTopic(name.clone()).error(Kind::Invalid, format_args!("its name {why}"))
            }
            (
                OpenTopic(_),
                Cause::DurabilityMismatch {
                    name,
                    existing,
                    asked,
                },
            ) => {
                let why = format!(
                    "it has durability {existing:?}, not {asked:?} (requested or default); open it \
                     with durability(Durability::{existing:?}), or delete it first"
                );
                OpenTopic(name.clone()).error(Kind::Conflict, why)
            }
            (OpenTopic(_), Cause::NoDirectory { name, asked }) => {
                let text = format!(
                    "opening topic {name:?} with durability {asked:?} failed: the engine has no \
                     data directory; use Engine::builder(dir), or Durability::Memory"
                );
                Error::new(Kind::Invalid, text)
            }
            (OpenTopic(_), Cause::NotPossible { .. }) => self.error(Kind::Conflict, cause),
            (SetPolicy(_), Cause::InvalidPolicy { why, .. }) => self.invalid_policy(why),
            (
                Reserve(_),
                Cause::ReserveTooLarge {
                    asked,
                    available,
                    limit,
                },
            ) => {
                let why =
                    format!("{asked} bytes exceed the {available} that are available: {limit}");
                self.error(Kind::TooLarge, why)
            }
            (Reserve(_), Cause::NotPossible { why, .. }) => {
                self.error(Kind::Invalid, format_args!("it {why}"))
            }
            (Delete(..), Cause::InUse { users, .. }) => {
                let why = format!("{users} producer(s) or consumer(s) use it; close them first");
                self.error(Kind::Busy, why)
            }
            (Cursor(topic, name), Cause::Poisoned { error }) => {
                seeking(topic, name, Kind::Poisoned, &poisoned(error))
            }
            (Cursor(topic, name), Cause::Gap { .. }) => seeking(topic, name, Kind::Gap, GAP),
            (OpenProducer(topic), _) => self.refused_producer(topic, cause),
            (Subscribe(topic, _), _) => self.refused_consumer(topic, cause),
            _ => self.error(Kind::Refused, cause),
        }
    }

    pub(crate) fn invalid_policy(&self, why: &str) -> Error {
        self.error(Kind::Invalid, format_args!("invalid policy: {why}"))
    }

    fn not_found(&self, cause: &RequestError) -> Error {
        use Action::*;
        let why = match self {
            LookUp(_) | SetPolicy(_) | Reserve(_) => "it was deleted; reopen the topic",
            Terminate(_) => "it was deleted",
            OpenProducer(_) | Subscribe(..) => "the topic was deleted; reopen the topic",
            Delete(..) => "not found; check the name",
            Cursor(..) => "not found; subscribe first",
            Pause(_) => "not found; check the names",
            SetRate(_) | SetKey(_) | Retry(_) => "not found; check the names, or subscribe first",
            Letters(..) => return self.error(Kind::NotFound, cause),
            _ => return self.error(Kind::Refused, cause),
        };
        self.error(Kind::NotFound, why)
    }

    fn refused_producer(&self, topic: &str, cause: &RequestError) -> Error {
        match cause {
            RequestError::Terminated { .. } => self.error(
                Kind::Terminated,
                "the topic was terminated; use another topic",
            ),
            RequestError::ProducerBusy { .. } => self.error(
                Kind::Busy,
                "another producer holds or is waiting for exclusive access; close it, or open \
                 with access ExclusiveWithFencing",
            ),
            RequestError::ProducerFenced { .. } => producer_fenced(topic),
            RequestError::BacklogQuota { .. } => self.error(
                Kind::Full,
                "the backlog quota is exceeded; consume the backlog or raise backlogQuota",
            ),
            _ => self.error(Kind::Refused, cause),
        }
    }

    fn refused_consumer(&self, topic: &str, cause: &RequestError) -> Error {
        match cause {
            // The broker has truncated the name.
            RequestError::InvalidName { name, why, .. } => {
                Action::Subscribe(topic.to_owned(), name.clone())
                    .error(Kind::Invalid, format_args!("the subscription's name {why}"))
            }
            RequestError::ConsumerBusy {
                kind: SubscriptionKind::Exclusive,
                ..
            } => self.error(
                Kind::Busy,
                "it is Exclusive (the default) and already has a consumer; close that one first, \
                 or have both subscribe with kind(SubscriptionKind::Shared)",
            ),
            RequestError::ConsumerBusy {
                kind, consumers, ..
            } => {
                let why = format!(
                    "its {consumers} consumer(s) are {kind:?}; subscribe with \
                     kind(SubscriptionKind::{kind:?}), or close them first"
                );
                self.error(Kind::Busy, why)
            }
            RequestError::TooManyConsumers { limit, .. } => {
                let why = format!(
                    "it is limited to {limit} consumer(s); close one, or raise \
                     max_consumers_per_subscription"
                );
                self.error(Kind::Busy, why)
            }
            RequestError::KeyRanges { why, .. } => {
                self.error(Kind::Conflict, format_args!("{why}; choose unused ranges"))
            }
            RequestError::KeySharedMode { .. } => self.error(
                Kind::Busy,
                "existing consumers use a different KeyShared mode; match their key range and \
                 ordering options, use pools for all or none, or close them first",
            ),
            RequestError::Gap { .. } => self.error(Kind::Gap, GAP),
            _ => self.error(Kind::Refused, cause),
        }
    }
}

fn seeking(topic: &str, subscription: &str, kind: Kind, why: &str) -> Error {
    let text = format!("seeking in subscription {subscription:?} of {topic:?} failed: {why}");
    Error::new(kind, text)
}

pub(crate) fn producer_fenced(topic: &str) -> Error {
    let text = format!(
        "opening an exclusive producer on {topic:?} failed: other producers are attached or the \
         topic epoch is stale; close them, or use WaitForExclusive or ExclusiveWithFencing"
    );
    Error::new(Kind::ProducerFenced, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_gets_its_own_kind_or_is_described() {
        let cause = || RequestError::Poisoned {
            error: "EIO".into(),
        };
        let error = Action::OpenTopic("t".into()).failed(Failure::Refused(cause()));
        assert_eq!(error.kind(), Kind::Poisoned);
        let error = Action::SetPolicy("t".into()).failed(Failure::Refused(cause()));
        let text = format!("changing the policy of topic \"t\" failed: {}", cause());
        assert_eq!(error, Error::new(Kind::Refused, text));
    }
}

//! Every kind of ack and nack.

use pelton_flow::{Question, Received};
use pelton_storage::Position;

use super::{Delay, DeliveryId, SlowJob, SubmittedWrite};

/// A consumer's ack or nack, in the data lane and in the core alike. The rare, large kinds are boxed,
/// so that a lane item stays small.
///
/// An ack need not come from the consumer that holds the entry. Everything else must.
///
/// The server nacks by position, with [`Settlement::Nack`], or else with [`Settlement::NackAll`].
/// The library's consumers name the delivery, with [`Settlement::OfDelivery`], so that a late nack
/// cannot take back a newer delivery of the same entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// Acks an entry.
    Ack(Position),
    /// Acks this many consecutive entries of one ledger, at least 1.
    AckRun(Position, u32),
    /// Acks the message of a batch that has this index.
    AckMessage(Position, u32),
    /// Acks some messages of a batch.
    AckPart(Box<AckPart>),
    /// Acks everything up to and including an entry. Exclusive and Failover only.
    AckCumulative(Position),
    /// Like [`Settlement::AckCumulative`], for the entries strictly between two others, except those that
    /// were overtaken during their delay.
    AckBetween(Box<[Position; 2]>),
    /// Redelivers an entry after a backoff, and raises its redelivery count. For a Pulsar client, an
    /// Exclusive or Failover subscription is rewound to its first unacked entry instead.
    Nack(Position),
    /// Nacks everything that the consumer holds.
    NackAll,
    /// Dead-letters an entry immediately. A subscription without dead letters discards and counts it.
    Reject(Position),
    /// Takes back what would overtake the entries that an ordered consumer has returned since its last
    /// rewind, if any. The consumer gets an [answer](pelton_flow::Account::answer_rewind) in either case.
    Rewind,
    /// Like [`Settlement::NackAll`], with the answer of a [`Settlement::Rewind`]. Only what the application
    /// has received counts as an attempt.
    Redeliver(Received),
    /// Like [`Settlement::Rewind`], for a handler, which has dropped entries even if its nack was ignored.
    RewindAll,
    /// Settles nothing, but asks whether anything is ready for a consumer. The answer is a delivery, or
    /// else a [confirmation](pelton_flow::Notices::confirm_drained).
    AskIfDrained(Question),
    /// Settles nothing, but lets dispatch go on after the [gap](crate::OnGap::Stop) that the consumer has reported.
    PassGap,
    /// Acks deliveries of any consumers together with sends. Its sender is [`crate::ConsumerId::NOBODY`].
    Write(SubmittedWrite),
    /// Settles nothing, but says why a delivery has failed, for the [`crate::ERROR_PROPERTY`] of its dead
    /// letter. It must precede the nack or reject.
    NoteError(Box<(DeliveryId, String)>),
    /// Settles nothing, but gives the flight recorder a job that has taken long.
    NoteSlow(Box<SlowJob>),
    /// An action on one delivery of an entry. It is ignored if the entry has been taken back since, even
    /// if the same consumer holds it again.
    ///
    /// The fields are those of a [`DeliveryId`] and a [`DeliveryOp`], whose padding would enlarge
    /// every lane item.
    OfDelivery {
        /// See [`DeliveryId::ordinal`].
        ordinal: u64,
        /// See [`DeliveryId::number`].
        number: u32,
        /// The action.
        op: DeliveryOp,
    },
}

impl DeliveryId {
    /// Returns the settlement that applies `op` to this delivery.
    #[must_use]
    pub fn with(self, op: DeliveryOp) -> Settlement {
        let DeliveryId { ordinal, number } = self;
        Settlement::OfDelivery {
            ordinal,
            number,
            op,
        }
    }
}

/// The action of a [`Settlement::OfDelivery`]. It applies to all chunks of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOp {
    /// The application has received the entry, which starts its [timeout](crate::Delays::ack_timeout_ms).
    Start,
    /// Keeps the entry from timing out for this long.
    Extend(Delay),
    /// See [`Settlement::Nack`].
    Nack,
    /// Like [`DeliveryOp::Nack`], after this delay from when the shard receives it.
    NackLater(Delay),
    /// Redelivers the entry after this delay, which uses no attempt.
    Postpone(Delay),
    /// Redelivers the entry without raising its redelivery count.
    Release,
    /// See [`Settlement::Reject`].
    Reject,
    /// Marks the message of a batch that has this index. It becomes a dead letter when the batch returns.
    RejectMessage(u32),
    /// A worker of a pool has taken the entry after its deadline or TTL, and has not started it.
    Expired,
    /// Another consumer has skipped the entry because its deadline has passed. That holds for any
    /// delivery of it, so the number is not compared.
    Late,
    /// A worker of a pool returns this many messages that it has not started, which is no attempt
    /// and refunds their rate tokens.
    Unstarted(u32),
    /// A worker of a pool cannot decode the entry. It is rejected, unless that would discard it.
    Undecodable,
}

/// See [`Settlement::AckPart`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckPart {
    /// The entry.
    pub position: Position,
    /// A bit set of the messages that remain unacked. Missing words are 0.
    pub still: Box<[u64]>,
    /// Whether all earlier entries are acked too. Exclusive and Failover only.
    pub cumulative: bool,
}

impl Settlement {
    /// Acks the messages of a batch that are not in the bit set `still`.
    #[must_use]
    pub fn ack_part(position: Position, still: impl Into<Box<[u64]>>) -> Settlement {
        Settlement::AckPart(Box::new(AckPart {
            position,
            still: still.into(),
            cumulative: false,
        }))
    }

    /// Like [`Settlement::ack_part`], and acks all earlier entries.
    #[must_use]
    pub fn ack_through(position: Position, still: impl Into<Box<[u64]>>) -> Settlement {
        let still = still.into();
        if still.is_empty() {
            return Settlement::AckCumulative(position);
        }
        Settlement::AckPart(Box::new(AckPart {
            position,
            still,
            cumulative: true,
        }))
    }

    /// Lengthens the delay that it asks for, if there is one, by the milliseconds that `extra` returns.
    #[inline(always)]
    pub fn lengthen_delay(&mut self, extra: impl FnOnce() -> u32) {
        if let Self::OfDelivery {
            op: DeliveryOp::NackLater(delay @ Delay(1..)) | DeliveryOp::Postpone(delay @ Delay(1..)),
            ..
        } = self
        {
            *delay = Delay::from_ms(delay.as_ms().saturating_add(extra().into()));
        }
    }

    /// Returns the end of what is acked, or `None` if entries are returned instead.
    #[inline(always)]
    pub(crate) fn last_acked(&self) -> Option<Position> {
        match *self {
            Self::Ack(last) | Self::AckMessage(last, _) | Self::AckCumulative(last) => Some(last),
            Self::AckRun(first, entries) => Some(first.last_of(entries.into())),
            Self::AckPart(ref part) => Some(part.position),
            Self::AckBetween(ref bounds) => Some(bounds[1]),
            Self::Nack(_)
            | Self::NackAll
            | Self::Reject(_)
            | Self::Rewind
            | Self::Redeliver(_)
            | Self::OfDelivery { .. }
            | Self::RewindAll
            | Self::AskIfDrained(_)
            | Self::PassGap
            | Self::NoteError(_)
            | Self::NoteSlow(_)
            | Self::Write(_) => None,
        }
    }

    /// Returns whether it only concerns an ack timeout or a time taken, and so leaves the entry
    /// where it is.
    pub(crate) fn is_timing(&self) -> bool {
        matches!(
            self,
            Self::OfDelivery {
                op: DeliveryOp::Start | DeliveryOp::Extend(_),
                ..
            } | Self::NoteSlow(_)
        )
    }

    /// Returns the first entry that it acks, unless it may ack all that precede the last.
    pub(crate) fn first_acked(&self) -> Option<Position> {
        match *self {
            Self::Ack(first) | Self::AckMessage(first, _) | Self::AckRun(first, _) => Some(first),
            Self::AckPart(ref part) if !part.cumulative => Some(part.position),
            _ => None,
        }
    }
}

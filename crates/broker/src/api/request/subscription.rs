//! Operations on a subscription.

use std::collections::BTreeMap;

use pelton_flow::DispatchRate;
use pelton_storage::Position;

use super::{Fence, Handling, InitialPosition, Lookup, Needs, SeekTo, SkipTo, SubscribeLimits};
use crate::api::{ConsumerId, KeyChange, Letter, Pause};

/// The durable subscription whose unacked messages are a topic's compacted view. It has no
/// consumers, and backlog quotas ignore it.
pub const COMPACTION_SUBSCRIPTION: &str = "__compaction";

/// The property of a [`COMPACTION_SUBSCRIPTION`] that its shard keeps up to date.
/// [`SubscriptionOp::SetProperties`] does not remove it.
pub const CONTINUOUS_PROPERTY: &str = "compactsContinuously";

/// The start of the names of the subscriptions through which the admin API reads a topic.
pub const ADMIN_READER_PREFIX: &str = "pelton-admin-reader-";

/// The start of the names of the readers of `pelton consume`.
pub const CONSUME_READER_PREFIX: &str = "pelton-consume-";

/// Text that users attach to a subscription. The engine only stores it.
pub type SubscriptionProperties = BTreeMap<String, String>;

/// The operation of a [`crate::Request::Subscription`].
#[derive(Clone, Debug)]
pub enum SubscriptionOp {
    /// Creates a durable subscription without a consumer, unless it exists. Its name is checked by
    /// [`crate::check_name`]. It is refused if there is a gap after its start.
    Create(InitialPosition),
    /// Like [`SubscriptionOp::Create`], if the limits allow it. It skips gaps.
    CreateWithin(InitialPosition, SubscribeLimits),
    /// Deletes a subscription that has no consumers.
    Delete,
    /// Detaches the consumer of the earlier [`crate::Subscribe`] with this token, if it has one.
    CancelSubscribe(u64),
    /// Moves the cursor, and replies once that is as durable as the topic. Every consumer gets a
    /// [`crate::Effect::Reset`]. Seeks are applied in order.
    Seek(SeekTo, SeekKind),
    /// Acks up to 10,000 of the oldest entries, even if consumers hold them.
    Skip(SkipTo),
    /// Like [`SubscriptionOp::Skip`], but counts the messages as expired.
    Expire(SkipTo),
    /// Acks one entry, and keeps a consumer of the library from receiving it if it is prefetched.
    /// Replies once that is as durable as the topic.
    Cancel(Position),
    /// Finds the last entry that a skip would ack, without changing anything.
    PlanSkip {
        /// The end of the skip.
        to: SkipTo,
        /// The `last` entry of the [`crate::Reply::SkipPlan`] that this request continues.
        after: Option<Position>,
    },
    /// Counts the next few unacked entries, without reading their bodies.
    CountBacklog {
        /// The first entry to consider; `None` for the start.
        from: Option<Position>,
    },
    /// Returns the next few unacked entries, without delivering them.
    ReadBacklog {
        /// The most entries to return. Each comes with its [`crate::EntryStatus`].
        most: u32,
        /// From [`crate::Reply::Entries`]; `None` for the start.
        from: Option<Position>,
        /// Leaves out the entries that cannot have the key with this [stored hash](crate::keys::stored_hash).
        key_hash: Option<u32>,
    },
    /// Appends dead letters for this subscription alone, up to the first that the topic refuses. Replies
    /// with [`crate::Reply::Letters`] once they are synced or in a memory topic, or fails if it took none.
    /// If the log has no room for the first, the request waits for that.
    TakeBack(Vec<Letter>),
    /// Replies once each entry that the subscription has given up so far is in its dead-letter topic, or has
    /// failed to get there.
    AwaitLetters,
    /// Acks dead letters that are returned or discarded. Replies once that is as durable as the topic.
    AckLetters(Vec<Position>),
    /// Applies and flushes acks from a consumer that may have closed. Fails if any is invalid.
    Ack(Acks),
    /// Like [`crate::ConsumerOp::FlushAcks`], for a subscription that need not have a consumer.
    FlushAcks,
    /// Returns the end of the topic and the mark-delete position.
    LastPosition,
    /// Replaces all properties.
    SetProperties(SubscriptionProperties),
    /// Overrides the policy's rate limit. `None` removes the override.
    SetRate(Option<DispatchRate>),
    /// Pauses or resumes dispatch.
    SetPaused(Pause),
    /// Changes the override of one key of a keyed pool.
    SetKey(Box<[u8]>, KeyChange),
    /// Ends the redelivery delays of the next few entries. Replies with [`crate::Reply::Retried`] once that is as
    /// durable as the topic.
    RetryNow(Retries),
}

/// The mode of a [`SubscriptionOp::Seek`]: whether a gap fails it, and whether it acks the entries before its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeekKind {
    /// Skips the gaps after the target.
    Plain,
    /// Is refused if there is a gap after the target.
    Exact,
    /// Like [`SeekKind::Exact`], but the entries before the target stay acked or unacked.
    Rewind,
}

/// The entries of a [`SubscriptionOp::RetryNow`].
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    /// The first to consider; `None` for the start.
    pub from: Option<Position>,
    /// Whether that is the only one.
    pub is_single: bool,
    /// Leaves out those that cannot have the key with this [stored hash](crate::keys::stored_hash).
    pub key_hash: Option<u32>,
}

impl SubscriptionOp {
    pub(super) fn handling<'a>(&'a self, subscription: &'a str) -> Handling<'a> {
        let changes = Handling::changes(Needs::NoLeases);
        let reads = Handling::ordered(Needs::Deliveries);
        let skip = |to, after| Lookup::Skip {
            subscription,
            to,
            after,
        };
        match self {
            Self::Create(initial) | Self::CreateWithin(initial, _) => {
                Handling::changes(Needs::Counts)
                    .behind(Fence::Fenced)
                    .looks_up(Lookup::Start {
                        initial: *initial,
                        unless_exists: None,
                    })
            }
            Self::CancelSubscribe(_) => Handling::changes(Needs::OwnLeases).behind(Fence::Fenced),
            Self::Delete => changes.behind(Fence::Data),
            Self::Seek(to, _) => changes.behind(Fence::Data).looks_up(Lookup::Seek(to)),
            Self::Skip(to) | Self::Expire(to) => changes.looks_up(skip(*to, None)),
            Self::PlanSkip { to, after } => reads.looks_up(skip(*to, *after)),
            // The page that its scan has loaded could be evicted during a wait.
            &Self::CountBacklog { from } => Handling::immediate(Needs::Deliveries)
                .behind(Fence::Data)
                .looks_up(Lookup::Backlog { subscription, from }),
            &Self::ReadBacklog { from, key_hash, .. } => Handling::immediate(Needs::Deliveries)
                .behind(Fence::Data)
                .looks_up(Lookup::Unacked {
                    subscription,
                    from,
                    key_hash,
                }),
            Self::TakeBack(_) => Handling::ordered(Needs::Closed),
            Self::AwaitLetters => reads.behind(Fence::Data),
            Self::AckLetters(_) => Handling::ordered(Needs::NoLeases),
            Self::Ack(acks) => Handling::immediate(Needs::NoLeases)
                .behind(Fence::Data)
                .looks_up(Lookup::Acks(&acks.entries)),
            Self::Cancel(_) => Handling::ordered(Needs::NoLeases).behind(Fence::Data),
            Self::FlushAcks => reads,
            Self::LastPosition => Handling::ordered(Needs::Counts)
                .behind(Fence::Data)
                .looks_up(Lookup::Last(subscription)),
            Self::SetProperties(_) => Handling::ordered(Needs::Closed),
            Self::SetRate(_) | Self::SetPaused(_) => changes,
            // A keyed pool has no lease.
            Self::SetKey(..) => Handling::changes(Needs::Counts),
            &Self::RetryNow(Retries { from, .. }) => Handling::immediate(Needs::OwnLeases)
                .behind(Fence::Data)
                .looks_up(Lookup::Backlog { subscription, from }),
        }
    }
}

/// The acks of a [`SubscriptionOp::Ack`].
#[derive(Clone, Debug)]
pub struct Acks {
    /// The sender.
    pub consumer: ConsumerId,
    /// Whether the acks are cumulative.
    pub cumulative: bool,
    /// Each entry with its unacked messages, as in [`crate::AckPart::still`].
    pub entries: Vec<(Position, Box<[u64]>)>,
}

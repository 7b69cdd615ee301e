//! Operations on a topic.

use std::collections::BTreeSet;
use std::sync::Weak;

use pelton_storage::{Position, ReserveBlocks};

use super::{COMPACTION_SUBSCRIPTION, Handling, Lookup, Needs, SeekTo};
use crate::api::{BacklogQuota, IdWindow, Policy, WriterState};

/// The operation of a [`crate::Request::Topic`].
#[derive(Clone, Debug)]
pub enum TopicOp {
    /// Returns the policy.
    Policy,
    /// Replaces the policy.
    SetPolicy(Box<Policy>),
    /// Like [`TopicOp::SetPolicy`] if the policy is still `expected`. Otherwise changes nothing,
    /// and replies with [`crate::Reply::Policy`].
    ReplacePolicy {
        /// The policy from which the new one was derived.
        expected: Box<Policy>,
        /// The complete policy.
        policy: Box<Policy>,
    },
    /// Sets [`Policy::id_window`].
    SetIdWindow(IdWindow),
    /// Keeps the topic on its shard while an atomic writer exists. Replies with [`crate::Reply::Shard`].
    AddWriter(Weak<WriterState>),
    /// Replaces the policy, except for its [overridden](crate::FoundTopic::overridden) fields.
    ApplyPolicy {
        /// The new values.
        policy: Box<Policy>,
        /// An age limit of the backlog whose action differs from that of the size limit.
        age_quota: Option<BacklogQuota>,
        /// The fields that are no longer overridden.
        revert: BTreeSet<String>,
    },
    /// Raises the topic's reserve to this many bytes. Replies with [`crate::Reply::Bytes`]: 0, or else the
    /// bytes for which the request has to bring blocks. In that case it has changed nothing.
    Reserve(u64, ReserveBlocks),
    /// Terminates the topic: publishes are refused, and the backlog is still delivered.
    Terminate,
    /// Refuses the producers of this name that wait for exclusive access. Attached ones are
    /// unaffected.
    CancelProducer(String),
    /// Undoes the earlier [`crate::OpenProducer`] with this token, whether it waits or has attached.
    CancelOpen(u64),
    /// Makes the shard keep the compacted view up to date, or deletes the view.
    SetCompaction(bool),
    /// Returns the next few entries of the compacted view, without delivering them.
    ReadCompacted {
        /// From [`crate::Reply::Entries`]; `None` for the start.
        from: Option<Position>,
    },
    /// Removes messages from the compacted view. Replies once that is as durable as the topic.
    Compact {
        /// Each entry with the messages that stay, as in [`crate::AckPart::still`].
        entries: Vec<(Position, Box<[u64]>)>,
        /// If true, those stay too that a subscription which reads the view still needs: its consumer
        /// may hold the values that they delete.
        are_tombstones: bool,
    },
    /// Reports that a job has removed everything that the entries up to this position supersede. Those
    /// entries may then leave the view at their deadlines.
    EndCompaction(Position),
    /// Returns the size of the entries after a position, or of all entries.
    BytesAfter(Option<Position>),
    /// Returns the size of the compacted view up to and including a position.
    CompactedSize(Position),
    /// Returns when the entry arrived that a seek would reach.
    PublishTime(SeekTo),
    /// Replies once all entries with receipts are synced, if the topic is durable.
    Sync,
    /// Returns the statistics.
    Stats,
    /// Explains the stalled subscriptions.
    Explain,
}

impl TopicOp {
    pub(super) fn handling(&self) -> Handling<'_> {
        match self {
            Self::Policy | Self::AddWriter(_) => Handling::ordered(Needs::Nothing),
            Self::SetPolicy(_)
            | Self::ReplacePolicy { .. }
            | Self::SetIdWindow(_)
            | Self::ApplyPolicy { .. }
            | Self::Terminate => Handling::changes(Needs::Closed),
            Self::SetCompaction(_) => Handling::changes(Needs::NoLeases),
            Self::CancelProducer(_) | Self::CancelOpen(_) | Self::Reserve(..) => {
                Handling::ordered(Needs::Counts)
            }
            // What the scans of these two have loaded could be evicted during a wait.
            Self::ReadCompacted { from } => {
                Handling::immediate(Needs::Closed).looks_up(Lookup::Unacked {
                    key_hash: None,
                    subscription: COMPACTION_SUBSCRIPTION,
                    from: *from,
                })
            }
            Self::Compact { entries, .. } => {
                Handling::immediate(Needs::Closed).looks_up(Lookup::Acks(entries))
            }
            Self::EndCompaction(_) => Handling::immediate(Needs::Closed),
            Self::BytesAfter(_) => Handling::ordered(Needs::Deliveries),
            Self::PublishTime(of) => {
                Handling::immediate(Needs::Deliveries).looks_up(Lookup::Seek(of))
            }
            Self::Stats | Self::CompactedSize(_) => Handling::immediate(Needs::Deliveries),
            // A sync covers only the entries of a shared tail that the shard has found.
            Self::Sync => Handling::immediate(Needs::Counts),
            Self::Explain => Handling::immediate(Needs::Nothing),
        }
    }
}

//! Operations on a topic that is addressed by name.

use std::collections::BTreeSet;

use pelton_storage::Durability;

use super::{Fence, Handling, NameChange, Needs};
use crate::api::{InheritedPolicy, SubscriptionSettings};

/// The operation of a [`crate::Request::Named`].
#[derive(Clone, Debug)]
pub enum NamedOp {
    /// Opens a topic, whose name is checked by [`crate::check_name`]. A new one is created together
    /// with its subscriptions and policy in one metadata write, so neither a publish nor a crash
    /// can come between them.
    Create {
        /// Must match the durability of an existing topic.
        durability: Durability,
        /// Durable subscriptions, at the earliest position. Ignored if the topic exists.
        subscriptions: BTreeSet<String>,
        /// The settings of those subscriptions.
        subscription_settings: Box<SubscriptionSettings>,
        /// `None` for the default. Ignored if the topic exists.
        policy: Option<Box<InheritedPolicy>>,
        /// Becomes [`crate::FoundTopic::is_partition`]. Ignored if the topic exists.
        is_partition: bool,
    },
    /// Looks up a topic without creating it.
    Find,
    /// Deletes a topic that has neither producers nor consumers, with its subscriptions.
    Delete,
    /// The first step of deleting several topics at once. Fails like [`NamedOp::Delete`], or replies
    /// like [`NamedOp::Find`]. The topic's requests and moves then wait as they do for a write of its
    /// record, until [`NamedOp::FinishDelete`].
    PrepareDelete,
    /// Must follow every [`NamedOp::PrepareDelete`] that has succeeded.
    FinishDelete {
        /// Whether [`crate::ShardOp::DeleteRecords`] has succeeded. If not, the topic stays.
        is_committed: bool,
    },
}

impl NamedOp {
    pub(super) fn handling(&self) -> Handling<'_> {
        match self {
            Self::Create { .. } => Handling::ordered(Needs::Counts)
                .changes_name(NameChange::Take)
                .opens(),
            Self::Find => Handling::ordered(Needs::Counts),
            Self::Delete => Handling::changes(Needs::Closed)
                .changes_name(NameChange::Free)
                .behind(Fence::Data),
            Self::PrepareDelete => Self::Delete.handling().opens(),
            Self::FinishDelete { .. } => {
                Handling::immediate(Needs::Closed).changes_name(NameChange::Free)
            }
        }
    }
}

//! The kinds of subscription.

/// How the consumers of a subscription share its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum SubscriptionKind {
    /// One consumer receives all entries in order.
    #[default]
    Exclusive,
    /// One active consumer receives all entries in order. The others are on standby.
    Failover,
    /// Any number of consumers, round robin among those with permits.
    Shared,
    /// Any number of consumers; entries of one key go to one of them, in order.
    #[serde(rename = "Key_Shared")]
    KeyShared,
}

impl SubscriptionKind {
    /// Returns whether one consumer at a time receives all entries in order.
    #[must_use]
    pub fn is_single(self) -> bool {
        matches!(
            self,
            SubscriptionKind::Exclusive | SubscriptionKind::Failover
        )
    }
}

//! Which limit on attempts applies to a consumer.

use super::Policy;

/// Where a consumer's limit on attempts comes from. It is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AttemptLimit {
    /// The limits of [`Policy::dead_letter`]. On an Exclusive or Failover subscription they apply only
    /// with a backoff or an ack timeout.
    #[default]
    Policy,
    /// The limits of the policy, or this many deliveries if it has none.
    PolicyOr(u32),
    /// This many deliveries, whatever the policy says.
    Own(u32),
    /// None, whatever the policy says.
    Unlimited,
}

/// The limits that are in effect, as in [`DeadLetter`](super::DeadLetter). At least one is not 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) max_deliveries: u32,
    pub(crate) max_redeliver_count: u32,
}

impl Limits {
    pub(crate) fn deliveries(max_deliveries: u32) -> Limits {
        Limits {
            max_deliveries,
            max_redeliver_count: 0,
        }
    }

    pub(crate) fn of(policy: &Policy) -> Option<Limits> {
        let limits = policy.dead_letter.as_ref().map(|it| Limits {
            max_deliveries: it.max_deliveries,
            max_redeliver_count: it.max_redeliver_count,
        });
        limits.filter(|it| it.max_deliveries > 0 || it.max_redeliver_count > 0)
    }
}

impl AttemptLimit {
    /// Returns whether there is a limit even if the policy has none.
    pub(crate) fn is_named(self) -> bool {
        matches!(self, Self::PolicyOr(_) | Self::Own(_))
    }

    pub(crate) fn under(self, policy: &Policy) -> Option<Limits> {
        match self {
            Self::Policy => Limits::of(policy),
            Self::PolicyOr(most) => Limits::of(policy).or(Some(Limits::deliveries(most))),
            Self::Own(most) => Some(Limits::deliveries(most)),
            Self::Unlimited => None,
        }
    }
}

//! Access rights.

use serde::{Deserialize, Serialize};

/// An access right that applies to every topic in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Right {
    Produce,
    Consume,
    /// Create, configure and delete topics, and grant rights.
    Admin,
    /// This and the following rights concern features that the server lacks, so they allow nothing.
    /// They are stored because provisioning tools grant them together with the others.
    Functions,
    Sources,
    Sinks,
    Packages,
}

impl Right {
    /// Any right is enough to list and look up topics.
    pub(crate) const ANY: &[Right] = &[Right::Produce, Right::Consume, Right::Admin];
}

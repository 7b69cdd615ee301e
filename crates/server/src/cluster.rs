//! The name of the only cluster.

use std::fmt;

use serde::Serialize;

/// The name that scripts for a single Pulsar broker use for its cluster.
const ALIAS: &str = "standalone";

/// Routes below `/admin/v2/brokers`, which would hide the list of a cluster's brokers.
const RESERVED: [&str; 6] = [
    "configuration",
    "dispatchRate",
    "health",
    "leaderBroker",
    "ready",
    "version",
];

/// The name of the server's cluster in the admin API and in metrics. The default is `pelton`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterName(String);

impl ClusterName {
    /// Validates a name.
    ///
    /// # Errors
    /// The name is not one that Pulsar allows, or is that of an admin route.
    pub fn parse(name: &str) -> Result<ClusterName, String> {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-=:._".contains(it);
        if name.is_empty() || !name.chars().all(is_allowed) {
            Err("expected letters, digits and -=:._".to_owned())
        } else if RESERVED.contains(&name) || [".", ".."].contains(&name) {
            Err("that name has another meaning in the paths of the admin API".to_owned())
        } else {
            Ok(ClusterName(name.to_owned()))
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether a request that names this cluster means ours.
    pub(crate) fn matches(&self, name: &str) -> bool {
        name == self.0 || name == ALIAS
    }
}

impl Default for ClusterName {
    fn default() -> ClusterName {
        ClusterName("pelton".to_owned())
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

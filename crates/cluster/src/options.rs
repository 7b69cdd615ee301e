//! Configuration of a node.

use std::fmt;
use std::path::PathBuf;

use pelton_shard::log;

use crate::error::{Error, Result};

/// The number of logical shards of a new cluster. It divides evenly among 2, 3, 4 and 6 nodes.
pub const SHARDS_DEFAULT: u32 = 12;

/// The largest number of logical shards.
pub const SHARDS_MAX: u32 = 1_024;

/// The default size of a segment in a cluster. A takeover replays the whole log, so it is kept short.
pub const SEGMENT_BYTES: u32 = 8 << 20;

/// The default size of a log beyond which entries move to packs.
pub const LOG_BYTES: u64 = 8 << 20;

/// Where a cluster keeps its data, and how this node reaches it.
#[derive(Clone, Default)]
pub struct Options {
    /// The URLs of the NATS servers. A URL can have a user and password, or a token as its user.
    pub servers: Vec<String>,
    /// A NATS credentials file, with a JWT and its key.
    pub credentials: Option<PathBuf>,
    /// CA certificates for NATS, PEM. TLS is then required.
    pub tls_ca: Option<PathBuf>,
    /// A client certificate chain for NATS and its key, PEM.
    pub tls_identity: Option<(PathBuf, PathBuf)>,
    /// `s3://BUCKET/PREFIX`. The `AWS_*` environment variables give the endpoint and credentials.
    pub object_store: String,
    /// The name of the cluster, which prefixes its streams and subjects.
    pub name: String,
    /// The name of this node in reports.
    pub node: String,
    /// The number of logical shards. `None` accepts that of an existing cluster.
    pub shards: Option<u32>,
    /// The most logical shards that this node owns at once. `None` is all.
    pub capacity: Option<u32>,
    /// The memory of those shards together, in bytes.
    pub memory_limit: Option<u64>,
    /// Whether the node authenticates its clients. If a live node does, a new one must too.
    pub authenticates: bool,
    /// A directory for the copies of recent segments. They have no names, and vanish with the process.
    pub cache: PathBuf,
}

/// Omits the URLs, which can hold passwords.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("name", &self.name)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl Options {
    /// Returns the most of a cluster's `shards` that the node owns at once.
    pub(crate) fn owned_max(&self, shards: u32) -> u32 {
        shards.min(self.capacity.unwrap_or(u32::MAX))
    }

    /// Returns the number of messages, each of up to 1 MiB, that a replay asks for at once. They get
    /// half of the shard's memory, because a batch is also held joined, decompressed and decoded.
    pub(crate) fn read_ahead(&self, shards: u32) -> usize {
        let share =
            self.memory_limit.unwrap_or(u64::MAX) / u64::from(self.owned_max(shards).max(1));
        ((share / 2) >> 20).clamp(1, 32) as usize
    }

    pub(crate) fn check(&self) -> Result<()> {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let problem = if !(1..=64).contains(&self.name.len())
            || !self.name.bytes().all(is_name_byte)
        {
            format!(
                "the name of a cluster is 1 to 64 letters, digits, '-' and '_', not {:?}",
                self.name
            )
        } else if !(1..=255).contains(&self.node.len()) || self.node.contains(char::is_control) {
            format!(
                "the name of a node is 1 to 255 printable bytes, not {:?}",
                self.node
            )
        } else if let Some(shards) = self.shards.filter(|it| !(1..=SHARDS_MAX).contains(it)) {
            format!("a cluster has 1 to {SHARDS_MAX} logical shards, not {shards}")
        } else if self.servers.is_empty() {
            "a cluster needs the URL of at least one NATS server".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::Options(problem))
    }
}

/// Returns whether a test has turned off a safeguard, `lease` or `fence`, to show that its checker
/// notices.
///
/// Only the binary with debug assertions that `tests/cluster/build_unsafe.sh` builds can do
/// that. The script names the variable at compile time, so no other build has one to read.
pub(crate) fn is_disabled(safeguard: &str) -> bool {
    let variable = option_env!("PELTON_BUILD_UNSAFE_SWITCH").filter(|_| cfg!(debug_assertions));
    let list = variable.and_then(|name| std::env::var(name).ok());
    let is_disabled = list.is_some_and(|list| list.split(',').any(|it| it == safeguard));
    if is_disabled {
        log!(WARN, "safeguard_off", "the {safeguard} is turned off");
    }
    is_disabled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_ahead_fits_the_memory_of_a_shard() {
        for (mib, capacity, expected) in [
            (None, None, 32),
            (Some(240), None, 10),
            (Some(124), Some(2), 31),
            (Some(4_096), Some(2), 32),
        ] {
            let options = Options {
                memory_limit: mib.map(|it: u64| it << 20),
                capacity,
                ..Options::default()
            };
            assert_eq!(options.read_ahead(12), expected, "{mib:?}");
        }
    }
}

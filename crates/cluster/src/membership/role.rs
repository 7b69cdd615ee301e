//! The role of a connection to a cluster, and its preconditions in NATS.

use futures_util::TryStreamExt as _;

use crate::error::{Error, Result};
use crate::jetstream::nats::{Nats, current_bounds};
use crate::log::JetStream;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Role {
    /// Creates the cluster if it does not exist.
    Node,
    /// The cluster must be new.
    Import,
    /// The cluster must exist.
    Backup,
}

impl Role {
    /// Refuses what NATS holds, or lacks, before anything is created there.
    pub(crate) async fn check(self, nats: &Nats, cluster: &str) -> Result<()> {
        let buckets = ["leases", "catalog"].map(|it| format!("KV_{cluster}-{it}"));
        let is_own = |name: &String| {
            let shard = name.rsplit('-').next().and_then(|it| it.parse().ok());
            buckets.contains(name) || shard.is_some_and(|it| *name == JetStream::name(cluster, it))
        };
        let problem = match self {
            Role::Node => return Ok(()),
            Role::Import => match find_written(nats, is_own).await? {
                Some(name) => format!(
                    "exists, with stream {name}; use another name, or first delete its streams and objects"
                ),
                None => return Ok(()),
            },
            Role::Backup => match find_written(nats, |it| *it == buckets[0]).await? {
                Some(_) => return Ok(()),
                None => "does not exist; check its name and the NATS account".to_owned(),
            },
        };
        Err(Error::Options(format!("cluster {cluster:?} {problem}")))
    }
}

/// Returns a stream whose name `matches` and that has ever had a message.
async fn find_written(nats: &Nats, matches: impl Fn(&String) -> bool) -> Result<Option<String>> {
    let names = nats.jetstream.stream_names().try_collect::<Vec<_>>().await;
    let mut names = names.map_err(|it| Error::nats("list streams", it))?;
    names.retain(matches);
    for name in names {
        let stream = nats.jetstream.get_stream(&name).await;
        let bounds = current_bounds(stream.map(|it| it.cached_info().clone()));
        let bounds = bounds.map_err(|it| Error::nats(format_args!("query stream {name}"), it))?;
        if bounds.end > 1 {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

//! Creates a cluster with the contents of a data directory.

use std::sync::Arc;

use pelton_shard::{KvWrite, Volume};

use crate::error::{Error, Result};
use crate::options::Options;
use crate::session::Session;
use crate::threads::Threads;
use crate::view::{Lease, SETTINGS_KEY, to_json};

/// A new cluster, which no node can join until [`Import::finish`].
#[derive(Debug)]
pub struct Import {
    session: Arc<Session>,
    threads: Threads,
}

impl Import {
    /// Creates the cluster.
    ///
    /// # Errors
    /// It exists, or [`Node::connect`](crate::Node::connect) would fail.
    pub fn begin(options: Options) -> Result<Import> {
        let threads = Threads::start()?;
        let session = threads.run(Session::open(options, threads.data.clone(), true, |_| {
            Ok(())
        }))?;
        Ok(Import { session, threads })
    }

    /// Calls `fill` with the empty volume of a logical shard.
    ///
    /// # Errors
    /// NATS or the object store fails, or `fill` does.
    pub fn fill<T>(
        &self,
        shard: u32,
        fill: impl FnOnce(&dyn Volume) -> Result<T, String>,
    ) -> Result<T> {
        let first = Lease {
            epoch: 1,
            ..Lease::default()
        };
        let (session, lease) = (Arc::clone(&self.session), first.clone());
        let volume = self
            .threads
            .run(async move { session.open_volume(shard, &lease).await })?;
        let filled = fill(&volume).map_err(Error::Local);
        volume.close(Error::Closed);
        let (session, lease) = (
            Arc::clone(&self.session),
            Lease {
                reached: volume.sequence(),
                ..first
            },
        );
        self.threads.run(async move {
            let store = |it: &mut Lease| std::mem::replace(it, lease.clone()) != lease;
            Ok(session.edit_lease(shard, store).await)
        })?;
        filled
    }

    /// Stores the records that all nodes share, and opens the cluster to nodes.
    ///
    /// # Errors
    /// NATS fails.
    pub fn finish(self, records: Vec<KvWrite>) -> Result<()> {
        let session = Arc::clone(&self.session);
        self.threads.run(async move {
            for record in records {
                session.write_record(record, 0).await?;
            }
            let (mut settings, revision) = session.view.borrow().settings().ok_or(Error::Closed)?;
            settings.is_importing = false;
            let updated = session
                .leases
                .update(SETTINGS_KEY, to_json(&settings), revision)
                .await?;
            updated.map(drop).ok_or_else(|| {
                Error::nats("finish the import", "the cluster's settings have changed")
            })
        })
    }
}

//! Creates a cluster with the contents of a data directory or of a backup.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pelton_shard::{KvWrite, Volume};

use crate::backup::{Backup, TRANSFERS};
use crate::error::{Error, Result};
use crate::jetstream::nats::retry_during_election;
use crate::log::{Log, Part, Record};
use crate::membership::role::Role;
use crate::membership::session::Session;
use crate::membership::view::{FORMAT, Ownership, SETTINGS_KEY, to_json};
use crate::node::space::keep_space;
use crate::objects::retry_briefly;
use crate::options::Options;
use crate::task::boxed;
use crate::threads::Threads;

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
        let session = threads.run(Session::open(
            options,
            threads.data.clone(),
            Role::Import,
            |_| Ok(()),
        ))?;
        threads
            .data
            .bulk
            .spawn(boxed(keep_space(Arc::clone(&session))));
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
        let first = Ownership {
            epoch: 1,
            ..Ownership::default()
        };
        let (session, ownership) = (Arc::clone(&self.session), first.clone());
        let volume = self
            .threads
            .run(async move { session.open_volume(shard, &ownership).await })?;
        let filled = fill(&volume).map_err(Error::Local);
        volume.close(Error::Closed);
        self.store_ownership(shard, first.epoch, volume.sequence())?;
        filled
    }

    fn store_ownership(&self, shard: u32, epoch: u64, reached: u64) -> Result<()> {
        let (session, ownership) = (
            Arc::clone(&self.session),
            Ownership {
                epoch,
                reached,
                ..Ownership::default()
            },
        );
        self.threads.run(async move {
            let store = |it: &mut Ownership| std::mem::replace(it, ownership.clone()) != ownership;
            session.edit_ownership(shard, store).await;
            Ok(())
        })
    }

    /// Stores the records that all nodes share, and opens the cluster to nodes.
    ///
    /// # Errors
    /// NATS fails.
    pub fn finish(self, records: Vec<KvWrite>) -> Result<()> {
        self.finish_as(None, records)
    }

    /// `format` replaces that of a new cluster.
    fn finish_as(self, format: Option<u8>, records: Vec<KvWrite>) -> Result<()> {
        let session = Arc::clone(&self.session);
        self.threads.run(async move {
            for record in records {
                retry_during_election(|| create_record(&session, &record)).await?;
            }
            let (mut settings, revision) = session.view.borrow().settings().ok_or(Error::Closed)?;
            settings.is_importing = false;
            settings.format = format.unwrap_or(settings.format);
            let update = || {
                session
                    .leases
                    .update(SETTINGS_KEY, to_json(&settings), revision)
            };
            // A conflict can be with an earlier attempt.
            retry_during_election(update).await?;
            let stored = session.view.borrow().settings();
            stored
                .filter(|(it, _)| !it.is_importing)
                .map(drop)
                .ok_or_else(|| {
                    Error::nats("finish the import", "the cluster's settings have changed")
                })
        })
    }
}

/// Succeeds also if an earlier attempt has arrived.
async fn create_record(session: &Session, record: &KvWrite) -> Result<()> {
    let written = session.write_record(record.clone(), 0).await;
    match session.records.borrow().0.contains_key(&record.key) {
        true => Ok(()),
        false => written.map(drop),
    }
}

/// Creates a cluster from a directory that [`back_up`](crate::back_up) has written. Returns its number of
/// logical shards.
///
/// # Errors
/// The backup is damaged or incomplete, or [`Import::begin`] fails; no cluster is then created. After a
/// later failure of NATS or the object store, nodes refuse to join.
pub fn restore(mut options: Options, dir: &Path) -> Result<u32> {
    let backup = Arc::new(Backup::open(dir)?);
    let (shards, format) = (backup.shards(), backup.contents.format);
    if format > FORMAT {
        return Err(Error::Backup(format!(
            "{dir:?} holds a cluster of format {format}; restore it with a later release"
        )));
    }
    if let Some(asked) = options.shards.replace(shards).filter(|it| *it != shards) {
        return Err(Error::Options(format!(
            "the backup has {shards} logical shards, not {asked}; that number cannot change"
        )));
    }
    let import = Import::begin(options)?;
    for (shard, &epoch) in (0..).zip(&backup.contents.epochs) {
        let (session, backup) = (Arc::clone(&import.session), Arc::clone(&backup));
        let reached = import
            .threads
            .run(async move { restore_shard(&session, &backup, shard, epoch).await })?;
        import.store_ownership(shard, epoch, reached)?;
    }
    let records = backup.contents.records.iter().cloned();
    let records = records.map(|(key, it)| KvWrite {
        key,
        value: Some(it),
    });
    import.finish_as(Some(format), records.collect())?;
    Ok(shards)
}

/// Returns the last sequence of the new log. The epoch is kept because it is part of the objects' names.
async fn restore_shard(session: &Session, backup: &Backup, shard: u32, epoch: u64) -> Result<u64> {
    let (records, packs) = (backup.log(shard)?, &session.packs(shard));
    let upload = |part: Part| async move {
        let (object, bytes) = (part.object(), Bytes::from(backup.part(shard, part)?));
        retry_briefly(|| packs.put(&object, bytes.clone())).await
    };
    let parts = Vec::from_iter(records.iter().filter_map(Record::part));
    let uploads = stream::iter(parts).map(upload).buffer_unordered(TRANSFERS);
    uploads.try_collect::<()>().await?;
    let open = || async move {
        Log::open(session.open_stream(shard, 0).await?, epoch, 0, |_| Ok(())).await
    };
    let mut log = retry_during_election(open).await?;
    // A batch for each segment, so that a trim can remove it.
    let batches = Vec::from_iter(records.chunk_by(|_, it| !matches!(it, Record::Create { .. })));
    for batch in batches {
        log.append(batch).await?;
    }
    Ok(log.last())
}

//! Copies a running cluster to a directory.
//!
//! Operations span logical shards, so all logs and the catalog are copied as they were at one instant.
//! A restore is then like a crash of all nodes.
//!
//! Appends pause while the ends of all logs are read, until two readings agree. An attempt ends
//! after 2 s, and the backup fails after 30 s of attempts.

mod files;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio::time::{self, Instant};

pub(crate) use self::files::Backup;
use self::files::{Contents, Draft};
use crate::error::{Error, Result};
use crate::holds::{Hold, NOTICE_INTERVAL, Notice};
use crate::jetstream::nats::retry_during_election;
use crate::log::{JetStream, Part, Record, Stream as _, bounds_reaching, export};
use crate::membership::role::Role;
use crate::membership::session::Session;
use crate::objects::retry_briefly;
use crate::options::Options;
use crate::threads::{Threads, run_on};

/// The longest that one attempt holds appends, and the time that they get before the next.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The packs that are copied at once.
pub(crate) const TRANSFERS: usize = 8;

/// The result of [`back_up`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct BackupReport {
    /// The number of logical shards.
    pub shards: u32,
    /// The size of all files.
    pub bytes: u64,
    /// How long appends were held.
    pub pause: Duration,
}

/// Writes a backup to a new directory. The cluster's nodes can be running or stopped.
///
/// # Errors
/// The directory exists or cannot be written, the cluster does not exist, or NATS or the object store
/// fails. No directory is left behind.
pub fn back_up(options: Options, dir: &Path) -> Result<BackupReport> {
    let (draft, threads) = (Draft::create(dir)?, Threads::start()?);
    let data = threads.data.clone();
    let session = threads.run(Session::open(options, data.clone(), Role::Backup, |_| {
        Ok(())
    }))?;
    threads.run(async move {
        let (holds, announced) = watch::channel(Vec::new());
        // Writing files blocks a thread, which must not delay the notices.
        let copy = run_on(&data.bulk, copy(Arc::clone(&session), holds, draft));
        tokio::join!(copy, announce(&session, announced)).0
    })
}

/// Repeats the holds until their sender is dropped, and then ends them.
async fn announce(session: &Session, mut holds: watch::Receiver<Vec<Hold>>) {
    let notice = |holds| Notice::Backup {
        id: session.id.clone(),
        holds,
    };
    while !matches!(
        time::timeout(NOTICE_INTERVAL, holds.changed()).await,
        Ok(Err(_))
    ) {
        let holds = holds.borrow().clone();
        session.nats.broadcast(notice(holds)).await;
    }
    session.nats.broadcast(notice(Vec::new())).await;
    let _ = time::timeout(PAUSE_MAX, session.nats.client.flush()).await;
}

async fn copy(
    session: Arc<Session>,
    holds: watch::Sender<Vec<Hold>>,
    mut draft: Draft,
) -> Result<BackupReport> {
    let (session, mut logs) = (&*session, Vec::new());
    for shard in 0..session.shards {
        let reached = session.view.borrow().shard_status(shard).sequence;
        let log = retry_during_election(|| session.open_stream(shard, reached)).await?;
        retry_during_election(|| bounds_reaching(&log, reached)).await?;
        logs.push(log);
    }
    let (cut, pause) = retry_during_election(|| pause_and_cut(session, &logs, &holds)).await?;
    // The format and the epochs only rise, so later ones are valid too.
    retry_during_election(|| session.leases.refresh()).await?;
    let contents = {
        let view = session.view.borrow();
        Contents {
            format: view.settings().ok_or(Error::Closed)?.0.format,
            epochs: (0..session.shards)
                .map(|it| view.ownership(it).0.epoch)
                .collect(),
            records: cut.records,
        }
    };
    let mut parts = Vec::new();
    for (shard, (log, end)) in (0..).zip(logs.iter().zip(cut.ends)) {
        let records = retry_during_election(|| export(log, end)).await?;
        parts.extend(
            records
                .iter()
                .filter_map(Record::part)
                .map(|it| (shard, it)),
        );
        draft.write_log(shard, &records)?;
    }
    holds.send_replace(vec![Hold::Deletes]);
    let download = |(shard, part): (u32, Part)| async move {
        let (packs, object) = (session.packs(shard), part.object());
        (shard, part, retry_briefly(|| packs.get(&object)).await)
    };
    let mut downloads = stream::iter(parts)
        .map(download)
        .buffer_unordered(TRANSFERS);
    while let Some((shard, part, bytes)) = downloads.next().await {
        let bytes = bytes?
            .filter(|it| it.len() as u64 == part.bytes)
            .ok_or_else(|| {
                let object = part.object();
                Error::Objects(format!(
                    "shard-{shard}/{object} is missing or has changed its size; try again"
                ))
            })?;
        draft.write_part(shard, part, &bytes)?;
    }
    Ok(BackupReport {
        shards: session.shards,
        bytes: draft.finish(contents)?,
        pause,
    })
}

/// The state of a cluster at one instant.
struct Cut {
    /// Of each log, and then of the catalog.
    ends: Vec<u64>,
    records: Vec<(String, Vec<u8>)>,
}

/// Also returns the length of the pause. Leaves trims and deletes on hold.
async fn pause_and_cut(
    session: &Session,
    logs: &[JetStream],
    holds: &watch::Sender<Vec<Hold>>,
) -> Result<(Cut, Duration)> {
    // A stream without a leader is no reason to pause the others.
    read_ends(session, logs).await?;
    holds.send_replace(vec![Hold::Appends, Hold::Trims, Hold::Deletes]);
    let began = Instant::now();
    let cut = time::timeout(PAUSE_MAX, cut(session, logs)).await;
    holds.send_replace(vec![Hold::Trims, Hold::Deletes]);
    let Ok(cut) = cut else {
        time::sleep(PAUSE_MAX).await;
        return Err(Error::nats(
            "pause the logs",
            "they keep growing; try again",
        ));
    };
    Ok((cut?, began.elapsed()))
}

/// Ends that were read twice all held between the two readings, whether or not every node has paused.
async fn cut(session: &Session, logs: &[JetStream]) -> Result<Cut> {
    let mut previous = read_ends(session, logs).await?;
    loop {
        session.catalog.refresh().await?;
        let ends = read_ends(session, logs).await?;
        let (records, revision) = &*session.records.borrow();
        if ends == previous && ends.last() == Some(&(revision + 1)) {
            let records = records
                .iter()
                .map(|(key, (it, _))| (key.clone(), it.clone()));
            return Ok(Cut {
                ends,
                records: records.collect(),
            });
        }
        previous = ends;
    }
}

async fn read_ends(session: &Session, logs: &[JetStream]) -> Result<Vec<u64>> {
    let logs = try_join_all(Vec::from_iter(logs.iter().map(JetStream::bounds)));
    let (logs, catalog) = tokio::try_join!(logs, session.catalog.bounds())?;
    Ok(logs.into_iter().chain([catalog]).map(|it| it.end).collect())
}

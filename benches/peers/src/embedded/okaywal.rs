//! The write-ahead log okaywal, followed by a flume channel.
//!
//! The log groups its syncs itself, and recycles a file once its jobs are done. It stores no acks,
//! so a crash repeats the jobs of up to a whole file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use okaywal::{Configuration, Entry, EntryId, LogManager, SegmentReader, WriteAheadLog};
use pelton_overview::{Callback, Result, Round, callback};

use super::batch::run_commits;
use super::{Job, TRANSACTION_JOBS, Trial, check_empty};

/// The entry up to which all jobs are done.
#[derive(Clone, Debug, Default)]
struct Done(Arc<AtomicU64>);

impl LogManager for Done {
    fn recover(&mut self, _: &mut Entry<'_>) -> io::Result<()> {
        Err(io::Error::other("the directory is not new"))
    }

    fn checkpoint_to(
        &mut self,
        last: EntryId,
        _: &mut SegmentReader,
        _: &WriteAheadLog,
    ) -> io::Result<()> {
        while self.0.load(Ordering::Acquire) < last.0 {
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// A synced entry with its jobs, or `None` if a commit has failed.
type Committed = Option<(EntryId, Vec<Job>)>;

/// Returns the number of entries that are still behind a missing one.
fn receive(entries: &flume::Receiver<Committed>, done: &Done, mut callback: Callback) -> u64 {
    let mut ahead = BTreeSet::new();
    while let Ok(Some((entry, jobs))) = entries.recv() {
        jobs.iter().for_each(|job| callback.call(job));
        ahead.insert(entry.0);
        while ahead.remove(&(done.0.load(Ordering::Relaxed) + 1)) {
            done.0.fetch_add(1, Ordering::Release);
        }
    }
    // The log's shutdown waits for its checkpoints, so none may wait for a further job.
    done.0.store(u64::MAX, Ordering::Release);
    ahead.len() as u64
}

pub fn run(trial: &Trial<'_>) -> Result<Round> {
    let done = Done::default();
    let configuration = Configuration::default_for(trial.setup.dir()?).buffer_bytes(64 << 10);
    let log = configuration.open(done.clone())?;
    let (callback, called) = callback();
    let (to_receiver, entries) = flume::unbounded();
    let receiver = thread::spawn(move || receive(&entries, &done, callback));
    let append = |jobs: &[Job]| {
        let mut entry = log.begin_entry()?;
        entry.write_chunk(jobs.as_flattened())?;
        entry.commit()
    };
    let commit = move |jobs: &[Job]| {
        let entry = append(jobs);
        let sent = to_receiver.send(entry.as_ref().ok().map(|&id| (id, jobs.to_vec())));
        entry?;
        Ok(sent?)
    };
    let round = run_commits(trial, TRANSACTION_JOBS, commit, called);
    let entries_left = receiver.join().expect("it does not panic");
    let (round, ()) = (round?, log.shutdown()?);
    check_empty(entries_left).map(|()| round)
}

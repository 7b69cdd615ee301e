//! A keyspace of fjall, an LSM tree.

use std::ops::Range;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use pelton::Durability;
use pelton_overview::{Callback, Result, Round};

use super::table::{self, Table};
use super::{Job, Trial};

struct Fjall {
    db: Database,
    jobs: Keyspace,
    mode: PersistMode,
}

pub fn run(trial: &Trial<'_>) -> Result<Round> {
    let db = Database::builder(trial.setup.dir()?).open()?;
    let jobs = db.keyspace("jobs", KeyspaceCreateOptions::default)?;
    let mode = match trial.durability {
        Durability::Synced => PersistMode::SyncData,
        _ => PersistMode::Buffer,
    };
    table::run(&Fjall { db, jobs, mode }, trial)
}

impl Table for Fjall {
    fn commit(&self, finished: Range<u64>, first: u64, jobs: &[Job]) -> Result<()> {
        let mut batch = self.db.batch().durability(Some(self.mode));
        for id in finished {
            batch.remove(&self.jobs, id.to_be_bytes());
        }
        for (id, job) in (first..).zip(jobs) {
            batch.insert(&self.jobs, id.to_be_bytes(), &job[..]);
        }
        Ok(batch.commit()?)
    }

    fn read(&self, numbers: Range<u64>, callback: &mut Callback) -> Result<()> {
        let [start, end] = [numbers.start, numbers.end].map(u64::to_be_bytes);
        // A lookup is faster than a scan of one key.
        if numbers.start + 1 == numbers.end {
            callback.call(&self.jobs.get(start)?.ok_or("a job is missing")?);
            return Ok(());
        }
        for job in self.jobs.range(start..end) {
            callback.call(&job.value()?);
        }
        Ok(())
    }

    fn count(&self) -> Result<u64> {
        Ok(self.jobs.iter().count() as u64)
    }
}

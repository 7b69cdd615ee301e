//! A table of SQLite in WAL mode.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use pelton::Durability;
use pelton_overview::{Callback, Result, Round};
use rusqlite::Connection;

use super::table::{self, Table};
use super::{Job, Trial};

/// Returns the settings for a durability.
///
/// `FULL` syncs each commit. `NORMAL` syncs only at checkpoints, and a power cut cannot corrupt the
/// file.
pub fn pragmas(durability: Durability) -> [(&'static str, &'static str); 3] {
    let synchronous = match durability {
        Durability::Synced => "FULL",
        _ => "NORMAL",
    };
    [
        ("journal_mode", "WAL"),
        ("synchronous", synchronous),
        ("cache_size", "-64000"),
    ]
}

struct Sqlite {
    writer: Mutex<Connection>,
    reader: Mutex<Connection>,
}

pub fn run(trial: &Trial<'_>) -> Result<Round> {
    let connect = || -> Result<_> {
        let db = Connection::open(trial.setup.dir()?.join("jobs.db"))?;
        for (name, value) in pragmas(trial.durability) {
            db.execute_batch(&format!("PRAGMA {name} = {value}"))?;
        }
        let columns = "id INTEGER PRIMARY KEY, body BLOB NOT NULL";
        db.execute_batch(&format!("CREATE TABLE IF NOT EXISTS jobs ({columns})"))?;
        Ok(Mutex::new(db))
    };
    let (writer, reader) = (connect()?, connect()?);
    table::run(&Sqlite { writer, reader }, trial)
}

fn lock(db: &Mutex<Connection>) -> MutexGuard<'_, Connection> {
    db.lock().expect("no thread panics")
}

impl Table for Sqlite {
    fn commit(&self, finished: Range<u64>, first: u64, jobs: &[Job]) -> Result<()> {
        let db = lock(&self.writer);
        db.prepare_cached("BEGIN IMMEDIATE")?.execute([])?;
        if !finished.is_empty() {
            let mut delete = db.prepare_cached("DELETE FROM jobs WHERE id < ?")?;
            delete.execute([finished.end as i64])?;
        }
        let mut insert = db.prepare_cached("INSERT INTO jobs VALUES (?, ?)")?;
        for (id, job) in (first as i64..).zip(jobs) {
            insert.execute((id, &job[..]))?;
        }
        db.prepare_cached("COMMIT")?.execute([])?;
        Ok(())
    }

    fn read(&self, numbers: Range<u64>, callback: &mut Callback) -> Result<()> {
        let db = lock(&self.reader);
        let query = "SELECT body FROM jobs WHERE id >= ? AND id < ? ORDER BY id";
        let mut select = db.prepare_cached(query)?;
        let mut rows = select.query([numbers.start as i64, numbers.end as i64])?;
        while let Some(row) = rows.next()? {
            callback.call(row.get_ref(0)?.as_blob()?);
        }
        Ok(())
    }

    fn count(&self) -> Result<u64> {
        let query = "SELECT count(*) FROM jobs";
        let count: i64 = lock(&self.reader).query_row(query, [], |row| row.get(0))?;
        Ok(count as u64)
    }
}

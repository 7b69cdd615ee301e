//! Prepares backlogs that are only on disk.
//!
//! An engine of its own writes them and is shut down, so the engine that is measured has cached
//! nothing. The kernel's cache is dropped as well.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use pelton::Engine;

use crate::bench::{Bench, close};
use crate::driver::checks::Checks;
use crate::driver::content::Content;
use crate::error::LoadError;
use crate::runs::session::{Session, Target};
use crate::units;
use crate::workload::spec::Workload;

/// The collector is done if it has copied nothing for this long.
const SETTLED: Duration = Duration::from_millis(300);

/// Writes the backlogs to the engine `dir`. Returns the checks of each group that has one.
pub(super) fn fill(
    bench: &mut Bench<'_>,
    groups: &[Workload],
    dir: &str,
) -> Result<Vec<Option<Checks>>, LoadError> {
    if groups.iter().all(|it| it.backlog_bytes == 0) {
        return Ok(Vec::new());
    }
    let engine = bench.engine(groups, dir)?;
    let mut filled = Vec::new();
    for (index, group) in groups.iter().enumerate() {
        let fill = || {
            let bytes = units::bytes(group.backlog_bytes as f64);
            bench.progress(&format!("writing a backlog of {bytes}"));
            let (mut session, content) = (
                Session::new(Target::Engine(&engine)),
                Content::generated(group),
            );
            session.attach(bench, index, group, content, None)?;
            session.drivers.remove(0).fill()
        };
        filled.push((group.backlog_bytes > 0).then(fill).transpose()?);
    }
    // The collector lags behind a fill, and the run would measure how it catches up.
    let mut collected = None;
    while collected.replace(collected_bytes(&engine)?) != collected && !bench.stopped() {
        let _ = crossbeam_channel::after(SETTLED).recv();
    }
    close(bench, &engine)?;
    Ok(filled)
}

fn collected_bytes(engine: &Engine) -> Result<u64, LoadError> {
    let shards = engine.storage_stats().map_err(LoadError::engine)?;
    Ok(shards.iter().map(|it| it.collected_bytes).sum())
}

/// Drops all files under `dir` from the page cache.
pub(super) fn drop_cached(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let dropped = match () {
            () if path.is_dir() => drop_cached(&path),
            () if path.is_file() => pelton_sys::drop_page_cache(&path),
            () => Ok(()),
        };
        // The engine may have removed the file meanwhile.
        if path.exists() {
            dropped?;
        }
    }
    Ok(())
}

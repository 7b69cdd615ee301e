//! Writes a trace to a file after a stall, on a thread of its own.

use std::io::{self, Write as _};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use pelton_ordered::CompactSort;
use pelton_sys::{AnchoredPath, create_dir_tree, log, nanos, spawn_named};

use super::Trace;
use crate::error::OpenError;
use crate::port::{ShardHandle, block_on};
use crate::stats::Span;

const FILE_PREFIX: &str = "pelton-stall-";
const FILES_KEPT: usize = 10;

/// Further stalls are ignored for this long, so that a struggling host is not given more work.
const QUIET_NS: u64 = 10_000_000_000;

/// Where and when traces of stalls are written.
#[derive(Clone, Debug)]
pub struct StallTraces {
    /// The directory, which is created if it is missing.
    pub dir: PathBuf,
    /// The shortest turn, disk operation or loss of the CPU that is a stall.
    pub threshold: Duration,
}

#[derive(Debug)]
struct Stall {
    shard: usize,
    span: Span,
    engine: Arc<[ShardHandle]>,
}

/// The thread that writes the files. It ends when this and all of its alarms are dropped.
#[derive(Debug)]
pub(crate) struct StallWriter {
    stalls: Sender<Stall>,
    threshold_ns: u64,
}

/// A shard's connection to the [`StallWriter`].
#[derive(Debug)]
pub(crate) struct StallAlarm {
    stalls: Sender<Stall>,
    threshold_ns: u64,
    shard: usize,
    engine: Arc<[ShardHandle]>,
}

impl StallWriter {
    pub(crate) fn start(options: &StallTraces, data: Option<&Path>) -> Result<Self, OpenError> {
        let failed = |source| OpenError::Directory {
            path: options.dir.clone(),
            source,
        };
        let dir = path::absolute(&options.dir).map_err(failed)?;
        // The next start would refuse a data directory with foreign files.
        if data.is_some_and(|data| path::absolute(data).is_ok_and(|data| dir.starts_with(data))) {
            return Err(OpenError::Options(format!(
                "the directory for traces, {}, must be outside the data directory",
                options.dir.display()
            )));
        }
        create_dir_tree(&dir, 0o777).map_err(failed)?;
        let dir = AnchoredPath::open(&dir).map_err(failed)?;
        let (stalls, receiver) = bounded(1);
        spawn_named("pelton-trace", move || run(dir, &receiver)).map_err(failed)?;
        Ok(StallWriter {
            stalls,
            threshold_ns: nanos(options.threshold),
        })
    }

    pub(crate) fn alarm(&self, shard: usize, engine: &Arc<[ShardHandle]>) -> StallAlarm {
        StallAlarm {
            stalls: self.stalls.clone(),
            threshold_ns: self.threshold_ns,
            shard,
            engine: Arc::clone(engine),
        }
    }
}

impl StallAlarm {
    /// Requests a trace if `span` is long enough. Never blocks.
    pub(crate) fn check(&self, span: Span) {
        if span.took_ns >= self.threshold_ns {
            let (shard, engine) = (self.shard, Arc::clone(&self.engine));
            // If the queue is full, the pending trace will have this span too.
            let _ = self.stalls.try_send(Stall {
                shard,
                span,
                engine,
            });
        }
    }
}

fn run(mut dir: AnchoredPath, stalls: &Receiver<Stall>) {
    let mut quiet_until_ns = 0;
    for stall in stalls {
        if stall.span.ended_ns() < quiet_until_ns {
            continue;
        }
        let Ok(Some(trace)) = block_on(Trace::take(&stall.engine)) else {
            return;
        };
        quiet_until_ns = trace.taken_ns + QUIET_NS;
        let mut written = write(&dir, &trace);
        // Whoever clears out old traces may delete the directory and create it again.
        if written
            .as_ref()
            .is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
            && let Ok(recreated) = AnchoredPath::open(&dir.shown())
        {
            dir = recreated;
            written = write(&dir, &trace);
        }
        let outcome = match written {
            Ok(path) => format!("the trace is in {}", path.display()),
            Err(error) => format!("writing the trace to {} failed: {error}", dir.display()),
        };
        let (shard, cause) = (stall.shard, stall.span.activity.name());
        let ms = stall.span.took_ns as f64 / 1e6;
        log!(
            WARN,
            "stall",
            "shard {shard} stalled for {ms:.1} ms ({cause}); {outcome}"
        );
    }
}

/// Writes a new file and removes the oldest ones.
fn write(dir: &AnchoredPath, trace: &Trace) -> io::Result<PathBuf> {
    let name = format!("{FILE_PREFIX}{}.json", trace.taken_unix_ms);
    let partial = dir.join(format!(".{FILE_PREFIX}partial"));
    partial
        .create_file(0o666)?
        .write_all(trace.to_json().as_bytes())?;
    partial.rename(&dir.join(&name))?;
    let time_of = |name: &str| -> Option<u64> {
        let time = name.strip_prefix(FILE_PREFIX)?.strip_suffix(".json")?;
        time.parse().ok()
    };
    let others = dir.list()?.into_iter().filter(|other| *other != *name);
    let mut others = Vec::from_iter(others.filter_map(|it| Some((time_of(it.to_str()?)?, it))));
    others.compact_sort();
    for (_, old) in others.iter().rev().skip(FILES_KEPT - 1) {
        dir.join(old).remove_file()?;
    }
    Ok(dir.join(name).shown())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_newest_traces_are_kept_and_other_files_are_left() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("pelton-stall-notes.json"), "").unwrap();
        for taken_unix_ms in 95..110 {
            let trace = Trace {
                shards: Vec::new(),
                slow_messages: Vec::new(),
                taken_ns: 0,
                taken_unix_ms,
            };
            write(&AnchoredPath::open(dir.path()).unwrap(), &trace).unwrap();
        }
        let exists = |name: &str| {
            dir.path()
                .join(format!("{FILE_PREFIX}{name}.json"))
                .exists()
        };
        assert_eq!(fs::read_dir(&dir).unwrap().count(), FILES_KEPT + 1);
        assert!(exists("notes") && exists("100") && !exists("99"));
    }
}

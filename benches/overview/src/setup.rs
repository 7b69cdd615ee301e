//! What a row gets for a round: a directory, a size, and an engine that cannot hang.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;
use pelton::diagnostics::FailureKind;
use pelton::{Builder, Durability, Engine};

use crate::Result;
use pelton_measure::WorkDir;

/// A round that takes this much longer than planned is waiting for a message that will not come.
const OVERTIME: Duration = Duration::from_secs(60);

/// No row of a scene plans to take longer at its usual size.
const LONGEST_ROUND_S: f64 = 30.0;

/// The surroundings of a row, for one round.
#[derive(Debug)]
pub struct Setup {
    parent: Option<PathBuf>,
    dir: OnceCell<WorkDir>,
    scale: f64,
}

impl Drop for Setup {
    fn drop(&mut self) {
        // Otherwise the file system would commit the removal of these files during the next round.
        if self.dir.take().map(drop).is_some() {
            let _ = pelton_sys::sync_dir(self.parent.as_deref().unwrap_or(Path::new(".")));
        }
    }
}

impl Setup {
    pub(crate) fn new(parent: Option<PathBuf>, scale: f64) -> Setup {
        let dir = OnceCell::new();
        Setup { parent, dir, scale }
    }

    /// Returns the round's directory, which starts empty and is removed afterwards.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn dir(&self) -> Result<&Path> {
        let dir = match self.dir.get() {
            Some(dir) => dir,
            None => {
                let new = WorkDir::new(self.parent.as_deref())?;
                self.dir.get_or_init(|| new)
            }
        };
        Ok(dir.path())
    }

    /// Returns the number of messages for a round that usually has `messages`.
    pub(crate) fn scaled(&self, messages: u64) -> u64 {
        // Fewer would leave some of the keys without a message.
        ((messages as f64 * self.scale) as u64).max(100)
    }

    /// Returns the builder of an engine for topics with this durability.
    ///
    /// # Errors
    /// If that needs a directory, which cannot be created.
    pub fn builder(&self, durability: Durability) -> Result<Builder> {
        Ok(match durability.is_stored() {
            true => Engine::builder(self.dir()?),
            false => Engine::in_memory(),
        })
    }

    /// Opens an engine for `measure`.
    ///
    /// # Errors
    /// If that or `measure` fails, or if `measure` waits for a message that does not come.
    pub fn with<T>(&self, builder: Builder, measure: &dyn Fn(&Engine) -> Result<T>) -> Result<T> {
        let engine = builder.open()?;
        watched(&engine, LONGEST_ROUND_S * self.scale, || measure(&engine))?
    }

    /// Opens an engine without a directory for `measure`.
    ///
    /// # Errors
    /// If that or `measure` fails, or if `measure` waits for a message that does not come.
    pub fn in_memory<T>(&self, measure: &dyn Fn(&Engine) -> Result<T>) -> Result<T> {
        self.with(Engine::in_memory(), measure)
    }
}

/// Calls `measure`, and fails if that takes much longer than `seconds` or fills the disk.
///
/// The measures wait for each message without a timeout, and ignore receipts. If a message is lost,
/// or refused by a full disk, only shutting the engine down ends that wait.
pub fn watched<T>(engine: &Engine, seconds: f64, measure: impl FnOnce() -> T) -> Result<T> {
    let patience = Duration::from_nanos((seconds * 2e9) as u64) + OVERTIME;
    thread::scope(|scope| {
        let (running, ended) = crossbeam_channel::bounded::<()>(0);
        let watchdog = scope.spawn(move || {
            // Waiting a second at a time leaves out the time for which the process is suspended.
            for _ in 0..patience.as_secs() {
                if ended.recv_timeout(Duration::from_secs(1)) != Err(RecvTimeoutError::Timeout) {
                    return false;
                }
                if full_disk(engine).is_some() {
                    break;
                }
            }
            let _ = engine.shutdown(Duration::ZERO);
            true
        });
        let measured = measure();
        drop(running);
        let is_stuck = watchdog.join().expect("it does not panic");
        match full_disk(engine) {
            Some(dir) => Err(format!(
                "sends failed with DiskFull, because the disk of {} is full or nearly so; free some \
                 space, or run on another disk",
                dir.display()
            )
            .into()),
            None if is_stuck => Err("a message did not arrive".into()),
            None => Ok(measured),
        }
    })
}

/// Returns the engine's directory if sends were refused for lack of space there.
fn full_disk(engine: &Engine) -> Option<&Path> {
    let dir = engine.dir()?;
    let shards = engine.health();
    (shards
        .iter()
        .any(|it| it.failures(FailureKind::DiskFull) > 0))
    .then_some(dir)
}

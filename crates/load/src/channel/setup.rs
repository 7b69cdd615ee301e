//! What one side of a scene gets for a round: a directory, a size, and an engine that cannot hang.

use std::path::Path;
use std::thread;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;
use pelton::{Builder, Durability, Engine};

use super::Result;
use crate::workdir::WorkDir;

/// A round that takes this much longer than planned is waiting for a message that will not come.
const OVERTIME: Duration = Duration::from_secs(60);

/// No side of a scene plans to take longer at its usual size.
const LONGEST_ROUND_S: f64 = 30.0;

/// The surroundings of one side of a scene, for one round.
#[derive(Debug)]
pub struct Setup {
    dir: WorkDir,
    scale: f64,
}

impl Setup {
    pub(super) fn new(dir: WorkDir, scale: f64) -> Setup {
        Setup { dir, scale }
    }

    /// Returns an empty directory, which is removed after the round.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the number of messages for a round that usually has `messages`.
    pub(super) fn scaled(&self, messages: u64) -> u64 {
        // Fewer would leave some of the keys without a message.
        ((messages as f64 * self.scale) as u64).max(100)
    }

    pub(super) fn builder(&self, durability: Durability) -> Builder {
        match durability.is_stored() {
            true => Engine::builder(self.dir()),
            false => Engine::in_memory(),
        }
    }

    /// Opens an engine for `measure`.
    pub(super) fn with<T>(
        &self,
        builder: Builder,
        measure: &dyn Fn(&Engine) -> Result<T>,
    ) -> Result<T> {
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

/// Calls `measure`, and fails if that takes much longer than `seconds`.
///
/// The measures wait for each message without a timeout, and ignore receipts. If a message is lost,
/// or refused by a full disk, only shutting the engine down ends that wait.
pub(super) fn watched<T>(engine: &Engine, seconds: f64, measure: impl FnOnce() -> T) -> Result<T> {
    let patience = Duration::from_nanos((seconds * 2e9) as u64) + OVERTIME;
    thread::scope(|scope| {
        let (running, ended) = crossbeam_channel::bounded::<()>(0);
        let watchdog = scope.spawn(move || {
            // Waiting a second at a time leaves out the time for which the process is suspended.
            let times_out =
                |_| ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout);
            let is_stuck = (0..patience.as_secs()).all(times_out);
            is_stuck.then(|| engine.shutdown(Duration::ZERO)).is_some()
        });
        let measured = measure();
        drop(running);
        match (watchdog.join().expect("it does not panic"), engine.dir()) {
            (false, _) => Ok(measured),
            (true, None) => Err("a message did not arrive".into()),
            (true, Some(_)) => {
                Err("a message did not arrive; check that the disk of --dir has free space".into())
            }
        }
    })
}

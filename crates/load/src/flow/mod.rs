//! `pelton bench flow`: checks that flow control is exact, and compares it with a model of Pulsar's
//! legacy flow control (the "old rule" in the report).
//!
//! The scenes drive the engine on this thread with a manual clock (`harness`), so they are fast and
//! deterministic. `tests` has further scenes.

mod backlog;
mod bursts;
mod dispatches;
mod figure;
mod harness;
mod legacy;
mod legacy_limit;
mod limits;
mod permits;
mod table;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use crate::bench::Watch;
use crate::error::LoadError;
use pelton_measure::WorkDir;

pub use figure::{Expected, Figure, Value};

/// A flow control check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scene {
    /// Large entries relative to the granted permits.
    Permits,
    /// The largest 100 ms burst under a byte limit.
    Bursts,
    /// Backlog caused by throttling versus slow consumers.
    Backlog,
}

/// Options for [`flow`].
#[derive(Clone, Debug, Default)]
pub struct FlowOptions {
    /// One scene; all of them if `None`.
    pub scene: Option<Scene>,
    /// The existing parent of the working directory. Defaults to the current directory.
    pub dir: Option<PathBuf>,
}

/// The result of one scene.
#[derive(Clone, Debug, serde::Serialize)]
pub struct SceneResult {
    /// The scene.
    pub scene: Scene,
    /// Its measurements.
    pub figures: Vec<Figure>,
}

/// The result of [`flow`].
#[derive(Clone, Debug)]
pub struct FlowReport {
    /// Results in the order of [`Scene::ALL`].
    pub scenes: Vec<SceneResult>,
    /// Whether the run was stopped early.
    pub interrupted: bool,
}

impl Scene {
    /// All scenes, in execution order.
    pub const ALL: [Scene; 3] = [Scene::Permits, Scene::Bursts, Scene::Backlog];

    /// Returns the command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Scene::Permits => "permits",
            Scene::Bursts => "bursts",
            Scene::Backlog => "backlog",
        }
    }

    /// Returns a one-line description.
    #[must_use]
    pub fn help(self) -> &'static str {
        match self {
            Scene::Permits => "1,000 permits for entries of 1,000 messages",
            Scene::Bursts => {
                "Largest 100 ms burst at 1 MB/s over 10 partitions, and at 100 KB/s on one topic"
            }
            Scene::Backlog => "Backlog caused by throttling versus slow consumers",
        }
    }

    fn run(self, work: &WorkDir) -> Result<Vec<Figure>, LoadError> {
        match self {
            Scene::Permits => permits::large_entries(work.sub(self.name())?),
            Scene::Bursts => bursts::bursts(),
            Scene::Backlog => backlog::backlogs(),
        }
    }
}

impl FlowReport {
    /// Returns whether the run finished and met every expectation.
    #[must_use]
    pub fn holds(&self) -> bool {
        let mut figures = self.scenes.iter().flat_map(|result| &result.figures);
        !self.interrupted && figures.all(Figure::holds)
    }
}

/// Runs the selected scenes.
///
/// # Errors
/// If a scene cannot be run. Unmet expectations are part of the report instead.
pub fn flow(options: &FlowOptions, watch: &Watch<'_>) -> Result<FlowReport, LoadError> {
    let work = WorkDir::new(options.dir.as_deref())?;
    let mut scenes = Vec::new();
    let wanted = |scene: &Scene| options.scene.is_none_or(|only| only == *scene);
    let mut interrupted = false;
    for scene in Scene::ALL.into_iter().filter(wanted) {
        (watch.progress)(scene.help());
        let figures = scene.run(&work)?;
        interrupted = watch.stop.load(Ordering::Relaxed);
        if interrupted {
            break;
        }
        scenes.push(SceneResult { scene, figures });
    }
    Ok(FlowReport {
        scenes,
        interrupted,
    })
}

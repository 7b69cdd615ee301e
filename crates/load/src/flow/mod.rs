//! Exact flow control, shown on the engine scene by scene, beside what the rule that it replaces makes
//! of the same input: `pelton bench flow`.
//!
//! Most scenes run on an engine that this thread drives and whose clock the scene turns (`stage.rs`):
//! a minute passes in a moment, and an instant is exact. Scenes with more than one shard, and those
//! about rates that a machine must really hold, run on threads and in real time, and are judged by the
//! instants at which the engine handed over. The old rule lives in `old.rs` and nowhere else.

mod backlog;
mod bursts;
mod collector;
mod dispatches;
mod figure;
mod harness;
mod legacy;
mod legacy_limit;
mod limits;
mod permits;
mod real_time;
mod table;
mod wake;

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use crate::bench::Watch;
use crate::error::LoadError;
use crate::workdir::WorkDir;

pub use figure::{Figure, Must, Value};

/// What can be shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scene {
    /// Entries larger than what was asked for.
    Permits,
    /// What a fresh subscription is sent, and what it owes afterwards.
    Debt,
    /// Batches of all sizes, for a minute.
    Mixed,
    /// When entries leave that are larger than their limit.
    Instants,
    /// Limits in bytes, in their worst tenth of a second.
    Bursts,
    /// Limits in bytes, at their rates.
    Rates,
    /// Limits at every scope, on two shards.
    Scopes,
    /// Long pauses, and clocks that jump.
    Idle,
    /// What comes while a limit holds the backlog up.
    Wake,
    /// A backlog by a limit, and one by slow consumers.
    Backlog,
}

/// What the time of a scene is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum SceneClock {
    /// The scene turns it: instants are exact, and the same at every run.
    Set,
    /// The machine's.
    Real,
}

/// What is to be shown, and how.
#[derive(Clone, Debug, Default)]
pub struct FlowOptions {
    /// One scene; all of them if `None`.
    pub scene: Option<Scene>,
    /// Existing directory in which the run makes one of its own; the current one if `None`.
    pub dir: Option<PathBuf>,
}

/// What one scene came to.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Shown {
    /// Which one.
    pub scene: Scene,
    /// What its time was.
    pub clock: SceneClock,
    /// What was measured.
    pub figures: Vec<Figure>,
}

/// What [`flow`] found.
#[derive(Clone, Debug)]
pub struct FlowReport {
    /// In the order of [`Scene::ALL`].
    pub scenes: Vec<Shown>,
    /// Stopped before the last scene.
    pub interrupted: bool,
}

impl Scene {
    /// In the order in which they are run.
    pub const ALL: [Scene; 10] = [
        Scene::Permits,
        Scene::Debt,
        Scene::Mixed,
        Scene::Instants,
        Scene::Bursts,
        Scene::Rates,
        Scene::Scopes,
        Scene::Idle,
        Scene::Wake,
        Scene::Backlog,
    ];

    /// As it is called on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Scene::Permits => "permits",
            Scene::Debt => "debt",
            Scene::Mixed => "mixed",
            Scene::Instants => "instants",
            Scene::Bursts => "bursts",
            Scene::Rates => "rates",
            Scene::Scopes => "scopes",
            Scene::Idle => "idle",
            Scene::Wake => "wake",
            Scene::Backlog => "backlog",
        }
    }

    /// What it shows, in a line.
    #[must_use]
    pub fn help(self) -> &'static str {
        match self {
            Scene::Permits => "1,000 permits for entries of 1,000 messages",
            Scene::Debt => "A fresh subscription with 20 permits and entries of 100 messages",
            Scene::Mixed => "Batches of 1, 7, 100 and 1,000 messages at random, for 60 s",
            Scene::Instants => "Entries of 1,000 messages at 100 messages/s",
            Scene::Bursts => "The same limits as in rates, in any 100 ms",
            Scene::Rates => "1 MB/s over 10 partitions, and 100 KB/s on one topic (12 s)",
            Scene::Scopes => "Limits at all scopes, 20 subscriptions, 2 shards (12 s)",
            Scene::Idle => "Idle for 8.6 s to 400 days at 1 GiB/s; clocks that jump",
            Scene::Wake => "New permits, a nack and a freed key while throttled",
            Scene::Backlog => "A backlog by a limit beside one by slow consumers",
        }
    }

    fn clock(self) -> SceneClock {
        match self {
            Scene::Rates | Scene::Scopes => SceneClock::Real,
            _ => SceneClock::Set,
        }
    }

    fn run(self, work: &WorkDir, watch: &Watch<'_>) -> Result<Vec<Figure>, LoadError> {
        let dir = || work.sub(self.name());
        match self {
            Scene::Permits => permits::large_entries(dir()?),
            Scene::Debt => permits::debt(dir()?),
            Scene::Mixed => permits::mixed(dir()?),
            Scene::Instants => limits::instants(),
            Scene::Bursts => bursts::bursts(),
            Scene::Rates => real_time::bytes(watch, self.help()),
            Scene::Scopes => real_time::scopes(watch, self.help()),
            Scene::Idle => limits::idle(),
            Scene::Wake => wake::wake(),
            Scene::Backlog => backlog::backlogs(),
        }
    }
}

impl FlowReport {
    /// Whether every scene was shown and every figure is what it must be.
    #[must_use]
    pub fn holds(&self) -> bool {
        let mut figures = self.scenes.iter().flat_map(|shown| &shown.figures);
        !self.interrupted && figures.all(Figure::holds)
    }
}

/// Runs the scenes and compares.
///
/// # Errors
/// [`LoadError`]: a scene could not be run. What does not hold is in the report instead.
pub fn flow(options: &FlowOptions, watch: &Watch<'_>) -> Result<FlowReport, LoadError> {
    let work = WorkDir::new(options.dir.as_deref())?;
    let mut scenes = Vec::new();
    let wanted = |scene: &Scene| options.scene.is_none_or(|only| only == *scene);
    let mut interrupted = false;
    for scene in Scene::ALL.into_iter().filter(wanted) {
        (watch.progress)(scene.help());
        let figures = scene.run(&work, watch)?;
        interrupted = watch.stop.load(Ordering::Relaxed);
        if interrupted {
            break;
        }
        scenes.push(Shown {
            scene,
            clock: scene.clock(),
            figures,
        });
    }
    Ok(FlowReport {
        scenes,
        interrupted,
    })
}

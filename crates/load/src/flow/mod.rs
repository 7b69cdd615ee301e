//! `pelton bench flow`: checks that flow control is exact, and compares it with a model of Pulsar's
//! legacy flow control (the "old rule" in the report).
//!
//! Most scenes drive the engine on this thread with a manual clock (`harness`), so they are fast
//! and deterministic. Scenes that need several shards or sustained rates run in real time.

mod backlog;
mod bottleneck;
mod bursts;
mod collector;
mod dispatches;
mod figure;
mod harness;
mod keys;
mod leases;
mod legacy;
mod legacy_limit;
mod limits;
mod permits;
mod pools;
mod real_time;
mod refunds;
mod table;
mod wake;

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use crate::bench::Watch;
use crate::error::LoadError;
use crate::workdir::WorkDir;

pub use figure::{Expected, Figure, Value};

/// A flow control check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scene {
    /// Large entries relative to the granted permits.
    Permits,
    /// Permit debt of a new subscription.
    Debt,
    /// Mixed batch sizes for one minute.
    Mixed,
    /// Dispatch times of entries larger than the rate limit.
    Instants,
    /// The largest 100 ms burst under a byte limit.
    Bursts,
    /// Sustained rates under a byte limit.
    Rates,
    /// Limits at every scope, on two shards.
    Scopes,
    /// Long idle periods and wall clock jumps.
    Idle,
    /// Reaction to permits, nacks and unblocked keys while throttled.
    Wake,
    /// Backlog caused by throttling versus slow consumers.
    Backlog,
    /// Consumers that are a little slower or faster than a limit, with several windows.
    Bottleneck,
    /// A rate limit for a consumer that has a read lease.
    LeasedRates,
    /// Permits and round robin for consumers that have read leases.
    LeasedPermits,
    /// What a worker pool has on offer.
    PoolPermits,
    /// The rates at which the workers of a pool receive, also after a pause.
    PoolRates,
    /// Backlog caused by throttling versus the slow workers of a pool.
    PoolBacklog,
    /// The jobs that a pool starts under a rate limit, after its offers were taken back.
    PoolRefunds,
    /// The turns of a pool's keys, beside a flood and beside jobs that hang.
    KeyTurns,
    /// The rate of each key of a pool.
    KeyRates,
}

/// The time source of a scene.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum SceneClock {
    /// A manual clock, which makes results deterministic.
    Set,
    /// The system clock.
    Real,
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
    /// Its time source.
    pub clock: SceneClock,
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
    pub const ALL: [Scene; 19] = [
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
        Scene::Bottleneck,
        Scene::LeasedRates,
        Scene::LeasedPermits,
        Scene::PoolPermits,
        Scene::PoolRates,
        Scene::PoolBacklog,
        Scene::PoolRefunds,
        Scene::KeyTurns,
        Scene::KeyRates,
    ];

    /// Returns the command-line name.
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
            Scene::Bottleneck => "bottleneck",
            Scene::LeasedRates => "leased-rates",
            Scene::LeasedPermits => "leased-permits",
            Scene::PoolPermits => "pool-permits",
            Scene::PoolRates => "pool-rates",
            Scene::PoolBacklog => "pool-backlog",
            Scene::PoolRefunds => "pool-refunds",
            Scene::KeyTurns => "key-turns",
            Scene::KeyRates => "key-rates",
        }
    }

    /// Returns a one-line description.
    #[must_use]
    pub fn help(self) -> &'static str {
        match self {
            Scene::Permits => "1,000 permits for entries of 1,000 messages",
            Scene::Debt => "A new subscription with 20 permits and entries of 100 messages",
            Scene::Mixed => "Batches of 1, 7, 100 and 1,000 messages at random, for 60 s",
            Scene::Instants => "Entries of 1,000 messages at 100 messages/s",
            Scene::Bursts => "Largest 100 ms burst under the byte limits of the rates scene",
            Scene::Rates => "1 MB/s over 10 partitions, and 100 KB/s on one topic (12 s)",
            Scene::Scopes => "Limits at all scopes, 20 subscriptions, 2 shards (12 s)",
            Scene::Idle => "Idle for 8.6 s to 400 days at 1 GiB/s; wall clock jumps",
            Scene::Wake => "New permits, a nack and an unblocked key while throttled",
            Scene::Backlog => "Backlog caused by throttling versus slow consumers",
            Scene::Bottleneck => "Consumers at 50 to 110% of a limit, with windows of 1 to 10,000",
            Scene::LeasedRates => "Half and twice a limit of 1,000 messages/s, with a read lease",
            Scene::LeasedPermits => "Permits and round robin with read leases",
            Scene::PoolPermits => "The window of a pool of 4 workers, with mixed batches",
            Scene::PoolRates => "Message and byte limits for a pool whose workers pause for 5 s",
            Scene::PoolBacklog => "Backlog caused by throttling versus a pool's slow workers",
            Scene::PoolRefunds => "20 jobs an hour, after 30 were cancelled, expired or paused",
            Scene::KeyTurns => "Keys take turns, beside a flood and beside jobs that hang",
            Scene::KeyRates => "10 jobs/s for each key, with a pause, retries and cancellations",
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
            Scene::Bottleneck => bottleneck::bottlenecks(),
            Scene::LeasedRates => leases::rates(),
            Scene::LeasedPermits => leases::permits(),
            Scene::PoolPermits => pools::permits(),
            Scene::PoolRates => pools::rates(),
            Scene::PoolBacklog => pools::backlogs(),
            Scene::PoolRefunds => refunds::starts(),
            Scene::KeyTurns => keys::turns(),
            Scene::KeyRates => keys::rates(),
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
        let figures = scene.run(&work, watch)?;
        interrupted = watch.stop.load(Ordering::Relaxed);
        if interrupted {
            break;
        }
        scenes.push(SceneResult {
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

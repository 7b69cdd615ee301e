//! One round of one row: a warm-up, paced messages and then a stream.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use pelton::{Builder, Engine, Idle};
use pelton_control::Client;
use pelton_sys::nanos;

use super::blame::Blame;
use super::disturb::{Disturbance, Disturber};
use super::names::{Change, Receive, Row, Scene, reserve_bytes};
use super::spinning::{BYTES, Batches, ring, spinning};
use crate::baseline::neighbours::Neighbours;
use crate::channel::checks::{Check, InOrder, OnceEach};
use crate::channel::measures::{Length, NO_WORK, paced, stream};
use crate::channel::pace::Pace;
use crate::channel::queue::{Queue, Receivers, Sender};
use crate::channel::setup::watched;
use crate::channel::topics::{Feature, SUBSCRIPTION};
use crate::channel::{Result, peers, recipe};

const SOCKET: &str = "control.sock";
const PER_S: u64 = 100_000;
const HISTORY_MESSAGES_MAX: u64 = 500_000;

/// A topic gives up memory after a quiet second, so the pauses between bursts are longer.
const BURST_PERIOD_NS: u64 = 2_000_000_000;

/// Runs a round of the peer with this name, in an empty directory.
pub type Jvm<'a> = &'a dyn Fn(&str, &Path, &Plan<'_>) -> Result<Figures>;

/// How to [`run`](super::run) rows.
pub struct Plan<'a> {
    /// The rounds of each row.
    pub rounds: u64,
    /// For how long latency is timed; at least a millisecond.
    pub paced: Duration,
    /// The length of a stream.
    pub stream: Duration,
    /// Whether to find out what held the slowest messages.
    pub traces: bool,
    /// The existing parent of the working directories.
    pub dir: &'a Path,
    /// Measures the rows that [need Java](Row::needs_java).
    pub jvm: Jvm<'a>,
}

impl fmt::Debug for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan")
            .field("rounds", &self.rounds)
            .finish_non_exhaustive()
    }
}

impl Plan<'_> {
    /// Returns for how long paced messages precede the timed ones.
    ///
    /// A virtual machine can return free pages to its host about two seconds after they were freed, which
    /// stops its CPUs. The warm-up outlasts that, so that a row does not pay for the memory of the row before.
    #[must_use]
    pub fn warm_up(&self) -> Duration {
        (self.paced / 2).min(Duration::from_secs(3))
    }

    fn pace(&self) -> Pace {
        Pace::steady(
            PER_S,
            nanos(self.warm_up()),
            nanos(self.paced) / (1_000_000_000 / PER_S),
        )
    }
}

/// What a round has measured.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The p50, p99, p99.9, p99.99 and maximum of the latency.
    pub latency_ns: [u64; 5],
    /// The rate of the stream, if there was one.
    pub per_s: Option<f64>,
    /// What else happened while latency was timed.
    pub note: String,
}

#[derive(Default)]
pub(super) struct Round {
    pub(super) figures: Figures,
    pub(super) blame: Option<Blame>,
    /// The share of all CPUs that went to other processes or was stolen. A JVM would count as one.
    pub(super) others: Option<f64>,
}

pub(super) fn measure(row: &Row, plan: &Plan<'_>, dir: &Path) -> Result<Round> {
    match row.scene {
        Scene::Ring => on_queue(row, plan, ring()),
        Scene::Channel => on_queue(row, plan, peers::channel::<BYTES>(1, 1)),
        Scene::MappedFile => on_queue(row, plan, peers::written::<BYTES>(dir)?),
        Scene::GroupCommit => on_queue(row, plan, peers::synced::<BYTES>(dir, 1)?),
        Scene::Jvm => Ok(Round {
            figures: (plan.jvm)(&row.name, dir, plan)?,
            ..Round::default()
        }),
        Scene::Pelton(feature) => with_engine(builder(row, feature, dir), plan, |engine| {
            on_engine(row, plan, engine, feature, dir)
        }),
        Scene::Jobs => on_recipe(row, plan),
        Scene::JobChannel => on_job_channel(row, plan),
    }
}

fn with_engine<T>(
    builder: Builder,
    plan: &Plan<'_>,
    measure: impl FnOnce(&Engine) -> Result<T>,
) -> Result<T> {
    let engine = builder.open()?;
    let seconds = (plan.paced + plan.stream).as_secs_f64();
    watched(&engine, seconds, || measure(&engine))?
}

fn builder(row: &Row, feature: Feature, dir: &Path) -> Builder {
    let builder = match feature {
        Feature::Plain => Engine::in_memory(),
        _ => Engine::builder(dir.join("data")).mapped_tail(feature == Feature::Mapped),
    };
    row.changes
        .iter()
        .fold(builder, |builder, change| match change {
            Change::Prepared | Change::Prepare => builder.prepare(true),
            Change::Disturb(Disturbance::Top) => builder.control(dir.join(SOCKET)),
            Change::LockMemory => builder.lock_memory(true),
            Change::Parked => builder.idle(Idle::Park).waiting(Idle::Park),
            Change::HelperCpus => builder.helper_cpus(pelton_sys::cpus_allowed().iter().take(1)),
            _ => builder,
        })
}

fn on_engine(
    row: &Row,
    plan: &Plan<'_>,
    engine: &Engine,
    feature: Feature,
    dir: &Path,
) -> Result<Round> {
    let topic = engine
        .topic("topic")
        .durability(feature.durability())
        .open()?;
    // Each scene receives as its peer does.
    let mut receive = match feature {
        Feature::Plain | Feature::Mapped => Receive::Spinning,
        _ => Receive::Blocking,
    };
    let mut disturbances = Vec::new();
    for &change in &row.changes {
        match change {
            Change::Prepared | Change::Reserve => {
                if let Some(bytes) = reserve_bytes(feature) {
                    topic.reserve(bytes)?;
                }
            }
            Change::Receive(it) => receive = it,
            Change::Disturb(it) => disturbances.push(it),
            _ => {}
        }
    }
    let disturber = Disturber {
        engine,
        topic: &topic,
        delay: plan.warm_up() + plan.paced / 20,
        history_messages: (plan.pace().timed / 2).min(HISTORY_MESSAGES_MAX),
        backup_dir: dir.join("backup"),
        control: Client::new(dir.join(SOCKET)),
    };
    let mut round = Round::default();
    round.figures.note = disturber.beside(&disturbances, &mut || {
        let consumer = topic.subscribe(SUBSCRIPTION).open()?;
        let producer = topic.producer().open()?;
        round = match receive {
            Receive::Blocking => on_queue(row, plan, Queue::new([producer], [consumer])),
            Receive::Spinning => on_queue(row, plan, spinning(producer, consumer)),
            Receive::Batches => on_queue(row, plan, spinning(producer, Batches(consumer))),
        }?;
        Ok(())
    })?;
    Ok(round)
}

fn on_queue(
    row: &Row,
    plan: &Plan<'_>,
    mut queue: Queue<impl Sender<BYTES>, impl Receivers>,
) -> Result<Round> {
    let round = latency::<InOrder<BYTES>>(row, plan, &mut queue)?;
    with_stream(round, row, plan, |length| {
        stream::<BYTES, InOrder<BYTES>>(&mut queue, length)?.verified()
    })
}

/// The recipe's workers run only once, and its topic would drop the ids of an earlier measure as
/// duplicates. So each measure opens a new engine.
fn on_recipe(row: &Row, plan: &Plan<'_>) -> Result<Round> {
    let round = with_engine(Engine::in_memory(), plan, |engine| {
        latency::<OnceEach>(row, plan, &mut recipe::open(engine)?)
    })?;
    with_stream(round, row, plan, |length| {
        with_engine(Engine::in_memory(), plan, |engine| {
            stream::<BYTES, OnceEach>(&mut recipe::open(engine)?, length)?.verified()
        })
    })
}

fn on_job_channel(row: &Row, plan: &Plan<'_>) -> Result<Round> {
    let open = || peers::channel::<BYTES>(1, recipe::WORKERS);
    let round = latency::<OnceEach>(row, plan, &mut open())?;
    with_stream(round, row, plan, |length| {
        stream::<BYTES, OnceEach>(&mut open(), length)?.verified()
    })
}

fn latency<K: Check>(
    row: &Row,
    plan: &Plan<'_>,
    queue: &mut Queue<impl Sender<BYTES>, impl Receivers>,
) -> Result<Round> {
    let pace = match row.changes.contains(&Change::Bursts) {
        true => plan.pace().in_bursts(BURST_PERIOD_NS),
        false => plan.pace(),
    };
    // A trace follows one receiver, which must get every message.
    let traces = plan.traces && queue.receivers.count() == 1;
    let neighbours = Neighbours::now();
    let timed = paced::<BYTES, K>(queue, pace, NO_WORK, traces)?;
    let others = Some(neighbours.share());
    let quantile = |it| timed.waits.as_hdr().value_at_quantile(it);
    Ok(Round {
        figures: Figures {
            latency_ns: [0.5, 0.99, 0.999, 0.9999, 1.0].map(quantile),
            ..Figures::default()
        },
        blame: timed
            .histories
            .map(|(sender, receiver)| Blame::new(&sender, &receiver)),
        others,
    })
}

/// Adds the rate of a stream to `round`, after a shorter one as a warm-up. A disturbed row has none.
fn with_stream(
    mut round: Round,
    row: &Row,
    plan: &Plan<'_>,
    mut rate: impl FnMut(Length) -> Result<f64>,
) -> Result<Round> {
    if !row.is_disturbed() {
        rate(Length::Ns(nanos(plan.stream / 10)))?;
        round.figures.per_s = Some(rate(Length::Ns(nanos(plan.stream)))?);
    }
    Ok(round)
}

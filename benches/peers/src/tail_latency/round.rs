//! One round of one row: a warm-up, paced messages and then a stream.

use std::path::Path;
use std::time::Duration;

use pelton::threading::Idle;
use pelton::{Builder, Engine};
use pelton_control::Client;
use pelton_overview::peers::{self, Like, Wait};
use pelton_overview::{
    Arrivals, Check, Feature, InOrder, Length, NO_WORK, OnceEach, Pace, Queue, Receivers, Result,
    Round, SUBSCRIPTION, Sender, ends, paced, recipe, stream, watched,
};
use pelton_sys::nanos;

use super::blame::Blame;
use super::disturb::{Disturbance, Disturber};
use super::names::{Change, Kind, Name, Receive, reserve_bytes};
use super::spinning::{BYTES, Batches, ring, spinning};

const SOCKET: &str = "control.sock";
const PER_S: u64 = 100_000;
const HISTORY_MESSAGES_MAX: u64 = 500_000;

/// A topic gives up memory after a quiet second, so the pauses between bursts are longer.
const BURST_PERIOD_NS: u64 = 2_000_000_000;

/// Runs a round of the peer with this name, in an empty directory. Also returns its note.
pub type Jvm<'a> = &'a dyn Fn(&str, &Path, &Load<'_>) -> Result<(Round, String)>;

/// The load of each row.
pub struct Load<'a> {
    /// For how long latency is timed; at least a millisecond.
    pub paced: Duration,
    /// The length of a stream.
    pub stream: Duration,
    /// Whether to find out what held the slowest messages.
    pub traces: bool,
    /// Measures the rows that [need Java](Name::needs_java).
    pub jvm: Jvm<'a>,
}

impl Load<'_> {
    /// Returns for how long paced messages precede the timed ones.
    ///
    /// A virtual machine can return free pages to its host about two seconds after they were freed, which
    /// stops its CPUs. The warm-up outlasts that, so that a row does not pay for the memory of the row before.
    #[must_use]
    pub fn warm_up(&self) -> Duration {
        (self.paced / 2).min(Duration::from_secs(3))
    }

    fn pace(&self) -> Pace {
        Pace::new(
            Arrivals::Steady,
            PER_S,
            nanos(self.warm_up()),
            nanos(self.paced) / (1_000_000_000 / PER_S),
        )
    }
}

/// What the tables show of a round besides its readings.
#[derive(Default)]
pub(super) struct Remarks {
    /// What else happened during the round.
    pub(super) note: String,
    /// What held the slowest messages, if the round was traced.
    pub(super) blame: Option<Blame>,
}

pub(super) fn measure(row: &Name, load: &Load<'_>, dir: &Path) -> Result<(Round, Remarks)> {
    // Messages come within the spin of a topic's blocking receiver, so its peer spins as long.
    let like = Like::topic(match row.changes.contains(&Change::Parked) {
        true => Wait::Park,
        false => Wait::Briefly,
    });
    match row.kind {
        Kind::Ring => on_queue(row, load, ring()),
        Kind::Channel => on_queue(row, load, peers::channel::<BYTES>(like, 1, 1)),
        Kind::MappedFile => on_queue(row, load, peers::mapped::<BYTES>(like, dir)?),
        Kind::WrittenFile => on_queue(row, load, peers::written::<BYTES>(like, dir)?),
        Kind::GroupCommit => on_queue(row, load, peers::synced::<BYTES>(like, dir, 1)?),
        Kind::Jvm => {
            let (round, note) = (load.jvm)(&row.name, dir, load)?;
            Ok((round, Remarks { note, blame: None }))
        }
        Kind::Pelton(feature) => with_engine(builder(row, feature, dir), load, |engine| {
            on_engine(row, load, engine, feature, dir)
        }),
        Kind::Jobs => on_recipe(row, load),
        Kind::JobChannel => on_job_channel(row, load, like),
    }
}

fn with_engine<T>(
    builder: Builder,
    load: &Load<'_>,
    measure: impl FnOnce(&Engine) -> Result<T>,
) -> Result<T> {
    let engine = builder.open()?;
    let seconds = (load.paced + load.stream).as_secs_f64();
    watched(&engine, seconds, || measure(&engine))?
}

fn builder(row: &Name, feature: Feature, dir: &Path) -> Builder {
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
    row: &Name,
    load: &Load<'_>,
    engine: &Engine,
    feature: Feature,
    dir: &Path,
) -> Result<(Round, Remarks)> {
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
            Change::Retention => {
                topic.update_policy(|it| {
                    it.retention.retention_time_in_minutes = -1;
                    it.retention.retention_size_in_mb = -1;
                })?;
            }
            Change::Receive(it) => receive = it,
            Change::Disturb(it) => disturbances.push(it),
            _ => {}
        }
    }
    let disturber = Disturber {
        engine,
        topic: &topic,
        delay: load.warm_up() + load.paced / 20,
        history_messages: (load.pace().timed / 2).min(HISTORY_MESSAGES_MAX),
        backup_dir: dir.join("backup"),
        control: Client::new(dir.join(SOCKET)),
    };
    let (mut round, mut remarks) = Default::default();
    let note = disturber.beside(&disturbances, &mut || {
        let consumer = topic.subscribe(SUBSCRIPTION).open()?;
        let producer = topic.producer().open()?;
        (round, remarks) = match receive {
            Receive::Blocking => on_queue(row, load, Queue::new([producer], [consumer])),
            Receive::Spinning => on_queue(row, load, spinning(producer, consumer)),
            Receive::Batches => on_queue(row, load, spinning(producer, Batches(consumer))),
        }?;
        Ok(())
    })?;
    Ok((round, Remarks { note, ..remarks }))
}

fn on_queue(
    row: &Name,
    load: &Load<'_>,
    mut queue: Queue<impl Sender<BYTES>, impl Receivers>,
) -> Result<(Round, Remarks)> {
    let round = latency::<InOrder<BYTES>>(row, load, &mut queue)?;
    with_stream(round, row, load, |length| {
        stream(ends::<BYTES, InOrder<BYTES>>(&mut queue), length)?.verified()
    })
}

/// The recipe's workers run only once, and its topic would drop the ids of an earlier measure as
/// duplicates. So each measure opens a new engine.
fn on_recipe(row: &Name, load: &Load<'_>) -> Result<(Round, Remarks)> {
    let round = with_engine(Engine::in_memory(), load, |engine| {
        latency::<OnceEach>(row, load, &mut recipe::open(engine)?)
    })?;
    with_stream(round, row, load, |length| {
        with_engine(Engine::in_memory(), load, |engine| {
            stream(ends::<BYTES, OnceEach>(&mut recipe::open(engine)?), length)?.verified()
        })
    })
}

fn on_job_channel(row: &Name, load: &Load<'_>, like: Like) -> Result<(Round, Remarks)> {
    let open = || recipe::peer::<BYTES>(like);
    let round = latency::<OnceEach>(row, load, &mut open())?;
    with_stream(round, row, load, |length| {
        stream(ends::<BYTES, OnceEach>(&mut open()), length)?.verified()
    })
}

fn latency<K: Check>(
    row: &Name,
    load: &Load<'_>,
    queue: &mut Queue<impl Sender<BYTES>, impl Receivers>,
) -> Result<(Round, Remarks)> {
    let pace = match row.changes.contains(&Change::Bursts) {
        true => load.pace().in_bursts(BURST_PERIOD_NS),
        false => load.pace(),
    };
    // A trace follows one receiver, which must get every message.
    let traces = load.traces && queue.receivers.count() == 1;
    let (round, histories) = paced(ends::<BYTES, K>(queue), pace, NO_WORK, traces)?;
    let remarks = Remarks {
        blame: histories.map(|[sender, receiver]| Blame::new(&sender, &receiver)),
        ..Remarks::default()
    };
    let waits = round.waits().expect("it was paced").as_hdr();
    let percentiles = [0.5, 0.99, 0.999, 0.9999, 1.0].map(|it| waits.value_at_quantile(it));
    Ok((round.with_percentiles(percentiles), remarks))
}

/// Adds the rate of a stream to `round`, after a shorter one as a warm-up. A disturbed row has none.
fn with_stream(
    (round, remarks): (Round, Remarks),
    row: &Name,
    load: &Load<'_>,
    mut rate: impl FnMut(Length) -> Result<Round>,
) -> Result<(Round, Remarks)> {
    if row.is_disturbed() {
        return Ok((round, remarks));
    }
    rate(Length::Ns(nanos(load.stream / 10)))?;
    let stream = rate(Length::Ns(nanos(load.stream)))?;
    Ok((round.with_stream(stream), remarks))
}

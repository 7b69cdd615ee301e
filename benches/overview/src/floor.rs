//! The scenes of the overview's table: a topic with default options beside the hand-written floor.
//!
//! The loads and the floor must match those of `benches/peers/src/embedded`, from which the table
//! of the project's README is made.

use std::time::Duration;

use pelton::threading::Idle;
use pelton::{Builder, Durability};

use crate::measures::Measure;
use crate::pace::Arrivals;
use crate::peers::{self, Like, Wait};
use crate::queue::{Queue, Sender};
use crate::row::Round;
use crate::setup::Setup;
use crate::topics::SUBSCRIPTION;
use crate::{Result, work};

const BYTES: usize = 128;

/// The most messages of a stream that the floor of `Written` writes in one call.
const BATCH_MESSAGES: usize = 4_096;

/// How jobs are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// At random times. The sender of a durable queue waits until each job is stored.
    Jobs,
    Stream,
}

impl Load {
    fn measure(self) -> Measure {
        match self {
            Load::Jobs => Measure::Paced {
                arrivals: Arrivals::Random,
                per_s: 2_000,
                messages: 4_000,
                work: |_| work::compute(Duration::from_micros(5)),
            },
            Load::Stream => Measure::STREAM,
        }
    }
}

struct Storing(pelton::Sender);

impl Sender<BYTES> for Storing {
    fn send(&mut self, job: [u8; BYTES]) -> Result<()> {
        Ok(self.0.store(&job[..]).map(drop)?)
    }
}

/// Runs a round on a topic with default options.
pub(crate) fn topic(setup: &Setup, durability: Durability, load: Load) -> Result<Round> {
    on_engine(setup, setup.builder(durability)?, durability, load)
}

/// Runs a round on a topic whose consumer never parks.
pub(crate) fn spinning_topic(setup: &Setup, durability: Durability, load: Load) -> Result<Round> {
    let builder = setup.builder(durability)?.idle(Idle::Park);
    on_engine(setup, builder.waiting(Idle::Busy), durability, load)
}

fn on_engine(setup: &Setup, builder: Builder, durability: Durability, load: Load) -> Result<Round> {
    setup.with(builder, &|engine| {
        let topic = engine.topic("jobs").durability(durability).open()?;
        let consumer = topic.subscribe(SUBSCRIPTION).open()?;
        let (sender, measure) = (topic.sender().open()?, load.measure());
        if load == Load::Jobs && durability.is_stored() {
            measure.on_job_queue(setup, Queue::new([Storing(sender)], [consumer]))
        } else {
            measure.on_job_queue::<BYTES>(setup, Queue::new([sender], [consumer]))
        }
    })
}

/// Runs a round on the least code that gives `durability`.
pub(crate) fn hand_written(setup: &Setup, durability: Durability, load: Load) -> Result<Round> {
    let (wait, batch_max) = match load {
        Load::Jobs => (Wait::Recv, 1),
        Load::Stream => (Wait::Pausing, BATCH_MESSAGES),
    };
    let (like, measure) = (Like::topic(wait), load.measure());
    if !durability.is_stored() {
        return measure.on_job_queue(setup, peers::channel::<BYTES>(like, 1, 1));
    }
    let dir = setup.dir()?;
    // A commit thread pays off only if the sender can prepare the next commit during a sync.
    if durability == Durability::Synced && load == Load::Stream {
        return measure.on_job_queue(setup, peers::synced::<BYTES>(like, dir, 1)?);
    }
    let queue = peers::committing::<BYTES>(like, dir, durability, batch_max)?;
    measure.on_job_queue(setup, queue)
}

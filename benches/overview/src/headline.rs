//! The scenes of the overview: random arrivals from a sender that sleeps, and jobs that use CPU time.
//!
//! Both sides of a scene wait for jobs in the same way. They either park at once, or never do.
//!
//! - `parked.memory`, `parked.written` and `parked.synced` have one consumer, with `Idle::Park` for
//!   `Builder::idle` and `Builder::waiting`. The peer's receivers park at once between jobs. In the
//!   stream they call `recv`, which is faster there.
//! - `parked.pool` and `parked.recipe` have four workers of a pool or of the job recipe, in memory,
//!   with the same options and peer.
//! - `spinning.memory` and `spinning.mapped` have one consumer, with `Idle::Busy` for
//!   `Builder::waiting` and a shard that parks. The peer's receivers poll `try_recv`.
//!
//! The jobs come first. A stream without work follows on a new queue. It lasts 200 ms in memory,
//! and a second for a stored topic.

use std::time::Duration;

use pelton::threading::Idle;
use pelton::{Builder, Engine};

use crate::checks::{InOrder, OnceEach};
use crate::features::{self, Extra};
use crate::measures::Measure;
use crate::pace::Arrivals;
use crate::peers::{self, Like, Wait};
use crate::queue::{Queue, Receivers, Sender};
use crate::row::Round;
use crate::scene::Scene;
use crate::sending::Length;
use crate::setup::Setup;
use crate::topics::Feature;
use crate::{Result, pools, recipe, work};

const BYTES: usize = 128;

type Ordered = InOrder<BYTES>;

const JOBS: Measure = Measure::Paced {
    arrivals: Arrivals::Random,
    per_s: 10_000,
    messages: 10_000,
    work: |_| work::compute(Duration::from_micros(5)),
};

const STREAM: Measure = Measure::Stream(Length::Ns(200_000_000));

/// A new log needs this long to reuse its first segments.
const STORED_STREAM: Measure = Measure::Stream(Length::Ns(1_000_000_000));

pub(crate) fn scenes() -> [Scene; 7] {
    let channel = |_: &Setup, like: Like| Ok(peers::channel(like, 1, 1));
    let written = |setup: &Setup, like| peers::written(like, setup.dir()?);
    let mapped = |setup: &Setup, like| peers::mapped(like, setup.dir()?);
    let synced = |setup: &Setup, like| peers::synced(like, setup.dir()?, 1);
    [
        topic("parked.memory", Feature::Plain, Wait::Park, channel),
        topic("parked.written", Feature::Written, Wait::Park, written),
        topic("parked.synced", Feature::Synced, Wait::Park, synced),
        pool("parked.pool", Extra::None, |engine| {
            pools::open(engine, recipe::WORKERS)
        }),
        pool("parked.recipe", Extra::Ids, recipe::open),
        topic("spinning.memory", Feature::Plain, Wait::Spin, channel),
        topic("spinning.mapped", Feature::Mapped, Wait::Spin, mapped),
    ]
}

/// Pairs two sides that each time the jobs, and then a stream of messages that need no work. Each
/// measure gets a new queue.
fn scene(
    name: &str,
    stream: Measure,
    pelton: impl Fn(&Setup, Measure) -> Result<Round> + 'static,
    peer: impl Fn(&Setup, Measure) -> Result<Round> + 'static,
) -> Scene {
    let round = move |setup: &Setup, run: &dyn Fn(&Setup, Measure) -> Result<Round>| {
        let jobs = run(&setup.fresh(), JOBS)?;
        Ok(jobs.with_stream(run(&setup.fresh(), stream)?))
    };
    Scene::new(
        name,
        move |it| round(it, &pelton),
        move |it| round(it, &peer),
    )
}

/// Returns the peer of a topic whose receivers `wait` so.
///
/// The polls of `recv` cost CPU time between jobs, but save wake-ups in a stream. A peer that parks
/// uses whichever call is better for it.
fn like(setup: &Setup, measure: Measure, wait: Wait) -> Like {
    let wait = match (wait, measure) {
        (Wait::Park, Measure::Stream(_)) => Wait::Recv,
        _ => wait,
    };
    Like {
        wait,
        ..measure.like(setup)
    }
}

/// Makes an engine wait as its peer does. The shard parks in both cases, because a spinning
/// receiver and the sender leave it no CPU on a small host.
fn waiting(builder: Builder, wait: Wait) -> Builder {
    let idle = if wait == Wait::Spin {
        Idle::Busy
    } else {
        Idle::Park
    };
    builder.idle(Idle::Park).waiting(idle)
}

fn topic<S: Sender<BYTES> + 'static>(
    name: &str,
    feature: Feature,
    wait: Wait,
    peer: fn(&Setup, Like) -> Result<peers::Peer<S, BYTES>>,
) -> Scene {
    let pelton = move |setup: &Setup, measure: Measure| {
        setup.with(waiting(feature.builder(setup)?, wait), &|engine| {
            measure.run::<BYTES, Ordered>(setup, feature.open(engine, 1)?)
        })
    };
    let peer = move |setup: &Setup, measure: Measure| {
        measure.run::<BYTES, Ordered>(setup, peer(setup, like(setup, measure, wait))?)
    };
    let is_stored = feature.durability().is_stored();
    scene(
        name,
        if is_stored { STORED_STREAM } else { STREAM },
        pelton,
        peer,
    )
}

fn pool<S: Sender<BYTES> + 'static, R: Receivers + 'static>(
    name: &str,
    extra: Extra,
    open: fn(&Engine) -> Result<Queue<S, R>>,
) -> Scene {
    let pelton = move |setup: &Setup, measure: Measure| {
        setup.with(waiting(Engine::in_memory(), Wait::Park), &|engine| {
            measure.run::<BYTES, OnceEach>(setup, open(engine)?)
        })
    };
    let peer = move |setup: &Setup, measure: Measure| {
        let like = like(setup, measure, Wait::Park);
        let channel = peers::channel::<BYTES>(like, 1, recipe::WORKERS);
        measure.run::<BYTES, OnceEach>(setup, features::add(extra, channel))
    };
    scene(name, STREAM, pelton, peer)
}

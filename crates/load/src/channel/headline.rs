//! The scenes of the README: random arrivals from a sender that sleeps, and jobs that use CPU time.
//!
//! Both sides of a scene wait in the same way. They either park at once, or never do.

use std::time::Duration;

use pelton::{Builder, Engine, Idle};

use super::checks::{InOrder, OnceEach};
use super::features::{self, Extra};
use super::measures::Measure;
use super::pace::Arrivals;
use super::peers::{self, Like, Wait};
use super::queue::{Queue, Receivers, Sender};
use super::row::Round;
use super::scene::Scene;
use super::sending::Length;
use super::setup::Setup;
use super::topics::Feature;
use super::{Result, pools, recipe, work};

const BYTES: usize = 128;

type Ordered = InOrder<BYTES>;

const JOBS: Measure = Measure::Paced {
    arrivals: Arrivals::Random,
    per_s: 10_000,
    messages: 10_000,
    work: |_| work::compute(Duration::from_micros(5)),
};

const STREAM: Measure = Measure::Stream(Length::Ns(200_000_000));

pub(super) fn scenes() -> [Scene; 7] {
    let channel = |_: &Setup, like: Like| Ok(peers::channel(like, 1, 1));
    let written = |setup: &Setup, like| peers::written(like, setup.dir()?);
    let synced = |setup: &Setup, like| peers::synced(like, setup.dir()?, 1);
    [
        topic("parked.memory", Feature::Plain, Wait::Park, channel),
        topic("parked.written", Feature::Written, Wait::Park, written),
        topic("parked.synced", Feature::Synced, Wait::Park, synced),
        pool("parked.pool", Extra::None, |engine| {
            pools::open(engine, recipe::WORKERS, pools::defaults)
        }),
        pool("parked.recipe", Extra::Ids, recipe::open),
        topic("spinning.memory", Feature::Plain, Wait::Spin, channel),
        topic("spinning.mapped", Feature::Mapped, Wait::Spin, written),
    ]
}

/// Times the jobs, and then a stream of messages that need no work. Each gets a new queue.
fn round(setup: &Setup, run: impl Fn(&Setup, Measure) -> Result<Round>) -> Result<Round> {
    let jobs = run(&setup.fresh(), JOBS)?;
    Ok(jobs.with_stream(run(&setup.fresh(), STREAM)?))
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
        measure.run::<BYTES, Ordered>(
            setup,
            peer(
                setup,
                Like {
                    wait,
                    ..measure.like(setup)
                },
            )?,
        )
    };
    Scene::new(name, move |it| round(it, pelton), move |it| round(it, peer))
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
        let like = Like {
            wait: Wait::Park,
            ..measure.like(setup)
        };
        let channel = peers::channel::<BYTES>(like, 1, recipe::WORKERS);
        measure.run::<BYTES, OnceEach>(setup, features::add(extra, channel))
    };
    Scene::new(name, move |it| round(it, pelton), move |it| round(it, peer))
}

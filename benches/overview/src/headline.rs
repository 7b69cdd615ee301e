//! The scenes with random arrivals from a sender that sleeps, and jobs that use CPU time.
//!
//! Both sides of a scene wait for jobs in the same way. They either park at once, or never do.
//!
//! - `parked.memory`, `parked.written` and `parked.synced` have one consumer, with `Idle::Park` for
//!   `Builder::idle` and `Builder::waiting`. The peer's receivers park at once between jobs.
//! - `parked.pool` and `parked.recipe` have four workers of a pool or of the job recipe, in memory,
//!   with the same options and peer.
//! - `spinning.memory` and `spinning.mapped` have one consumer, with `Idle::Busy` for
//!   `Builder::waiting` and a shard that parks. The peer's receivers poll `try_recv`.

use std::time::Duration;

use pelton::threading::Idle;
use pelton::{Builder, Engine};

use crate::checks::{InOrder, OnceEach};
use crate::features::{self, Extra};
use crate::measures::Measure;
use crate::pace::Arrivals;
use crate::peers::{self, Like, Wait};
use crate::queue::{Queue, Receivers, Sender};
use crate::scene::Scene;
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

/// Returns the peer of a topic whose receivers `wait` so.
fn like(setup: &Setup, wait: Wait) -> Like {
    Like {
        wait,
        ..JOBS.like(setup)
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
    let pelton = move |setup: &Setup| {
        setup.with(waiting(feature.builder(setup)?, wait), &|engine| {
            JOBS.run::<BYTES, Ordered>(setup, feature.open(engine, 1)?)
        })
    };
    let peer =
        move |setup: &Setup| JOBS.run::<BYTES, Ordered>(setup, peer(setup, like(setup, wait))?);
    Scene::new(name, pelton, peer)
}

fn pool<S: Sender<BYTES> + 'static, R: Receivers + 'static>(
    name: &str,
    extra: Extra,
    open: fn(&Engine) -> Result<Queue<S, R>>,
) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.with(waiting(Engine::in_memory(), Wait::Park), &|engine| {
            JOBS.run::<BYTES, OnceEach>(setup, open(engine)?)
        })
    };
    let peer = move |setup: &Setup| {
        let like = like(setup, Wait::Park);
        let channel = peers::channel::<BYTES>(like, 1, recipe::WORKERS);
        JOBS.run::<BYTES, OnceEach>(setup, features::add(extra, channel))
    };
    Scene::new(name, pelton, peer)
}

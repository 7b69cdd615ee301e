//! Durable topics with default options, beside the code that a program would write in their place.

use std::time::Duration;

use pelton::Durability;

use super::checks::{InOrder, OnceEach};
use super::features::{self, Extra};
use super::measures::Measure;
use super::pace::Arrivals;
use super::peers::{self, Like, Wait};
use super::pools::job_recipe;
use super::recipe::{self, WORKERS};
use super::row::Round;
use super::scene::Scene;
use super::sending::Length;
use super::setup::Setup;
use super::topics::Feature;
use super::work::{Work, compute, sleep};
use super::{BusyThreads, Result};

const BYTES: usize = 128;

const JOB: Work = |_| compute(Duration::from_micros(5));

const fn unpaced(jobs: u64) -> Measure {
    Measure::Unpaced {
        length: Length::Messages(jobs),
        work: JOB,
    }
}

const fn random_for_3_seconds(per_s: u64) -> Measure {
    Measure::Paced {
        arrivals: Arrivals::Random,
        per_s,
        messages: 3 * per_s,
        work: JOB,
    }
}

pub(super) fn scenes() -> [Scene; 7] {
    let stores = |name, threads, jobs| {
        Scene::new(
            name,
            move |it| store_in_topic(it, threads, jobs),
            move |it| store_in_peer(it, threads, jobs),
        )
    };
    [
        stores("durable.store_1", 1, 16_000),
        stores("durable.store_16", 16, 128_000),
        Scene::new(
            "durable.store_busy",
            |it| half_busy(|| store_in_topic(it, 16, 64_000)),
            |it| half_busy(|| store_in_peer(it, 16, 64_000)),
        ),
        job_recipe(
            "durable.paced",
            random_for_3_seconds(2_000),
            Durability::Synced,
        ),
        job_recipe("durable.send", unpaced(500_000), Durability::Synced),
        written("durable.written", random_for_3_seconds(20_000)),
        Scene::new(
            "durable.workers_32",
            |it| empty_jobs(it, 32),
            |it| empty_jobs(it, WORKERS),
        ),
    ]
}

fn store_in_topic(setup: &Setup, threads: usize, jobs: u64) -> Result<Round> {
    setup.with(setup.builder(Durability::Synced)?, &|engine| {
        unpaced(jobs).run::<BYTES, OnceEach>(setup, recipe::open_storing(engine, threads)?)
    })
}

fn store_in_peer(setup: &Setup, threads: usize, jobs: u64) -> Result<Round> {
    // A sync outlasts a brief spin, so spinning would only add to the peer's CPU time.
    let like = Like {
        wait: Wait::Recv,
        ..unpaced(jobs).like(setup)
    };
    let peer = peers::storing::<BYTES>(like, setup.dir()?, threads, WORKERS)?;
    unpaced(jobs).run::<BYTES, OnceEach>(setup, features::add(Extra::Ids, peer))
}

/// Runs a round while a thread on each CPU computes and sleeps in turn. Its CPU time includes theirs.
fn half_busy(round: impl FnOnce() -> Result<Round>) -> Result<Round> {
    const TURN: Duration = Duration::from_millis(1);
    let _busy = BusyThreads::repeating(|| {
        compute(TURN);
        sleep(TURN);
    })?;
    round()
}

fn written(name: &str, measure: Measure) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.with(Feature::Written.builder(setup)?, &|engine| {
            measure.run::<BYTES, InOrder<BYTES>>(setup, Feature::Written.open(engine, 1)?)
        })
    };
    Scene::new(name, pelton, move |setup| {
        let peer = peers::written::<BYTES>(measure.like(setup), setup.dir()?)?;
        measure.run::<BYTES, InOrder<BYTES>>(setup, peer)
    })
}

fn empty_jobs(setup: &Setup, workers: usize) -> Result<Round> {
    setup.in_memory(&|engine| {
        let queue = recipe::open_with_workers(engine, workers)?;
        Measure::stream(200_000).run::<BYTES, OnceEach>(setup, queue)
    })
}

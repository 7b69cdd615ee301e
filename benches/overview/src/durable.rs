//! Durable topics with default options, beside the code that a program would write in their place.

use std::time::Duration;

use pelton::Durability;

use crate::checks::OnceEach;
use crate::features::{self, Extra};
use crate::measures::Measure;
use crate::pace::Arrivals;
use crate::peers::{self, Like, Wait};
use crate::pools::job_recipe;
use crate::recipe::{self, WORKERS};
use crate::row::Round;
use crate::scene::Scene;
use crate::sending::Length;
use crate::setup::Setup;
use crate::work::{Work, compute, sleep};
use crate::{BusyThreads, Result};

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

pub(crate) fn scenes() -> [Scene; 5] {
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

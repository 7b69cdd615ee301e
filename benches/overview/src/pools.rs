//! The scenes of worker pools. The peer is one channel that all workers share.

use std::iter::repeat_n;

use pelton::{Durability, Engine, SharedConsumer};

use crate::checks::OnceEach;
use crate::features::{self, Extra};
use crate::measures::Measure;
use crate::queue::{Queue, Receiver};
use crate::scene::Scene;
use crate::setup::Setup;
use crate::topics::{Handles, SUBSCRIPTION};
use crate::{Result, peers, recipe};

const BYTES: usize = 128;

pub(crate) fn scenes() -> [Scene; 2] {
    [
        pool("pool.stream_4", Measure::STREAM, 4),
        pool("pool.stream_32", Measure::STREAM, 32),
    ]
}

impl Receiver for SharedConsumer {
    #[inline(always)]
    fn receive<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> Result<T> {
        let job = self.recv_message()?;
        let result = read(job.payload());
        job.ack();
        Ok(result)
    }
}

pub(crate) fn open(
    engine: &Engine,
    workers: usize,
) -> Result<Handles<pelton::Sender, SharedConsumer>> {
    let topic = engine.topic("jobs").open()?;
    let pool = topic.subscribe(SUBSCRIPTION).open_shared()?;
    Ok(Queue::new(
        [topic.sender().open()?],
        repeat_n(pool, workers),
    ))
}

fn pool(name: &str, measure: Measure, workers: usize) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.in_memory(&|engine| measure.run::<BYTES, OnceEach>(setup, open(engine, workers)?))
    };
    Scene::new(name, pelton, move |setup| {
        measure.run::<BYTES, OnceEach>(
            setup,
            peers::channel::<BYTES>(measure.like(setup), 1, workers),
        )
    })
}

/// The recipe's topic has its engine's default durability: memory, or synced if it has a directory.
pub(crate) fn job_recipe(name: &str, measure: Measure, durability: Durability) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.with(setup.builder(durability)?, &|engine| {
            measure.run::<BYTES, OnceEach>(setup, recipe::open(engine)?)
        })
    };
    Scene::new(name, pelton, move |setup| {
        let like = measure.like(setup);
        if durability.is_stored() {
            let peer = peers::synced::<BYTES>(like, setup.dir()?, recipe::WORKERS)?;
            return measure.run::<BYTES, OnceEach>(setup, features::add(Extra::Ids, peer));
        }
        measure.run::<BYTES, OnceEach>(setup, recipe::peer::<BYTES>(like))
    })
}

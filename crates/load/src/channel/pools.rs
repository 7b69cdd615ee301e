//! The scenes of worker pools. The peer is one channel that all workers share.

use std::iter::repeat_n;
use std::time::Duration;

use pelton::policy::DeadLetter;
use pelton::{Durability, Engine, Producer, SharedConsumer, SubscribeBuilder, Topic};

use super::checks::OnceEach;
use super::features::{self, Extra};
use super::measures::Measure;
use super::pace::Arrivals;
use super::queue::{Queue, Receiver};
use super::scene::Scene;
use super::setup::Setup;
use super::topics::{Handles, SUBSCRIPTION};
use super::work::sleep;
use super::{Result, peers, recipe};

const BYTES: usize = 128;

const STREAM: Measure = Measure::stream(200_000);

const BACKLOG: Measure = Measure::Backlog {
    messages: 400,
    work: |_| sleep(Duration::from_millis(5)),
};

/// The period of the slow jobs is a prime, so that a round robin would give them to every worker.
const UNEVEN: Measure = Measure::Paced {
    arrivals: Arrivals::Steady,
    per_s: 1_000,
    messages: 3_000,
    work: |job| {
        sleep(Duration::from_micros(if job % 101 == 100 {
            50_000
        } else {
            200
        }))
    },
};

const LIGHT_LOAD: Measure = Measure::paced(5_000, 2_000);

pub(super) fn scenes() -> [Scene; 10] {
    [
        pool("pool.stream_4", STREAM, 4, defaults),
        pool("pool.stream_32", STREAM, 32, defaults),
        pool("pool.window_1", STREAM, 4, |it| Ok(defaults(it)?.window(1))),
        pool("pool.retries", STREAM, 4, retries),
        job_recipe("pool.recipe", STREAM, Durability::Memory),
        job_recipe("pool.recipe_synced", STREAM, Durability::Synced),
        pool("pool.backlog", BACKLOG, 16, defaults),
        pool("pool.uneven", UNEVEN, 4, defaults),
        pool("pool.paced", Measure::paced(100_000, 2_000), 2, defaults),
        job_recipe("pool.recipe_cpu", LIGHT_LOAD, Durability::Memory),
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

/// Sets the options of a pool and of its topic.
pub(super) type Subscribe = fn(&Topic) -> Result<SubscribeBuilder>;

pub(super) fn defaults(topic: &Topic) -> Result<SubscribeBuilder> {
    Ok(topic.subscribe(SUBSCRIPTION))
}

/// Adds a limit of attempts, an ack timeout and a backoff, although no job needs them.
fn retries(topic: &Topic) -> Result<SubscribeBuilder> {
    topic.update_policy(|policy| {
        policy.dead_letter = Some(DeadLetter {
            max_deliveries: 5,
            ..DeadLetter::default()
        });
    })?;
    let subscribe = defaults(topic)?.ack_timeout(Duration::from_secs(30));
    Ok(subscribe.redelivery_backoff(Duration::from_secs(1), Duration::from_secs(600)))
}

pub(super) fn open(
    engine: &Engine,
    workers: usize,
    subscribe: Subscribe,
) -> Result<Handles<Producer, SharedConsumer>> {
    let topic = engine.topic("jobs").open()?;
    let pool = subscribe(&topic)?.open_shared()?;
    Ok(Queue::new(
        [topic.producer().open()?],
        repeat_n(pool, workers),
    ))
}

fn pool(name: &str, measure: Measure, workers: usize, subscribe: Subscribe) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.in_memory(&|engine| {
            measure.run::<BYTES, OnceEach>(setup, open(engine, workers, subscribe)?)
        })
    };
    Scene::new(name, pelton, move |setup| {
        measure.run::<BYTES, OnceEach>(
            setup,
            peers::channel::<BYTES>(measure.like(setup), 1, workers),
        )
    })
}

/// The recipe's topic has its engine's default durability: memory, or synced if it has a directory.
pub(super) fn job_recipe(name: &str, measure: Measure, durability: Durability) -> Scene {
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

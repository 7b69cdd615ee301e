//! The scenes and their names. This package's README describes them.

use pelton::{Durability, Engine};

use crate::checks::{Check, InOrder, OnceEach, PerKey, Sum};
use crate::measures::Measure;
use crate::peers::{Input, Like, Peer, Route};
use crate::queue::{Queue, Receivers, Sender, in_turn};
use crate::scene::Scene;
use crate::setup::Setup;
use crate::topics::{Feature, QUOTA_BYTES};
use crate::{Result, backlog, durable, features, headline, keyed, peers, pools, sizes, topics};

/// The message size in the scenes of features.
const BYTES: usize = 128;

type Ordered = InOrder<BYTES>;

const STREAM: Measure = Measure::STREAM;
const WAKE: Measure = Measure::paced(1_000, 200);
const PACED: Measure = Measure::paced(100_000, 200);

/// Returns the scenes, in the order of the table. Without the feature `all-scenes`, there are none.
#[must_use]
pub fn scenes() -> Vec<Scene> {
    let mut scenes = Vec::new();
    if cfg!(feature = "all-scenes") {
        scenes.extend(headline::scenes());
        scenes.extend(basic_streams());
        scenes.extend(others());
    }
    scenes
}

fn basic_streams() -> [Scene; 4] {
    let written = |setup: &Setup, like, _| peers::written(like, setup.dir()?);
    let synced = |setup: &Setup, like, receivers| peers::synced(like, setup.dir()?, receivers);
    [
        feature::<Ordered, _>("plain.stream", STREAM, Feature::Plain, 1, channel),
        feature::<Ordered, _>("written.stream", STREAM, Feature::Written, 1, written),
        feature::<Ordered, _>("synced.stream", STREAM, Feature::Synced, 1, synced),
        pools::job_recipe("pool.recipe", STREAM, Durability::Memory),
    ]
}

fn channel(_: &Setup, like: Like, receivers: usize) -> Result<Peer<Input<BYTES>, BYTES>> {
    Ok(peers::channel(like, 1, receivers))
}

fn others() -> Vec<Scene> {
    let mut scenes = with_features();
    scenes.extend([
        many_topics(),
        against_channel::<BYTES, Sum, _, _>("bursts", STREAM, 1, topics::in_bursts),
        plain::<64, Sum>("four_producers", STREAM, 4),
        pipeline("three_stages.stream", false),
        pipeline("exactly_once.stream", true),
    ]);
    scenes.extend(pools::scenes());
    scenes.extend(keyed::scenes());
    scenes.extend(durable::scenes());
    scenes.extend(backlog::scenes());
    scenes.extend(sizes::scenes());
    scenes
}

fn with_features() -> Vec<Scene> {
    let mapped = |setup: &Setup, like, _| peers::mapped(like, setup.dir()?);
    let by_key = |_: &Setup, like, receivers| Ok(peers::routed(like, Route::KeyOwner, receivers));
    let to_all = |_: &Setup, like, receivers| Ok(peers::routed(like, Route::All, receivers));
    let in_turn = |_: &Setup, like, receivers| Ok(peers::routed(like, Route::InTurn, receivers));
    vec![
        feature::<Ordered, _>("mapped.stream", STREAM, Feature::Mapped, 1, mapped),
        feature::<Ordered, _>("plain.wake", WAKE, Feature::Plain, 1, channel),
        feature::<Ordered, _>("plain.paced", PACED, Feature::Plain, 1, channel),
        feature::<Ordered, _>("rate_limit.stream", STREAM, Feature::RateLimit, 1, channel),
        feature::<Ordered, _>("deadline.stream", STREAM, Feature::Deadline, 1, channel),
        feature::<Ordered, _>("dedup.stream", STREAM, Feature::Dedup, 1, channel),
        feature::<Ordered, _>("quota.stream", STREAM, Feature::Quota, 1, channel),
        feature::<OnceEach, _>("shared.stream", STREAM, Feature::Plain, 2, in_turn),
        feature::<PerKey, _>("key_shared.stream", STREAM, Feature::KeyShared, 2, by_key),
        feature::<Ordered, _>("fanout.stream", STREAM, Feature::Fanout, 6, to_all),
    ]
}

fn feature<K: Check, S: Sender<BYTES> + 'static>(
    name: &str,
    measure: Measure,
    feature: Feature,
    receivers: usize,
    peer: fn(&Setup, Like, usize) -> Result<Peer<S, BYTES>>,
) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.with(feature.builder(setup)?, &|engine| {
            measure.run::<BYTES, K>(setup, feature.open(engine, receivers)?)
        })
    };
    Scene::new(name, pelton, move |setup| {
        let mut like = measure.like(setup);
        if feature == Feature::Quota {
            like.bytes = QUOTA_BYTES;
        }
        let peer = features::add(feature.extra(), peer(setup, like, receivers)?);
        measure.run::<BYTES, K>(setup, peer)
    })
}

/// Compares what `open` opens in memory with one channel that has as many senders.
fn against_channel<const SIZE: usize, K: Check, S: Sender<SIZE>, R: Receivers>(
    name: &str,
    measure: Measure,
    senders: usize,
    open: impl Fn(&Engine) -> Result<Queue<S, R>> + 'static,
) -> Scene {
    Scene::new(
        name,
        move |setup| setup.in_memory(&|engine| measure.run::<SIZE, K>(setup, open(engine)?)),
        move |setup| {
            measure.run::<SIZE, K>(
                setup,
                peers::channel::<SIZE>(measure.like(setup), senders, 1),
            )
        },
    )
}

fn plain<const SIZE: usize, K: Check>(name: &str, measure: Measure, senders: usize) -> Scene {
    let open = move |engine: &Engine| topics::plain(engine, "topic", senders, 1);
    against_channel::<SIZE, K, _, _>(name, measure, senders, open)
}

fn many_topics() -> Scene {
    const TOPICS: usize = 500;
    let pelton = |setup: &Setup| {
        setup.in_memory(&|engine| {
            let topics = (0..TOPICS).map(|it| topics::plain(engine, &format!("t{it}"), 1, 1));
            STREAM.run::<64, InOrder<64>>(setup, in_turn(topics.collect::<Result<_>>()?))
        })
    };
    Scene::new("topics_500.stream", pelton, |setup| {
        let channels =
            (0..TOPICS).map(|_| peers::channel::<64>(STREAM.like(setup).one_of(TOPICS), 1, 1));
        STREAM.run::<64, InOrder<64>>(setup, in_turn(channels.collect()))
    })
}

fn pipeline(name: &str, is_exactly_once: bool) -> Scene {
    const STAGES: usize = 3;
    let pelton = move |setup: &Setup| {
        setup.in_memory(&|engine| {
            let (handles, _guards) = topics::pipeline(engine, STAGES, is_exactly_once)?;
            STREAM.run::<64, Sum>(setup, handles)
        })
    };
    Scene::new(name, pelton, move |setup| {
        STREAM.run::<64, Sum>(setup, peers::pipeline::<64>(STREAM.like(setup), STAGES)?)
    })
}

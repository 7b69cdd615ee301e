//! The scenes and their names. `docs/measuring/LOAD.md` and `docs/internals/SPEED.md` describe them.

use pelton::Engine;

use super::checks::{Check, InOrder, OnceEach, PerKey, Sum};
use super::measures::{Measure, requests, round_trips};
use super::peers::{Like, Peer, Route};
use super::queue::{CAPACITY, PerThread, Queue, Receiver, Receivers, Sender, in_turn};
use super::row::Round;
use super::scene::Scene;
use super::sending::Length;
use super::setup::Setup;
use super::topics::{Feature, QUOTA_BYTES};
use super::{
    Result, atomic, durable, features, feed, headline, keyed, peers, pools, senders, topics,
};

/// The message size in the scenes of features.
const BYTES: usize = 128;

const STREAM: Measure = Measure::stream(1_000_000);
const WAKE: Measure = Measure::paced(1_000, 400);
const ROUND_TRIPS: u64 = 10_000;

/// Returns the scenes, in the order of the table. Without the feature `all-scenes`, these are only
/// the groups `parked` and `spinning`.
#[must_use]
pub fn scenes() -> Vec<Scene> {
    let mut scenes = Vec::from(headline::scenes());
    if cfg!(feature = "all-scenes") {
        scenes.extend(others());
    }
    scenes
}

fn others() -> Vec<Scene> {
    let mut scenes = with_features();
    scenes.extend([
        many_topics(),
        plain::<64, InOrder<64>>("wake_64", WAKE, 1),
        plain::<1_024, InOrder<1_024>>("wake_1024", WAKE, 1),
        Scene::new("ping_pong", ping_pong_on_topics, |setup| {
            ping_pong(
                setup,
                [(); 2].map(|()| peers::channel(Like::ROUND_TRIPS.with_slots(CAPACITY), 1, 1)),
            )
        }),
        Scene::new("request", request, ping_pong_on_topics),
        plain::<64, Sum>("stream_64", STREAM, 1),
        plain::<256, Sum>("stream_256", STREAM, 1),
        for_each::<64>("for_each_64"),
        for_each::<256>("for_each_256"),
        against_channel::<BYTES, Sum, _, _>("bursts", STREAM, 1, topics::in_bursts),
        plain::<64, Sum>("four_producers", STREAM, 4),
        three_consumers(),
        pipeline::<Sum>("three_stages.stream", STREAM, 3, false),
        pipeline::<InOrder<64>>("three_stages.wake", WAKE, 3, false),
        pipeline::<Sum>("exactly_once.stream", STREAM, 3, true),
        pipeline::<InOrder<64>>("exactly_once.wake", WAKE, 3, true),
        pipeline::<Sum>("four_stages.stream", STREAM, 4, false),
    ]);
    scenes.extend(senders::scenes());
    scenes.extend(pools::scenes());
    scenes.extend(keyed::scenes());
    scenes.push(feed::scene());
    scenes.extend(atomic::scenes());
    scenes.extend(durable::scenes());
    scenes
}

fn with_features() -> Vec<Scene> {
    type Ordered = InOrder<BYTES>;
    let channel = |_: &Setup, like, receivers| Ok(peers::channel(like, 1, receivers));
    let by_key = |_: &Setup, like, receivers| Ok(peers::routed(like, Route::KeyOwner, receivers));
    let to_all = |_: &Setup, like, receivers| Ok(peers::routed(like, Route::All, receivers));
    let in_turn = |_: &Setup, like, receivers| Ok(peers::routed(like, Route::InTurn, receivers));
    let unbounded = |_: &Setup, like, receivers| {
        let is_bounded = false;
        Ok(peers::channel(Like { is_bounded, ..like }, 1, receivers))
    };
    let written = |setup: &Setup, like, _| peers::written(like, setup.dir()?);
    let mapped = |setup: &Setup, like, _| peers::mapped(like, setup.dir()?);
    let synced = |setup: &Setup, like, receivers| peers::synced(like, setup.dir()?, receivers);
    let scenes = [
        feature::<Ordered, _>("plain", Feature::Plain, 1, channel),
        feature::<Ordered, _>("unbounded", Feature::Plain, 1, unbounded),
        feature::<Ordered, _>("rate_limit", Feature::RateLimit, 1, channel),
        feature::<Ordered, _>("deadline", Feature::Deadline, 1, channel),
        feature::<Ordered, _>("dedup", Feature::Dedup, 1, channel),
        feature::<Ordered, _>("quota", Feature::Quota, 1, channel),
        feature::<OnceEach, _>("shared", Feature::Plain, 2, in_turn),
        feature::<PerKey, _>("key_shared", Feature::KeyShared, 2, by_key),
        feature::<Ordered, _>("fanout", Feature::Fanout, 6, to_all),
        feature::<Ordered, _>("written", Feature::Written, 1, written),
        feature::<Ordered, _>("mapped", Feature::Mapped, 1, mapped),
        feature::<Ordered, _>("synced", Feature::Synced, 1, synced),
    ];
    scenes.into_iter().flatten().collect()
}

/// Returns the three scenes of a feature.
fn feature<K: Check, S: Sender<BYTES> + 'static>(
    group: &str,
    feature: Feature,
    receivers: usize,
    peer: fn(&Setup, Like, usize) -> Result<Peer<S, BYTES>>,
) -> [Scene; 3] {
    let measures = [
        ("stream", STREAM),
        ("wake", Measure::paced(1_000, 200)),
        ("paced", Measure::paced(100_000, 200)),
    ];
    measures.map(|(name, measure)| {
        let pelton = move |setup: &Setup| {
            setup.with(feature.builder(setup)?, &|engine| {
                measure.run::<BYTES, K>(setup, feature.open(engine, receivers)?)
            })
        };
        Scene::new(&format!("{group}.{name}"), pelton, move |setup| {
            let mut like = measure.like(setup);
            if feature == Feature::Quota {
                like.bytes = QUOTA_BYTES;
            }
            let peer = features::add(feature.extra(), peer(setup, like, receivers)?);
            measure.run::<BYTES, K>(setup, peer)
        })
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

fn three_consumers() -> Scene {
    let open = |engine: &Engine| topics::plain(engine, "topic", 1, 3);
    Scene::new(
        "three_consumers",
        move |setup| setup.in_memory(&|engine| STREAM.run::<64, Sum>(setup, open(engine)?)),
        |setup| {
            let peer = peers::routed::<64>(STREAM.like(setup), Route::InTurn, 3);
            STREAM.run::<64, Sum>(setup, peer)
        },
    )
}

fn for_each<const SIZE: usize>(name: &str) -> Scene {
    against_channel::<SIZE, Sum, _, _>(name, STREAM, 1, topics::for_each)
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

fn pipeline<K: Check>(name: &str, measure: Measure, stages: usize, is_exactly_once: bool) -> Scene {
    let pelton = move |setup: &Setup| {
        setup.in_memory(&|engine| {
            let (handles, _guards) = topics::pipeline(engine, stages, is_exactly_once)?;
            measure.run::<64, K>(setup, handles)
        })
    };
    Scene::new(name, pelton, move |setup| {
        measure.run::<64, K>(setup, peers::pipeline::<64>(measure.like(setup), stages)?)
    })
}

fn ping_pong(
    setup: &Setup,
    mut queues: [Queue<impl Sender<256>, PerThread<impl Receiver>>; 2],
) -> Result<Round> {
    round_trips(&mut queues, Length::Messages(setup.scaled(ROUND_TRIPS)))?.verified()
}

fn ping_pong_on_topics(setup: &Setup) -> Result<Round> {
    setup.in_memory(&|engine| {
        let [out, back] = ["out", "back"].map(|name| topics::plain(engine, name, 1, 1));
        ping_pong(setup, [out?, back?])
    })
}

fn request(setup: &Setup) -> Result<Round> {
    setup.in_memory(&|engine| requests::<256>(engine, setup.scaled(ROUND_TRIPS)))
}

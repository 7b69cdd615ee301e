//! The scenes and their names. `docs/LOAD.md` describes each.

use pelton::Engine;

use super::checks::{Check, InOrder, OnceEach, PerKey, Sum};
use super::measures::{Length, Measure, requests, round_trips};
use super::peers::{Peer, Route};
use super::queue::{PerThread, Queue, Receiver, Receivers, Sender, in_turn};
use super::row::{Reading, Row};
use super::setup::Setup;
use super::topics::Feature;
use super::{Result, atomic, feed, peers, pools, senders, topics};

/// The message size in the scenes of features.
const BYTES: usize = 128;

const STREAM: Measure = Measure::Stream(1_000_000);
const WAKE: Measure = Measure::paced(1_000, 400);
const ROUND_TRIPS: u64 = 10_000;

/// Returns the rows of all scenes, in the order of the table.
#[must_use]
pub fn rows() -> Vec<Row> {
    let mut rows = features();
    rows.extend([
        many_topics(),
        plain::<64, InOrder<64>>("wake_64", WAKE, 1, 1),
        plain::<1_024, InOrder<1_024>>("wake_1024", WAKE, 1, 1),
        Row::new("ping_pong", ping_pong_on_topics, |setup| {
            ping_pong(setup, [(); 2].map(|()| peers::channel(1, 1)))
        }),
        Row::new("request", request, ping_pong_on_topics),
        plain::<64, Sum>("stream_64", STREAM, 1, 1),
        plain::<256, Sum>("stream_256", STREAM, 1, 1),
        for_each::<64>("for_each_64"),
        for_each::<256>("for_each_256"),
        plain::<64, Sum>("four_producers", STREAM, 4, 1),
        plain::<64, Sum>("three_consumers", STREAM, 1, 3),
        pipeline::<Sum>("three_stages.stream", STREAM, 3, false),
        pipeline::<InOrder<64>>("three_stages.wake", WAKE, 3, false),
        pipeline::<Sum>("exactly_once.stream", STREAM, 3, true),
        pipeline::<InOrder<64>>("exactly_once.wake", WAKE, 3, true),
        pipeline::<Sum>("four_stages.stream", STREAM, 4, false),
    ]);
    rows.extend(senders::rows());
    rows.extend(pools::rows());
    rows.push(feed::row());
    rows.extend(atomic::rows());
    rows
}

fn features() -> Vec<Row> {
    type Ordered = InOrder<BYTES>;
    let channel = |_: &Setup, receivers| Ok(peers::channel(1, receivers));
    let by_key = |_: &Setup, receivers| Ok(peers::routed(Route::KeyOwner, receivers));
    let to_all = |_: &Setup, receivers| Ok(peers::routed(Route::All, receivers));
    let written = |setup: &Setup, _| peers::written(setup.dir());
    let synced = |setup: &Setup, receivers| peers::synced(setup.dir(), receivers);
    let scenes = [
        feature::<Ordered, _>("plain", Feature::Plain, 1, channel),
        feature::<Ordered, _>("rate_limit", Feature::RateLimit, 1, channel),
        feature::<Ordered, _>("deadline", Feature::Deadline, 1, channel),
        feature::<Ordered, _>("dedup", Feature::Dedup, 1, channel),
        feature::<Ordered, _>("quota", Feature::Quota, 1, channel),
        feature::<OnceEach, _>("shared", Feature::Plain, 2, channel),
        feature::<PerKey, _>("key_shared", Feature::KeyShared, 2, by_key),
        feature::<Ordered, _>("fanout", Feature::Fanout, 6, to_all),
        feature::<Ordered, _>("written", Feature::Written, 1, written),
        feature::<Ordered, _>("mapped", Feature::Mapped, 1, written),
        feature::<Ordered, _>("synced", Feature::Synced, 1, synced),
    ];
    scenes.into_iter().flatten().collect()
}

/// Returns the three rows of a feature.
fn feature<K: Check, S: Sender<BYTES> + 'static>(
    scene: &str,
    feature: Feature,
    receivers: usize,
    peer: fn(&Setup, usize) -> Result<Peer<S, BYTES>>,
) -> [Row; 3] {
    let measures = [
        ("stream", STREAM),
        ("wake", Measure::paced(1_000, 200)),
        ("paced", Measure::paced(100_000, 200)),
    ];
    measures.map(|(name, measure)| {
        let pelton = move |setup: &Setup| {
            let builder = match feature {
                Feature::Mapped => setup.builder(feature.durability()).mapped_tail(true),
                _ => setup.builder(feature.durability()),
            };
            setup.with(builder, &|engine| {
                measure.run::<BYTES, K>(setup, feature.open(engine, receivers)?)
            })
        };
        Row::new(&format!("{scene}.{name}"), pelton, move |setup| {
            measure.run::<BYTES, K>(setup, peer(setup, receivers)?)
        })
    })
}

/// Compares what `open` opens in memory with one channel that has as many senders and receivers.
fn against_channel<const SIZE: usize, K: Check, S: Sender<SIZE>, R: Receivers>(
    name: &str,
    measure: Measure,
    (senders, receivers): (usize, usize),
    open: impl Fn(&Engine) -> Result<Queue<S, R>> + 'static,
) -> Row {
    Row::new(
        name,
        move |setup| setup.in_memory(&|engine| measure.run::<SIZE, K>(setup, open(engine)?)),
        move |setup| measure.run::<SIZE, K>(setup, peers::channel::<SIZE>(senders, receivers)),
    )
}

fn plain<const SIZE: usize, K: Check>(
    name: &str,
    measure: Measure,
    senders: usize,
    receivers: usize,
) -> Row {
    let open = move |engine: &Engine| topics::plain(engine, "topic", senders, receivers);
    against_channel::<SIZE, K, _, _>(name, measure, (senders, receivers), open)
}

fn for_each<const SIZE: usize>(name: &str) -> Row {
    against_channel::<SIZE, Sum, _, _>(name, STREAM, (1, 1), topics::for_each)
}

fn many_topics() -> Row {
    const TOPICS: usize = 500;
    let pelton = |setup: &Setup| {
        setup.in_memory(&|engine| {
            let topics = (0..TOPICS).map(|it| topics::plain(engine, &format!("t{it}"), 1, 1));
            STREAM.run::<64, InOrder<64>>(setup, in_turn(topics.collect::<Result<_>>()?))
        })
    };
    Row::new("topics_500.stream", pelton, |setup| {
        let channels = (0..TOPICS).map(|_| peers::channel::<64>(1, 1));
        STREAM.run::<64, InOrder<64>>(setup, in_turn(channels.collect()))
    })
}

fn pipeline<K: Check>(name: &str, measure: Measure, stages: usize, is_exactly_once: bool) -> Row {
    let pelton = move |setup: &Setup| {
        setup.in_memory(&|engine| {
            let (handles, _guards) = topics::pipeline(engine, stages, is_exactly_once)?;
            measure.run::<64, K>(setup, handles)
        })
    };
    Row::new(name, pelton, move |setup| {
        measure.run::<64, K>(setup, peers::pipeline::<64>(stages)?)
    })
}

fn ping_pong(
    setup: &Setup,
    mut queues: [Queue<impl Sender<256>, PerThread<impl Receiver>>; 2],
) -> Result<Vec<Reading>> {
    let times = round_trips(&mut queues, Length::Messages(setup.scaled(ROUND_TRIPS)))?;
    Ok(vec![Reading::latency(&times.verified()?)])
}

fn ping_pong_on_topics(setup: &Setup) -> Result<Vec<Reading>> {
    setup.in_memory(&|engine| {
        let [out, back] = ["out", "back"].map(|name| topics::plain(engine, name, 1, 1));
        ping_pong(setup, [out?, back?])
    })
}

fn request(setup: &Setup) -> Result<Vec<Reading>> {
    setup.in_memory(&|engine| {
        let times = requests::<256>(engine, setup.scaled(ROUND_TRIPS))?;
        Ok(vec![Reading::latency(&times)])
    })
}

//! The scenes and their names. The README describes each.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::by_hand::{GroupCommit, MappedFile, ToAll, ToKeyOwner};
use super::channels::{Channel, Crossbeam, Pelton, Topics};
use super::checks::{Check, OnceEach, PerKey, Sum};
use super::features::{
    Deadline, Dedup, Fanout, Feature, ForEach, KeyShared, Mapped, Plain, Quota, RateLimit, Synced,
    Written,
};
use super::measures::{
    Figure, in_turn, paced, pelton_tasks, request_tasks, requests, round_trip, stream, tokio_tasks,
};
use super::pipeline::{Handlers, Threads};
use crate::workload::{Checker, Pace};

/// Runs one round, with any files in the given directory.
type Measure = fn(&Path) -> Result<Figure>;

/// A row of the table.
pub struct Row {
    /// `SCENE`, or `SCENE.MEASURE`.
    pub name: String,
    pub pelton: Measure,
    pub peer: Measure,
}

impl Row {
    fn new(name: &str, [pelton, peer]: [Measure; 2]) -> Row {
        let name = name.to_owned();
        Row { name, pelton, peer }
    }

    fn scene(&self) -> &str {
        self.name.split_once('.').map_or(&self.name, |it| it.0)
    }

    fn is_named(&self, name: &str) -> bool {
        name == self.name || name == self.scene()
    }
}

/// The message size in the scenes of features.
const BYTES: usize = 128;

type InOrder = Checker<BYTES>;

#[rustfmt::skip]
const SINGLE_ROWS: [(&str, [Measure; 2]); 18] = [
    ("topics_500.stream", [in_turn::<Pelton>, in_turn::<Crossbeam>]),
    ("wake_64", [wake::<64, Pelton>, wake::<64, Crossbeam>]),
    ("wake_1024", [wake::<1_024, Pelton>, wake::<1_024, Crossbeam>]),
    ("ping_pong", [round_trip::<Pelton>, round_trip::<Crossbeam>]),
    ("ping_pong_tasks", [pelton_tasks, tokio_tasks]),
    ("request", [requests, round_trip::<Pelton>]),
    ("request_tasks", [request_tasks, pelton_tasks]),
    ("stream_64", [stream::<64, Pelton, Sum, 1, 1>, stream::<64, Crossbeam, Sum, 1, 1>]),
    ("stream_256", [stream::<256, Pelton, Sum, 1, 1>, stream::<256, Crossbeam, Sum, 1, 1>]),
    ("for_each_64", [stream::<64, Topics<ForEach>, Sum, 1, 1>, stream::<64, Crossbeam, Sum, 1, 1>]),
    ("for_each_256", [stream::<256, Topics<ForEach>, Sum, 1, 1>, stream::<256, Crossbeam, Sum, 1, 1>]),
    ("four_producers", [stream::<64, Pelton, Sum, 4, 1>, stream::<64, Crossbeam, Sum, 4, 1>]),
    ("three_consumers", [stream::<64, Pelton, Sum, 1, 3>, stream::<64, Crossbeam, Sum, 1, 3>]),
    ("three_stages.stream", [stream::<64, Handlers<3, false>, Sum, 1, 1>, stream::<64, Threads<3>, Sum, 1, 1>]),
    ("three_stages.wake", [wake::<64, Handlers<3, false>>, wake::<64, Threads<3>>]),
    ("exactly_once.stream", [stream::<64, Handlers<3, true>, Sum, 1, 1>, stream::<64, Threads<3>, Sum, 1, 1>]),
    ("exactly_once.wake", [wake::<64, Handlers<3, true>>, wake::<64, Threads<3>>]),
    ("four_stages.stream", [stream::<64, Handlers<4, false>, Sum, 1, 1>, stream::<64, Threads<4>, Sum, 1, 1>]),
];

fn wake<const SIZE: usize, C: Channel<SIZE>>(dir: &Path) -> Result<Figure> {
    paced::<SIZE, C, Checker<SIZE>, 1>(dir, Pace::Sleeping, Duration::from_millis(400))
}

/// Returns the three rows of a feature, whose peer is `P`.
fn feature<F: Feature, P: Channel<BYTES>, K: Check, const RECEIVERS: usize>(
    scene: &str,
) -> [Row; 3] {
    fn measures<C: Channel<BYTES>, K: Check, const RECEIVERS: usize>() -> [Measure; 3] {
        const TIMED: Duration = Duration::from_millis(200);
        [
            stream::<BYTES, C, K, 1, RECEIVERS>,
            |dir| paced::<BYTES, C, K, RECEIVERS>(dir, Pace::Sleeping, TIMED),
            |dir| paced::<BYTES, C, K, RECEIVERS>(dir, Pace::Spinning, TIMED),
        ]
    }
    let pelton = measures::<Topics<F>, K, RECEIVERS>();
    let peer = measures::<P, K, RECEIVERS>();
    let names = ["stream", "wake", "paced"].map(|measure| format!("{scene}.{measure}"));
    std::array::from_fn(|index| Row::new(&names[index], [pelton[index], peer[index]]))
}

/// Returns the rows that `names` select, in the order of the table. No names select all rows.
pub fn select(names: &[String]) -> Result<Vec<Row>> {
    let features = [
        feature::<Plain, Crossbeam, InOrder, 1>("plain"),
        feature::<RateLimit, Crossbeam, InOrder, 1>("rate_limit"),
        feature::<Deadline, Crossbeam, InOrder, 1>("deadline"),
        feature::<Dedup, Crossbeam, InOrder, 1>("dedup"),
        feature::<Quota, Crossbeam, InOrder, 1>("quota"),
        feature::<Plain, Crossbeam, OnceEach, 2>("shared"),
        feature::<KeyShared, ToKeyOwner, PerKey, 2>("key_shared"),
        feature::<Fanout, ToAll, InOrder, 6>("fanout"),
        feature::<Written, MappedFile, InOrder, 1>("written"),
        feature::<Mapped, MappedFile, InOrder, 1>("mapped"),
        feature::<Synced, GroupCommit, InOrder, 1>("synced"),
    ];
    let mut rows = Vec::from_iter(features.into_iter().flatten());
    rows.extend(SINGLE_ROWS.map(|(name, measures)| Row::new(name, measures)));
    for name in names {
        ensure!(
            rows.iter().any(|row| row.is_named(name)),
            "no scene is named {name:?}. Give one of these names, or its part before the dot:\n{}",
            listing(&rows)
        );
    }
    rows.retain(|row| names.is_empty() || names.iter().any(|name| row.is_named(name)));
    Ok(rows)
}

/// Lists the names, with a line for each scene.
fn listing(rows: &[Row]) -> String {
    let scenes = rows.chunk_by(|a, b| a.scene() == b.scene());
    let line = |rows: &[Row]| {
        rows.iter()
            .fold(" ".to_owned(), |line, row| line + " " + &row.name)
    };
    Vec::from_iter(scenes.map(line)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(names: &[&str]) -> Result<Vec<String>> {
        let rows = select(&Vec::from_iter(names.iter().map(|&it| it.to_owned())))?;
        Ok(rows.into_iter().map(|row| row.name).collect())
    }

    #[test]
    fn a_name_selects_a_scene_or_one_measure() {
        let names = selected(&["ping_pong", "shared", "plain.wake", "shared.wake"]).unwrap();
        assert_eq!(
            names.join(" "),
            "plain.wake shared.stream shared.wake shared.paced ping_pong"
        );
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_known_ones() {
        for unknown in ["key", "plain.fast", "topics_500.wake", ""] {
            let error = selected(&["plain", unknown]).unwrap_err().to_string();
            assert!(error.contains(&format!("{unknown:?}")), "{error}");
            assert!(error.contains("key_shared.stream"), "{error}");
        }
    }
}

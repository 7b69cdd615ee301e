//! Scenes that compare Pelton with the queues that a program could embed instead.
//!
//! Both sides of a scene give the same guarantee, have one receiver, and pass their jobs to the same
//! callback. The alternatives get what a competent user would add to them: a group commit, a wake-up
//! instead of polling, and deletes that join the next commit, as Pelton's acks do.

mod apalis;
mod batch;
mod channels;
mod fjall;
mod okaywal;
mod sqlite;
mod table;

use pelton::Durability::{self, Memory, Synced, Written};
use pelton_overview::jobs::{
    BYTES, Job, Load, PACED, PACED_STORE, STREAM, Side, TRANSACTION_JOBS, Trial, check_empty,
    floor, topic,
};
use pelton_overview::{Length, Measure, Scene, Setup};

/// The jobs that a channel holds, and that a table holds before its senders wait.
const CAPACITY: usize = 1 << 16;

const SECOND: Length = Length::Ns(1_000_000_000);

const fn store(threads: usize) -> Load {
    Load {
        measure: Measure::Unpaced {
            length: SECOND,
            work: |_| (),
        },
        threads,
        stores: true,
    }
}

const LOADS: [(&str, Load); 5] = [
    ("paced", PACED),
    ("stream", STREAM),
    ("paced_store", PACED_STORE),
    ("store_1", store(1)),
    ("store_16", store(16)),
];

/// The name of each alternative, the durability to which it is set, its queue and Pelton's.
const PAIRS: [(&str, Durability, Side, Side); 13] = [
    ("floor", Synced, floor::run, topic::consumer),
    ("floor", Written, floor::run, topic::consumer),
    ("floor", Memory, floor::run, topic::consumer),
    ("sqlite", Synced, sqlite::run, topic::consumer),
    ("sqlite", Written, sqlite::run, topic::consumer),
    ("fjall", Synced, fjall::run, topic::consumer),
    ("fjall", Written, fjall::run, topic::consumer),
    ("okaywal", Synced, okaywal::run, topic::consumer),
    ("apalis", Synced, apalis::run, topic::worker),
    ("apalis", Written, apalis::run, topic::worker),
    ("flume", Memory, channels::flume, topic::consumer),
    ("tokio", Memory, channels::tokio, topic::consumer),
    ("disruptor", Memory, channels::disruptor, topic::spinning),
];

pub fn scenes() -> Vec<Scene> {
    let mut scenes = Vec::new();
    for (group, durability, theirs, ours) in PAIRS {
        let (prefix, loads) = match durability {
            Synced => ("synced_", &LOADS[..]),
            // The floor's file has only one writer.
            Written if group == "floor" => ("written_", &LOADS[..4]),
            Written => ("written_", &LOADS[..]),
            // A channel has no call that waits until a job is stored.
            _ => ("", &LOADS[..2]),
        };
        for &(name, load) in loads {
            let side = |queue: Side| {
                move |setup: &Setup| {
                    queue(&Trial {
                        is_ordered: false,
                        setup,
                        durability,
                        load,
                    })
                }
            };
            let name = format!("{group}.{prefix}{name}");
            scenes.push(Scene::new(&name, side(ours), side(theirs)));
        }
    }
    scenes
}

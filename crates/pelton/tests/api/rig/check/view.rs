//! A new reader of a compacted topic ends with the last value of each key, and gets none that was
//! superseded before it subscribed.

use std::collections::{BTreeMap, BTreeSet};

use pelton::{InitialPosition, Position, RecvError};

use super::Checker;
use crate::rig::dice::ms;
use crate::rig::event::{Moment, Outcome};
use crate::rig::history::History;
use crate::rig::process::Process;

pub(super) struct View;

/// Returns the position of each key's value, and checks that none of `superseded` arrives.
fn read(
    topic: usize,
    superseded: &BTreeSet<Position>,
    process: &mut Process<'_>,
) -> BTreeMap<u32, Position> {
    let reader = process.topics[topic].parts[0]
        .subscribe("check")
        .non_durable();
    let reader = reader.initial(InitialPosition::Earliest).read_compacted();
    let mut reader = process.wait(reader.begin()).unwrap();
    let (mut view, mut idle_rounds) = (BTreeMap::new(), 0);
    while idle_rounds < 10 {
        process.run_for(ms(50));
        idle_rounds += 1;
        let is_end = |error: &RecvError| matches!(error, RecvError::EndOfTopic { .. });
        while let Some(entry) = reader
            .try_recv()
            .inspect_err(|it| assert!(is_end(it), "{it}"))
            .ok()
            .flatten()
        {
            assert!(
                !superseded.contains(&entry.position()),
                "t{topic}: {entry:?}"
            );
            let message = entry.messages().next().unwrap();
            if let Some(key) = message
                .key
                .map(|it| u32::from_le_bytes(it.try_into().unwrap()))
            {
                match message.payload {
                    [] => view.remove(&key),
                    _ => view.insert(key, entry.position()),
                };
            }
            entry.ack();
            idle_rounds = 0;
        }
    }
    view
}

fn check_topic(topic: usize, history: &History<'_>, process: &mut Process<'_>) {
    let (mut values, mut unsure) = (BTreeMap::new(), BTreeSet::new());
    for &serial in &history.topics[topic].entries {
        let entry = &history.entries[serial];
        match (entry.key, entry.position, &entry.outcome) {
            (Some(key), Some(at), Outcome::Stored(_)) if !entry.may_be_lost => {
                _ = values.insert(at, (key, serial))
            }
            (Some(key), _, Outcome::Stored(_) | Outcome::Pending | Outcome::Hidden(_)) => {
                _ = unsure.insert(key)
            }
            _ => {}
        }
    }
    let last = BTreeMap::from_iter(
        values
            .iter()
            .map(|(&at, &(key, serial))| (key, (at, serial))),
    );
    let superseded = values
        .iter()
        .filter(|(at, (key, _))| last[key].0 != **at)
        .map(|it| *it.0);
    let view = read(topic, &superseded.collect(), process);
    let wall_ms = process.engine.clock().wall_ms();
    for (key, (at, serial)) in last {
        let entry = &history.entries[serial];
        let is_gone =
            entry.bytes == 0 || history.may_be_gone(serial) || entry.expires_ms[0] <= wall_ms;
        match view.get(&key) {
            Some(&found) => assert!(found >= at, "t{topic}: key {key} has an old value"),
            None => assert!(
                is_gone || unsure.contains(&key) || history.topics[topic].has_copies,
                "t{topic}: key {key} has lost its value: {entry:?}"
            ),
        }
    }
}

impl Checker for View {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        for topic in (0..history.topics.len()).filter(|&it| history.plan.topics[it].is_compacted) {
            if matches!(*moment, Moment::Drained)
                || matches!(*moment, Moment::View { topic: it } if it == topic)
            {
                check_topic(topic, history, process);
            }
        }
    }
}

//! Setting what is already set writes nothing, so a program can configure its topics at each start.

use std::path::Path;

use pelton::policy::DispatchRate;
use pelton::{Durability, Engine, Error, InitialPosition};

use crate::common::{LONG, small};
use crate::fixture::Fixture;

const META: &str = "meta.redb";

/// Opens and configures topics as a service does at its start. Returns whether that has written
/// metadata.
fn start(dir: &Path, number: u32) -> bool {
    let engine = small(dir).open().unwrap();
    let before = std::fs::read(dir.join(META)).unwrap();
    let rate = DispatchRate::messages_per_second(1_000 + i64::from(number));
    engine.set_dispatch_rate(rate).unwrap();
    // A topic with many subscriptions stores each change to one as a record of its own.
    let topics = [
        (engine.topic("few").open(), 1),
        (engine.topic("many").open(), 130),
        (engine.topic("parts").open_partitioned(2), 1),
    ];
    for (topic, subscriptions) in topics {
        let topic = topic.unwrap();
        (topic.update_policy(|it| it.message_ttl_seconds = 60 + u64::from(number))).unwrap();
        topic.set_id_window(LONG, 100 + number).unwrap();
        topic.set_compaction(true).unwrap();
        for name in (0..subscriptions).map(|it| format!("s{it}")) {
            drop(topic.workers(&name).attempts(3).open().unwrap());
        }
        (topic.set_subscription_dispatch_rate("s0", Some(rate))).unwrap();
        topic.set_paused("s0", number == 0).unwrap();
    }
    std::fs::read(dir.join(META)).unwrap() != before
}

#[test]
fn a_restart_with_the_same_settings_writes_no_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let has_written = [0, 0, 1, 1].map(|it| start(dir.path(), it));
    assert_eq!(has_written, [true, false, true, false]);
}

/// Sets the default, or else another value.
type Setter = fn(&mut Fixture, bool) -> Result<(), Error>;

fn rate(is_default: bool) -> Option<DispatchRate> {
    (!is_default).then(|| DispatchRate::messages_per_second(10))
}

const SETTERS: [Setter; 4] = [
    |f, is_default| {
        let update = (f.topic).update_policy_async(|it| it.dispatch_paused = !is_default);
        f.driver.run_until(update).map(drop)
    },
    |f, is_default| (f.driver).run_until(f.topic.begin_set_paused("s", !is_default)),
    |f, is_default| {
        let set = (f.topic).begin_set_subscription_dispatch_rate("s", rate(is_default));
        f.driver.run_until(set)
    },
    |f, is_default| {
        let rate = rate(is_default).unwrap_or_default();
        f.driver.run_until(f.engine.begin_set_dispatch_rate(rate))
    },
];

/// A fault fails the next write, and so shows which call makes one.
#[test]
fn an_unchanged_value_is_written_only_after_a_failed_write() {
    for set in SETTERS {
        let mut f = Fixture::new(Durability::Synced);
        let created = (f.topic).begin_create_subscription("s", InitialPosition::Earliest);
        f.driver.run_until(created).unwrap();
        f.world.metadata_fault_of(0);
        set(&mut f, true).unwrap();
        set(&mut f, false).unwrap_err();
        // The disk may have either value now.
        f.world.metadata_fault_of(0);
        set(&mut f, true).unwrap_err();
        set(&mut f, true).unwrap();
    }
}

#[test]
fn the_rate_of_one_run_is_stored_when_it_is_set() {
    let dir = tempfile::tempdir().unwrap();
    let [stored, of_run] = [10, 20].map(DispatchRate::messages_per_second);
    let writes = |engine: &Engine, rate| {
        let before = std::fs::read(dir.path().join(META)).unwrap();
        engine.set_dispatch_rate(rate).unwrap();
        std::fs::read(dir.path().join(META)).unwrap() != before
    };
    assert!(writes(&small(dir.path()).open().unwrap(), stored));
    for (rate, is_new) in [(stored, false), (of_run, true)] {
        let engine = small(dir.path()).dispatch_rate(of_run).open().unwrap();
        assert_eq!(writes(&engine, rate), is_new);
        engine.shutdown(LONG);
    }
}

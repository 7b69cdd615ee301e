//! A `meta.redb` that was restored alone does not silently cost a subscription its backlog.

use pelton::diagnostics::FailureKind;
use pelton::error::OpenError;
use pelton::{Engine, InitialPosition, repair};
use tempfile::TempDir;

/// Returns a directory whose metadata lacks "second", the only subscription with a backlog.
fn with_old_metadata() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let metadata = dir.path().join("meta.redb");
    drop(
        Engine::builder(dir.path())
            .open()
            .unwrap()
            .topic("t")
            .open(),
    );
    let old = std::fs::read(&metadata).unwrap();
    {
        let engine = Engine::builder(dir.path()).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        (topic.create_subscription("second", InitialPosition::Earliest)).unwrap();
        topic.sender().open().unwrap().store("x").unwrap();
    }
    std::fs::write(&metadata, old).unwrap();
    // A refusal changes nothing.
    for _ in 0..2 {
        let error = Engine::builder(dir.path()).open().unwrap_err();
        assert!(
            matches!(&error, OpenError::OldMetadata { topic, subscription } if topic == "t" && subscription == "second"),
            "{error}"
        );
    }
    dir
}

fn backlogs(engine: &Engine) -> Vec<u64> {
    let rows = engine.topic("t").open().unwrap().subscriptions().unwrap();
    Vec::from_iter(rows.iter().map(|it| it.backlog_entries))
}

#[test]
fn a_repair_brings_the_subscription_back_with_its_backlog() {
    let dir = with_old_metadata();
    repair::repair(dir.path()).unwrap();
    assert_eq!(backlogs(&Engine::builder(dir.path()).open().unwrap()), [1]);
}

#[test]
fn the_loss_has_to_be_accepted_once() {
    let dir = with_old_metadata();
    for is_accepted in [true, false] {
        let engine = Engine::builder(dir.path()).accept_loss(is_accepted);
        let engine = engine.open().unwrap();
        let losses = engine.health()[0].failures(FailureKind::DataLost);
        assert_eq!(
            (losses, backlogs(&engine).len()),
            (u64::from(is_accepted), 0)
        );
    }
}

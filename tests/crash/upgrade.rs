//! The frozen directory in format 3, on which the child is killed while it upgrades it.

use std::path::Path;
use std::process::Command;

use pelton::Engine;

use crate::snapshot::Stats;

/// Replaces the contents of `dir` with the frozen directory, durably.
pub(crate) fn unpack(dir: &Path) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../crates/cli/tests/serve/compat/19aa724/library.tar.gz");
    let script = r#"rm -rf FORMAT .reserve shard-* && tar -xzf "$0" && sync . ./* shard-*/*"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(archive).current_dir(dir);
    assert!(shell.status().expect("a shell").success());
}

/// Checks the backlogs that the frozen directory had.
pub(crate) fn check(engine: &Engine) {
    let large = Vec::from_iter((0..20).map(|number| format!("{number:05}").repeat(2_000)));
    let backlogs = [
        ("holes", "s", "14578"),
        ("holes", "all", "012345678"),
        ("batches", "s", "bd"),
        ("delays", "all", "futuredue"),
        ("terminated", "s", "last"),
        ("segments", "s", &large.concat()),
    ];
    let stats = engine.stats().expect("the engine answers");
    for (name, subscription, expected) in backlogs {
        let stats = stats.subscription(name, subscription).expect("it exists");
        let mut consumer = crate::child::whole_backlog(engine, name, subscription);
        let mut found: Vec<u8> = Vec::new();
        for _ in 0..stats.backlog_entries {
            let delivery = consumer.recv_timeout(crate::faults::DEADLINE);
            let delivery = delivery.expect("the consumer is open").expect("it arrives");
            delivery.messages().for_each(|it| found.extend(it.payload));
            delivery.keep();
        }
        assert!(
            found == expected.as_bytes(),
            "{name}/{subscription} has changed"
        );
    }
}

//! The commands of the troubleshooting guide, against the example that it names.

#[path = "../../../../pelton/examples/async_service.rs"]
#[expect(dead_code, reason = "the test takes the place of its `main`")]
mod async_service;

use std::process::Command;
use std::sync::Arc;

use pelton_testkit::{binary, wait_until};

use super::fixture::{Cli, assert_has, output_of};

const GUIDE: &str = include_str!("../../../../../docs/reference/TROUBLESHOOTING.md");

/// The expected output of each command, in the guide's order.
const EXPECTED: [&[&str]; 8] = [
    &[
        "workers",
        "STUCK: key busy",
        "LONGEST QUEUES OF KEYS",
        "49 later job(s) with key \"customer 4\"",
    ],
    &["key_busy", "with key \"customer 4\"", ":504", "job_running"],
    &[
        "2 of 50 unacked",
        ":504",
        "delivered",
        "invoice 504",
        "waiting",
        "invoice 514",
    ],
    &[
        "after 2 failed attempts",
        "the customer has no address",
        "invoice 13",
    ],
    &["returned 1 dead letter"],
    &["wrote pelton-trace.json"],
    &["jobs.backup"],
    &["sound: all confirmed data"],
];

#[test]
fn a_new_user_finds_why_the_example_is_stuck_without_a_restart() {
    let section = GUIDE
        .split("\n## ")
        .find(|it| it.starts_with("A stuck service"))
        .unwrap();
    assert_has(section, &["--example async_service -- --hang jobs.data"]);
    let commands = Vec::from_iter(
        section
            .lines()
            .filter_map(|it| it.strip_prefix("$ pelton ")),
    );
    assert_eq!(commands.len(), EXPECTED.len());

    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("jobs.data");
    let engine = Arc::new(async_service::open(&data).unwrap());
    let served = Arc::clone(&engine);
    let service = std::thread::Builder::new().spawn(move || async_service::serve(&served, true));
    let cli = Cli::dir(&data);
    wait_until(|| {
        let jobs = &cli.json("top")["topics"][0];
        jobs["backlogMessages"] == 50 && jobs["stuckSubscriptions"] == 1
    });
    let letter = || cli.json("peek jobs-workers-DLQ")[0]["messages"][0]["id"].clone();
    let first = letter();

    for (line, expected) in commands.into_iter().zip(EXPECTED) {
        let text = output_of(
            Command::new(binary())
                .args(line.split(' '))
                .current_dir(&home),
        );
        println!("$ pelton {line}\n{}", text.as_ref().expect(line));
        assert_has(&text.unwrap(), expected);
    }

    // The running service has tried the returned job, which has failed again.
    wait_until(|| letter().as_str().is_some_and(|it| first != it));
    engine.abort();
    service
        .unwrap()
        .join()
        .unwrap()
        .expect_err("its engine has stopped");
}

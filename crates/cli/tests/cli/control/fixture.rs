//! Runs commands, and fills engines.

use std::path::Path;
use std::process::Command;

use pelton::policy::DeadLetter;
use pelton::{Builder, Engine, InitialPosition, SubscriptionKind, Topic};
use pelton_testkit::{TIMEOUT, binary, wait_until};
use serde_json::Value;

/// The flag that says where a command goes.
pub(crate) struct Cli(String);

impl Cli {
    pub(crate) fn dir(path: &Path) -> Cli {
        Cli(format!("--dir={}", path.display()))
    }

    pub(crate) fn url(admin: impl std::fmt::Display) -> Cli {
        Cli(format!("--url=http://{admin}"))
    }

    fn run(&self, line: &str) -> Result<String, String> {
        output_of(Command::new(binary()).args(line.split(' ')).arg(&self.0))
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.run(line).expect(line)
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        self.ok(&format!("{line} --json")).parse().unwrap()
    }

    #[track_caller]
    pub(crate) fn fails(&self, line: &str, cause: &str) {
        assert_has(&self.run(line).expect_err(line), &[cause]);
    }
}

/// Returns the output of a command, or its error.
pub(crate) fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

pub(crate) fn small(dir: &Path) -> Builder {
    Engine::builder(dir).segment_bytes(1 << 20)
}

/// Opens a topic whose subscription `s` has a backlog of `payloads`.
pub(crate) fn with_backlog(engine: &Engine, name: &str, payloads: &[&str]) -> Topic {
    let topic = engine.topic(name).open().unwrap();
    topic
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
    let mut producer = topic.producer().open().unwrap();
    for &payload in payloads {
        producer.send(payload).unwrap().wait().unwrap();
    }
    producer.close().unwrap();
    topic
}

/// Opens the topic `jobs`, with two dead letters in `jobs-s-DLQ`.
pub(crate) fn with_letters(engine: &Engine) -> Topic {
    let topic = with_backlog(engine, "jobs", &["a", "b"]);
    topic
        .update_policy(|it| it.dead_letter = Some(DeadLetter::default()))
        .unwrap();
    let mut worker = topic
        .subscribe("s")
        .kind(SubscriptionKind::Shared)
        .open()
        .unwrap();
    (0..2).for_each(|_| worker.recv_timeout(TIMEOUT).unwrap().unwrap().reject());
    wait_until(|| backlog(&topic) == 0);
    worker.close().unwrap();
    topic
}

pub(crate) fn backlog(topic: &Topic) -> u64 {
    topic.subscriptions().unwrap()[0].backlog_messages
}

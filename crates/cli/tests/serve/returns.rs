//! The commands that list, return and discard dead letters, and that rewind.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton::{DeadLetter, Engine, InitialPosition, Message, Position, SubscriptionKind};
use pelton_testkit::{Request, Server, TIMEOUT, binary, wait_until};
use serde_json::Value;
use tempfile::TempDir;

use crate::commands::{error, ok};

const COMMAND: &str = "topics return-dead-letters jobs-s-DLQ";

/// Returns a directory with three dead letters, and the id of the first.
fn with_letters() -> (TempDir, String) {
    with_letters_from("jobs")
}

fn with_letters_from(source: &str) -> (TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let topic = engine.topic(source).open().unwrap();
    (topic.update_policy(|it| {
        it.dead_letter = Some(DeadLetter {
            topic: Some("jobs-s-DLQ".into()),
            ..DeadLetter::default()
        })
    }))
    .unwrap();
    let mut worker = topic
        .subscribe("s")
        .kind(SubscriptionKind::Shared)
        .open()
        .unwrap();
    let mut producer = topic.producer().open().unwrap();
    for job in ["a", "b", "c"] {
        producer.send_message(Message::new(job).key(job)).unwrap();
        worker.recv_timeout(TIMEOUT).unwrap().unwrap().reject();
    }
    wait_until(|| topic.subscriptions().unwrap()[0].backlog_messages == 0);
    let dead = engine.topic("jobs-s-DLQ").open().unwrap();
    let mut reader = dead.reader(InitialPosition::Earliest).open().unwrap();
    let Position { ledger, entry } = reader.read().unwrap().position();
    assert!(engine.shutdown(TIMEOUT).clean);
    (dir, format!("{ledger}:{entry}"))
}

#[test]
fn a_server_returns_some_dead_letters_or_all() {
    let (dir, id) = with_letters();
    let server = Server::start_in(dir, &[]);
    let one = format!("{COMMAND} {id}");
    assert_eq!(ok(&server, &one), "returned 1 dead letter\n");
    assert!(error(&server, &one, b"").contains("not in the backlog"));
    assert!(error(&server, &format!("{one} --subscription typo"), b"").contains("typo"));
    assert_eq!(
        ok(&server, &format!("{COMMAND} --all")),
        "returned 2 dead letters\n"
    );
    let stats = server.get("/admin/v2/persistent/public/default/jobs/stats");
    assert_eq!(stats["subscriptions"]["s"]["msgBacklog"], 3);
}

/// Steers the subscription "s" of [`with_letters`] through its own name, with `run` for a command.
fn steer(run: impl Fn(&str) -> String) {
    let payloads = |command: &str| {
        let all: Value = serde_json::from_str(&run(&format!("{command} --json"))).unwrap();
        let all = all[0]["messages"].as_array().unwrap().iter();
        String::from_iter(all.map(|it| it["payload"].as_str().unwrap()))
    };
    let letters = "peek jobs s --dead-letters";
    assert_eq!(payloads(letters), "abc");
    assert_eq!(payloads(&format!("{letters} --key b")), "b");
    let first = run(&format!("{letters} --count 1"));
    let next = first.split_once("add ").unwrap().1.trim();
    assert_eq!(payloads(&format!("{letters} {next}")), "bc");
    let settle = |verb, which| {
        run(&format!(
            "topics {verb}-dead-letters jobs --subscription s {which}"
        ))
    };
    assert_eq!(settle("return", "--key b"), "returned 1 dead letter\n");
    assert_eq!(settle("discard", "--all"), "discarded 2 dead letters\n");
    assert_eq!(run(letters), "no dead letters\n");
    assert_eq!(payloads("peek jobs s"), "b");
    // The time is ahead of the waiting job, which a seek would drop.
    run("subscriptions rewind jobs s 2200-01-01T00:00Z");
    assert_eq!(payloads("peek jobs s"), "b");
}

#[test]
fn a_server_steers_the_letters_of_a_subscription() {
    let server = Server::start_in(with_letters().0, &[]);
    steer(|command| ok(&server, command));
    assert!(error(&server, "peek jobs typo --dead-letters", b"").contains("typo"));
}

#[test]
fn a_running_program_steers_the_letters_of_a_subscription() {
    let (dir, _) = with_letters();
    let _engine = Engine::builder(dir.path()).control(true).open().unwrap();
    steer(|line| {
        let mut command = Command::new(binary());
        let command = command.args(line.split(' ')).arg("--dir").arg(dir.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    });
}

#[test]
fn dead_letters_are_returned_in_a_stopped_directory() {
    let (dir, _) = with_letters();
    let succeeds = |dir: &std::path::Path| {
        let mut command = Command::new(binary());
        command
            .args(COMMAND.split(' '))
            .args(["--all", "--dir"])
            .arg(dir);
        command.output().unwrap().status.success()
    };
    let missing = dir.path().join("missing");
    assert!(!succeeds(&missing) && !missing.exists());
    assert!(succeeds(dir.path()));
    let engine = Engine::builder(dir.path()).open().unwrap();
    let topic = engine.topic("jobs").open().unwrap();
    assert_eq!(topic.subscriptions().unwrap()[0].backlog_messages, 3);
    assert!(!succeeds(dir.path()), "the directory is in use");
}

#[test]
fn returning_needs_the_admin_right_for_the_source() {
    let (dir, _) = with_letters_from("persistent://other/ns/jobs");
    let (users, hash) = (
        dir.path().join(".users"),
        bcrypt::hash("secret", 4).unwrap(),
    );
    std::fs::write(&users, format!("root:{hash}\nuser:{hash}\n")).unwrap();
    let users = format!("--password-file={}", users.display());
    let server = Server::start_in(dir, &[&users, "--superuser-roles=root"]);
    let post = |role: &str, path: &str, body: &str| {
        let header = format!("Basic {}", STANDARD.encode(format!("{role}:secret")));
        server.send(
            Request::new("POST", path)
                .header("authorization", &header)
                .body(body),
        )
    };
    let tenant = r#"{"adminRoles":["user"],"allowedClusters":[]}"#;
    assert_eq!(post("root", "/admin/v2/tenants/public", tenant).status, 204);
    let path = "/admin/v2/persistent/public/default/jobs-s-DLQ/subscription/dlq/returnDeadLetters";
    let refused = post("user", path, "").text();
    assert!(
        refused.contains("admin right in its namespace"),
        "{refused}"
    );
    assert_eq!(post("root", path, "").status, 200);
}

//! `pelton topics return-dead-letters`.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pelton::{DeadLetter, Engine, InitialPosition, Position, SubscriptionKind};
use pelton_testkit::{Request, Server, TIMEOUT, binary, wait_until};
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
        producer.send(job).unwrap();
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

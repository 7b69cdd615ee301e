//! `pelton bench` against a server: workloads, faults, replay and the removal of its topics.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use pelton_testkit::{Server, Signal, binary, send_signal};
use serde_json::{Value, json};

use crate::commands::{error, ok};

fn target(server: &Server) -> String {
    format!(
        "--target pulsar://{} --admin http://{}",
        server.address,
        server.address_of("http")
    )
}

/// Checks that a run verified all of its messages, and returns its report.
pub(crate) fn verified(output: &str) -> Value {
    let report: Value = serde_json::from_str(output).unwrap();
    let messages = &report["messages"];
    assert!(messages["published"].as_u64() > Some(0), "{report}");
    assert_eq!(messages["published"], messages["acked"], "{report}");
    report
}

#[test]
fn every_subscription_type_survives_faults_and_leaves_no_topic() {
    let server = Server::start(&["--shards", "2", "--balance=false"]);
    let common = "--topics 2 --partitions 2 --producers 2 --subscriptions 2 --connections 2 --rate 2k --duration 1s \
                  --fault stall@100ms+200ms,drop@400ms+100ms,move@200ms,move:3@600ms --json";
    for workload in [
        "--type exclusive --batch 10",
        "--type failover --consumers 2",
        "--type shared --consumers 3 --nack 5% --work 100us",
        "--type key-shared --consumers 3 --keys 50 --key-skew 1 --nack 5% --arrivals poisson",
    ] {
        verified(&ok(
            &server,
            &format!("bench run {} {workload} {common}", target(&server)),
        ));
        assert_eq!(ok(&server, "topics list"), "", "{workload}");
    }
}

#[test]
fn the_fixed_scenarios_and_replay_run_against_a_server() {
    let server = Server::start(&[]);
    let dir = tempfile::tempdir().unwrap();
    let input = dir.path().join("events.csv");
    std::fs::write(&input, "at;k\n2024-03-01T12:00Z;a\n2024-03-01T12:01Z;b\n").unwrap();
    let replay = format!("replay --input {} --key k --time-field at", input.display());
    for scenario in [
        "mix",
        "shared",
        "fanout",
        "synced",
        "rtt --durability synced",
        &replay,
    ] {
        let flags = format!("--duration 300ms --dir {} --json", dir.path().display());
        verified(&ok(
            &server,
            &format!("bench {scenario} {} {flags}", target(&server)),
        ));
    }
    assert_eq!(ok(&server, "topics list"), "");
}

#[test]
fn without_the_admin_api_the_topics_are_emptied_and_named() {
    let server = Server::start(&[]);
    let run = format!(
        "bench run --target pulsar://{} --duration 100ms --consumers 2 --json",
        server.address
    );
    let report = verified(&ok(&server, &run));
    let topic = ok(&server, "topics list");
    let warning = report["warnings"][0].as_str().unwrap();
    assert!(
        warning.contains(topic.trim_end_matches("0\n")) && warning.contains("--admin"),
        "{warning}"
    );
    let subscriptions = ok(
        &server,
        &format!("subscriptions list {} --json", topic.trim()),
    );
    assert_eq!(
        serde_json::from_str::<Value>(&subscriptions).unwrap(),
        json!({})
    );
    assert!(error(&server, &format!("{run} --partitions 2"), b"").contains("--admin URL"));
}

#[test]
fn a_run_that_fails_removes_its_topics() {
    let server = Server::start(&[]);
    server.post(
        "/admin/v2/namespaces/a/b/backlogQuota",
        r#"{"limitSize":1000,"policy":"producer_exception"}"#,
    );
    let run = format!(
        "bench run {} --namespace a/b --work 1s --rate 100 --warm-up 0 -q",
        target(&server)
    );
    assert!(error(&server, &run, b"").contains("uota"));
    assert_eq!(ok(&server, "topics list a/b"), "");
}

#[test]
fn a_server_gets_the_dispatch_rate_but_no_pool() {
    let server = Server::start(&[]);
    let run = format!(
        "bench run {} --rate 2k --duration 300ms --json",
        target(&server)
    );
    let report = verified(&ok(
        &server,
        &format!("{run} --partitions 2 --dispatch-rate 1"),
    ));
    assert!(
        report["rate"]["achieved_per_s"].as_f64() < Some(50.0),
        "{report}"
    );
    for flag in ["--workers=2", "--backlog=1MiB", "--readers=1", "--holes=5%"] {
        let (error, name) = (
            error(&server, &format!("{run} {flag}"), b""),
            flag.split('=').next().unwrap(),
        );
        assert!(
            error.contains(&format!("{name} needs an in-process engine")),
            "{error}"
        );
    }
}

#[test]
fn groups_have_their_own_topics_on_a_server() {
    let (server, dir) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let file = dir.path().join("groups.toml");
    let groups = "[group.a]\nrate = 500\nretention = \"1MiB\"\npartitions = 2\n\
                  [group.b]\nsize = [64, \"2KiB:10%\"]\nbehind = \"20KiB\"";
    std::fs::write(&file, groups).unwrap();
    let line = format!(
        "bench run {} {} --duration 300ms --json",
        file.display(),
        target(&server)
    );
    let out = Command::new(binary())
        .args(line.split(' '))
        .output()
        .unwrap();
    assert!(out.status.success(), "{out:?}");
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    for group in &report["parts"].as_array().unwrap()[1..] {
        assert!(group["messages"]["acked"].as_u64() > Some(0), "{report}");
    }
}

/// With a timeout for each partition, this would take longer than a test may.
#[test]
fn a_run_against_a_frozen_server_ends_and_says_what_is_missing() {
    let server = Server::start(&[]);
    let line = format!(
        "bench run {} --partitions 64 --rate 200 --duration 1h --warm-up 0 --json",
        target(&server)
    );
    let mut run = Command::new(binary())
        .args(line.split(' '))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(run.stderr.take().unwrap()).lines();
    let mut seconds = lines
        .map(Result::unwrap)
        .filter(|it| it.contains(" s  sent "));
    seconds.next().unwrap();
    send_signal(&server.child, Signal::SIGSTOP);
    seconds.nth(1).unwrap();
    send_signal(&run, Signal::SIGINT);
    let out = run.wait_with_output().unwrap();
    send_signal(&server.child, Signal::SIGCONT);
    assert_eq!(out.status.code(), Some(1));
    let report: Value = serde_json::from_slice(&out.stdout).unwrap();
    for (list, expected) in [
        ("violations", "no progress for 10 s"),
        ("violations", "that never arrived"),
        ("violations", "got no receipt"),
        ("warnings", "no response within 2 s"),
    ] {
        assert!(report[list].to_string().contains(expected), "{report}");
    }
}

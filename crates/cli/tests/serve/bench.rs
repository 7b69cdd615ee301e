//! `pelton bench` as a client of the server.

pub(crate) mod workloads;

use std::process::Command;

use pelton_testkit::{Server, binary};
use serde_json::Value;

use crate::volume::volume;

/// Runs a benchmark against a new server, checks that nothing was lost and returns the report.
fn bench(args: &[&str]) -> Value {
    let server = Server::start(&["--shards", "2"]);
    let url = format!("pulsar://{}", server.address);
    let mut command = Command::new(binary());
    let out = command
        .arg("bench")
        .args(args)
        .args(["--json", "-", "--target", &url])
        .output();
    let out = out.expect("run the binary");
    let error = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{error}");
    let report: Value = serde_json::from_slice(&out.stdout).expect(&error);
    assert_eq!(report["target"], url);
    let messages = &report["messages"];
    let count = |name: &str| messages[name].as_u64().expect("a number");
    assert!(count("published") > 0, "{messages}");
    assert_eq!(count("delivered"), count("published"));
    assert_eq!((count("lost"), count("duplicated")), (0, 0));
    report
}

#[test]
fn bench_drives_the_server_and_verifies_every_message() {
    bench(&["--duration", volume("1", "4")]);
}

#[test]
fn a_blocking_client_keeps_its_rate_and_times_its_receipts() {
    let report = bench(&["synced", "--rate", "200", "--duration", "2"]);
    assert_eq!(report["rate"]["offered_per_s"], 200.0);
    let receipts = &report["latency_ns"]["publish_receipt"]["count"];
    assert!(
        (1..=400).contains(&receipts.as_u64().expect("a number")),
        "{report}"
    );
}

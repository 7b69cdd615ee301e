//! Figures of the `pelton` binary.

use std::process::Command;
use std::time::Instant;

use pelton_testkit::{Client, Server, binary};

fn bench(args: &str) -> serde_json::Value {
    let dir = crate::data_dir();
    let mut command = Command::new(binary());
    command
        .arg("bench")
        .args(args.split(' '))
        .args(["--json", "-", "--dir"]);
    let output = command.arg(dir.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

pub(crate) fn tour(_: &str) -> Option<f64> {
    let start = Instant::now();
    bench("mix --duration 3");
    Some(start.elapsed().as_secs_f64())
}

pub(crate) fn offered_rate(_: &str) -> Option<f64> {
    let report = bench("throughput --rate 200 --duration 2");
    let received = report["latency_ns"]["end_to_end"]["count"].as_f64();
    Some(100.0 * (1.0 - received.expect("a message count") / 400.0))
}

pub(crate) fn idle_connection(_: &str) -> Option<f64> {
    pelton_shard::raise_open_files();
    let server = Server::start_in(crate::data_dir(), &["--durability=memory"]);
    let connect = || Client::connected(&server);
    let _warm_up = connect();
    let before_kib = server.memory_kib() as f64;
    let idle: Vec<_> = std::iter::repeat_with(connect).take(5_000).collect();
    Some((server.memory_kib() as f64 - before_kib) * 1_024.0 / idle.len() as f64)
}

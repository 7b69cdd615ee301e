//! `--cpus`, `--shards auto` and `--idle`.

use std::fs;

use pelton_testkit::{Server, binary};
use pelton_wire::commands::SubType;

use crate::startup::{check_refused, serve_once};

/// Returns a field of the status of each of a server's shard threads.
fn of_shards(server: &Server, field: &str) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.child.id())).unwrap();
    let statuses = tasks.flat_map(|task| fs::read_to_string(task.unwrap().path().join("status")));
    let shards = statuses.filter(|status| status.starts_with("Name:\tpelton-shard-"));
    shards.map(|status| value(&status, field)).collect()
}

fn value(status: &str, field: &str) -> String {
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    line.expect(field).trim().to_owned()
}

fn last_cpu() -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let list = value(&status, "Cpus_allowed_list:");
    list.rsplit([',', '-']).next().unwrap().to_owned()
}

#[test]
fn a_shard_runs_on_its_listed_cpu_with_every_idle_strategy() {
    let cpu = last_cpu();
    for idle in ["park", "adaptive", "busy"] {
        let server = Server::start(&["--cpus", &cpu, "--shards", "auto", "--idle", idle]);
        server.expect_log(&[&format!("(shards: 1, on CPUs {cpu})")]);
        assert_eq!(of_shards(&server, "Cpus_allowed_list:"), [&*cpu]);
        let mut client = server.backlog(SubType::Shared, 1);
        client.flow(2, 1);
        assert_eq!(client.receive(), [0]);
        let (_, page) = server.http("GET", "/metrics", "");
        let sleeps = value(&page, "pelton_sleeps_total{shard=\"0\"}");
        assert_eq!(sleeps == "0", idle == "busy", "{idle}: {sleeps}");
    }
}

#[test]
fn auto_follows_the_affinity_mask_but_keeps_the_shards_of_a_directory() {
    let cpu = last_cpu();
    let data = tempfile::tempdir().unwrap();
    let on_one_cpu = ["taskset", "-c", &cpu, binary()];
    let flags = ["--shards", "auto", "--data", data.path().to_str().unwrap()];
    Server::start_as(&on_one_cpu, &flags).expect_log(&["(shards: 1, not pinned)"]);
    serve_once(data.path(), "3");
    Server::start_as(&on_one_cpu, &flags).expect_log(&["(shards: 3, not pinned)"]);
    let flags = ["--shards", "auto", "--cpus", &cpu];
    check_refused(data.path(), &flags, "directory already has that many");
}

#[test]
fn busy_shards_without_a_cpu_each_are_reported() {
    let cpu = last_cpu();
    let on_one_cpu = ["taskset", "-c", &cpu, binary()];
    let server = Server::start_as(&on_one_cpu, &["--shards=2", "--idle=busy"]);
    server.expect_log(&["this process has 1 for 2"]);
}

#[test]
fn a_bad_list_is_refused_and_adds_no_shards() {
    let cpu = last_cpu();
    let data = tempfile::tempdir().unwrap();
    for (cpus, cause) in [
        ("1-0", "the range 1-0 is reversed"),
        ("-1", "\"-1\" is not a CPU number"),
        ("1022-1023", "CPU 1022 does not exist"),
        (&cpu, "add CPUs to --cpus, or lower --shards"),
    ] {
        check_refused(data.path(), &["--shards", "2", "--cpus", cpus], cause);
    }
    serve_once(data.path(), "1");
}

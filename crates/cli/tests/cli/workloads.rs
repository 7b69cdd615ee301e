//! `pelton bench run`, `sweep` and `compare` on an embedded engine, and completions.

use std::fs;
use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;

use crate::{pelton, text};

pub(crate) fn bench(dir: &TempDir, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pelton"));
    command
        .arg("bench")
        .args(line.split_whitespace())
        .current_dir(dir)
        .output()
        .unwrap()
}

pub(crate) fn report(dir: &TempDir, line: &str) -> Value {
    let out = bench(dir, &format!("{line} --json"));
    assert!(
        out.status.success(),
        "{line}: {}{}",
        text(&out.stdout),
        text(&out.stderr)
    );
    serde_json::from_slice(&out.stdout).unwrap()
}

#[test]
fn each_subscription_can_have_its_own_work() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("two.toml"), "work = [0, \"10s\"]").unwrap();
    let run = "--durability memory --rate 100 --warm-up 0 --duration 1s --pin";
    for work in ["two.toml", "--work 0s,10s", "--work 10s,0s --workers 1"] {
        // The slow subscription finishes nothing in time, so only the other has a rate.
        let report = report(&dir, &format!("run {run} {work}"));
        let rate = report["rate"]["achieved_per_s"].as_f64().unwrap();
        assert!(0.0 < rate && rate <= 110.0, "{work}: {report}");
        let described = report.to_string();
        assert!(described.contains("subscriptions of 1"), "{work}: {report}");
    }
    let refused = bench(&dir, "run --work 0s,1ms --subscriptions 3");
    assert!(!refused.status.success());
    assert!(text(&refused.stderr).contains("one for each"));
}

#[test]
fn every_subscription_type_survives_faults() {
    let dir = tempfile::tempdir().unwrap();
    let common = "--topics 2 --partitions 2 --producers 2 --subscriptions 2 --duration 1s \
                  --fault stall@100ms+200ms,drop@400ms+100ms,move@200ms,move:3@600ms";
    for workload in [
        "--type exclusive --batch 10 --durability memory",
        "--type failover --consumers 2 --rate 2k --arrivals burst --durability written",
        "--type key-shared --consumers 3 --size 24,100,2KiB:5% --batch 3 --retention 1MiB",
        "--consumers 30 --nack 5% --work 100us --durability memory",
        "--type key-shared --consumers 3 --key-skew 1 --nack 5% --rate 2k --arrivals poisson",
    ] {
        let report = report(&dir, &format!("run {workload} {common}"));
        let messages = &report["messages"];
        assert!(
            messages["published"].as_u64() > Some(0) && messages["published"] == messages["acked"],
            "{report}"
        );
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}

#[test]
fn a_stall_and_slow_consumers_show_in_the_latency_and_the_warnings() {
    let dir = tempfile::tempdir().unwrap();
    let run = "run --durability memory --rate 1k --warm-up 0 --duration 1s";
    let stalled = report(&dir, &format!("{run} --fault stall@0s+500ms"));
    assert!(
        stalled["latency_ns"]["end_to_end"]["max"].as_u64() >= Some(400_000_000),
        "{stalled}"
    );
    let slow = report(&dir, &format!("{run} --work 10ms"));
    assert!(
        slow["rate"]["achieved_per_s"].as_f64() <= Some(100.0),
        "{slow}"
    );
    assert!(
        slow["warnings"][0]
            .as_str()
            .unwrap()
            .contains("not sustained"),
        "{slow}"
    );
}

#[test]
fn a_file_describes_a_workload_and_flags_override_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = "topics = 3\nconsumers = 2\nrate = \"1k\"\nsize = \"1KiB\"\nduration = 0.3\nnack = 0.1\n\
                durability = \"memory\"\nfault = [\"stall@0s+10ms\"]\nbusy = false\nquiet = true\n";
    fs::write(dir.path().join("run"), file).unwrap();
    let report = report(&dir, "run run --topics 2");
    let workload = report["workload"].as_str().unwrap();
    for part in [
        "1024 B",
        "2 topics",
        "Shared subscription of 2 consumers",
        "10.000 % nacked",
        "stall consumer 0",
    ] {
        assert!(workload.contains(part), "{workload}");
    }
    fs::write(dir.path().join("run"), "\ntopic = 3").unwrap();
    let out = bench(&dir, "run run");
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).contains("line 2: unknown key \"topic\"; did you mean topics?"));
}

#[test]
fn a_run_has_progress_lines_an_interval_log_plots_and_a_trace() {
    let dir = tempfile::tempdir().unwrap();
    let files = "--json a.json --hlog a.hlog --html a.html --trace a.trace";
    let out = bench(
        &dir,
        &format!("run --durability memory --rate 500 --duration 2.2s {files}"),
    );
    assert!(
        out.status.success() && text(&out.stderr).contains(" s  sent "),
        "{out:?}"
    );
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    let report: Value = serde_json::from_str(&read("a.json")).unwrap();
    let seconds = report["timeline"].as_array().unwrap();
    let received: u64 = seconds
        .iter()
        .map(|it| it["end_to_end_ns"]["count"].as_u64().unwrap())
        .sum();
    assert_eq!(received, report["latency_ns"]["end_to_end"]["count"]);
    let log = read("a.hlog");
    assert_eq!(
        log.lines()
            .filter(|line| line.starts_with(char::is_numeric))
            .count(),
        seconds.len(),
        "{log}"
    );
    assert!(read("a.html").contains("Latency over time") && read("a.trace").contains("\"turn\""));
}

#[test]
fn a_sweep_finds_the_limit_of_slow_consumers() {
    let dir = tempfile::tempdir().unwrap();
    let sweep = "sweep --durability memory --work 2ms --rate 4k --warm-up 0";
    // On a busy host, a pause can make every short round miss. Longer rounds absorb it.
    let report = ["0.6s", "3s", "15s"].into_iter().find_map(|duration| {
        let flags = format!("--duration {duration} --slo max<10s --svg a.svg --json");
        let out = bench(&dir, &format!("{sweep} {flags}"));
        let report: Value = serde_json::from_slice(&out.stdout).unwrap();
        let has_held = !report["highest_per_s"].is_null();
        assert_eq!(out.status.success(), has_held, "{out:?}");
        has_held.then_some(report)
    });
    let report = report.expect("some rate holds");
    assert!(report["highest_per_s"].as_u64() < Some(600), "{report}");
    assert!(
        report["steps"].as_array().unwrap().last().unwrap()["missed"].is_string(),
        "{report}"
    );
    assert!(
        fs::read_to_string(dir.path().join("a.svg"))
            .unwrap()
            .contains("max &lt; 10.0 s")
    );
    let impossible = bench(
        &dir,
        "sweep --durability memory --rate 200 --duration 0.3s --slo max<1ns",
    );
    assert_eq!(impossible.status.code(), Some(1));
    let report = text(&impossible.stdout);
    for expected in ["no rate held", "msg/s was tried", "raise --duration"] {
        assert!(report.contains(expected), "{report}");
    }
}

#[test]
fn compare_exits_with_1_on_a_regression_and_with_2_on_bad_input() {
    let dir = tempfile::tempdir().unwrap();
    for (name, work) in [("fast", "0"), ("slow", "50ms")] {
        let run = format!(
            "run --durability memory --window 10 --duration 0.5s --work {work} --json {name}.json"
        );
        assert!(bench(&dir, &run).status.success());
    }
    let slower = bench(&dir, "compare fast.json slow.json");
    assert!(
        slower.status.code() == Some(1) && text(&slower.stdout).contains("REGRESSION"),
        "{slower:?}"
    );
    assert_eq!(
        bench(&dir, "compare fast.json fast.json").status.code(),
        Some(0)
    );
    assert_eq!(
        bench(&dir, "compare fast.json missing.json").status.code(),
        Some(2)
    );
}

#[test]
fn bash_completes_commands_and_flags() {
    let script = text(&pelton(&["completions", "bash"]).stdout);
    let ask = "COMP_WORDS=(pelton bench run --key); COMP_CWORD=3; _pelton pelton --key run; echo ${COMPREPLY[*]}";
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("{script}\n{ask}")).unwrap();
    assert_eq!(
        text(
            &Command::new("bash")
                .arg(file.path())
                .output()
                .unwrap()
                .stdout
        ),
        "--keys --key-skew --key-concurrency --key-rate\n"
    );
}

#[test]
fn a_report_does_not_replace_a_workload_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("orders.toml");
    fs::write(&file, "rate = 10").unwrap();
    let out = bench(&dir, "run --json orders.toml");
    assert!(text(&out.stderr).contains("before --json"), "{out:?}");
    assert_eq!(fs::read_to_string(file).unwrap(), "rate = 10");
}

#[test]
fn the_rates_over_time_leave_out_the_drain() {
    let dir = tempfile::tempdir().unwrap();
    // The consumer takes at most 100 messages a second, and the rest at once after the end.
    let run = "run --durability memory --work 10ms --rate 2k --duration 1.9s --warm-up 0";
    let log = text(&bench(&dir, run).stderr);
    let rates = log
        .lines()
        .filter_map(|line| line.split_once("  received "));
    let rates = Vec::from_iter(rates.map(|(_, rest)| rest.split_once("msg/s").unwrap().0.trim()));
    let is_possible = |rate: &&str| rate.parse::<f64>().is_ok_and(|it| it < 200.0);
    assert!(!rates.is_empty() && rates.iter().all(is_possible), "{log}");
}

#[test]
fn pools_run_every_job_once_through_failures_and_moves() {
    let dir = tempfile::tempdir().unwrap();
    let common = "run --workers 3 --topics 2 --partitions 2 --producers 2 --subscriptions 2 \
                  --rate 1k --duration 400ms --nack 20% --fault move@100ms";
    for (workload, described) in [
        ("--ids --work 5us", "ids"),
        ("--mapped-tail", "a mapped tail"),
        ("--batch 5 --durability memory", "3 workers"),
        (
            "--type key-shared --keys 5 --work 1ms",
            "1 job of a key at once",
        ),
    ] {
        let report = report(&dir, &format!("{common} {workload}"));
        assert!(report["messages"]["acked"].as_u64() > Some(0), "{report}");
        assert!(
            report["workload"].as_str().unwrap().contains(described),
            "{report}"
        );
    }
}

#[test]
fn the_limits_of_a_file_bind_until_the_end_of_the_run() {
    let dir = tempfile::tempdir().unwrap();
    // Each allows at most 2 jobs at once and 2 a second, so the backlog would take minutes.
    for limit in [
        "dispatch_rate = 2",
        "workers = 4\ndispatch_rate = 2",
        "workers = 2\nwork = \"1s\"",
        "workers = 50\nkeys = 1\nkey_concurrency = 2\nwork = \"1s\"",
        "workers = 4\nkeys = 2\nkey_concurrency = 2\nkey_rate = 1",
    ] {
        fs::write(dir.path().join("limit.toml"), limit).unwrap();
        let report = report(
            &dir,
            "run limit.toml --durability memory --rate 2k --duration 300ms",
        );
        let seconds = report["seconds"].as_f64().unwrap();
        let jobs = report["rate"]["achieved_per_s"].as_f64().unwrap() * seconds;
        assert!(jobs <= 4.0 + 2.0 * seconds, "{limit}: {report}");
        assert_eq!(report["messages"]["published"], report["messages"]["acked"]);
    }
}

#[test]
fn options_that_would_have_no_effect_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, remedy) in [
        ("--key-concurrency 2", "add --workers"),
        ("--workers 2 --key-rate 5", "add --key-concurrency"),
        ("--workers 2 --key-concurrency 0", "at least 1"),
        ("--workers 2 --consumers 2", "omit --consumers"),
        ("--workers 2 --type failover", "omit --type"),
        ("--workers 2 --fault drop@1s", "the faults stall and move"),
        ("--workers 2 --behind 1MiB", "omit --behind"),
        ("--rate 0", "add --backlog"),
        ("--readers 1", "add --backlog"),
        ("--backlog 1MiB --durability memory", "topics on disk"),
        ("--backlog 1MiB --behind 1MiB --rate 0", "lower --behind"),
        ("--size 100:50%,200:20%", "shares of --size"),
        ("--churn 1s", "--consumers 2"),
        ("--holes 5% --fault drop@1s", "delivered again"),
        ("--workers 6k --topics 2", "10,000 workers"),
        ("--mapped-tail --durability memory", "--durability written"),
        ("--mapped-tail --ids", "omit --ids"),
        ("--ids --batch 2", "omit --ids"),
    ] {
        let out = bench(&dir, &format!("run {flags}"));
        assert!(
            out.status.code() == Some(2) && text(&out.stderr).contains(remedy),
            "{out:?}"
        );
    }
}

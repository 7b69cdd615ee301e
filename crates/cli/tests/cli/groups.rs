//! Workload files with groups, steps and backlogs, and the scenarios, which are such files.

use std::fs;

use serde_json::Value;

use crate::text;
use crate::volume::volume;
use crate::workloads::{bench, report};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/workloads");

fn parts(report: &Value) -> &[Value] {
    (report["parts"].as_array()).map_or(std::slice::from_ref(report), Vec::as_slice)
}

fn names(report: &Value) -> String {
    let names = parts(report)
        .iter()
        .map(|it| it["scenario"].as_str().unwrap());
    Vec::from_iter(names).join("; ")
}

fn number(report: &Value, path: &str) -> f64 {
    let value = path.split('.').fold(report, |it, key| &it[key]);
    value
        .as_f64()
        .unwrap_or_else(|| panic!("no {path} in {report}"))
}

#[test]
fn every_scenario_runs_and_so_does_the_file_that_it_prints() {
    let dir = tempfile::tempdir().unwrap();
    let scenarios = [
        ("mix", ""),
        ("rtt", ""),
        ("throughput", "--shards 2"),
        ("batch", "--workers 2"),
        ("batch", ""),
        ("synced", ""),
        ("backlog", "--backlog 1MiB"),
        ("shared", ""),
        ("fanout", ""),
        ("idle-topics", "--topics 20"),
        ("key-churn", "--in-flight 2k --backlog 100KiB"),
        ("ack-holes", "--backlog 100KiB"),
        ("consumers", "--consumers 200 --keys 1k"),
    ];
    for (name, flags) in scenarios.into_iter().step_by(volume(3, 1)) {
        let file = bench(&dir, &format!("{name} --print-config")).stdout;
        fs::write(dir.path().join("file.toml"), file).unwrap();
        let [preset, printed] = [name, "run file.toml"].map(|what| {
            let report = report(&dir, &format!("{what} {flags} --duration 0.1"));
            assert!(number(&report, "messages.acked") > 0.0, "{report}");
            Vec::from_iter(parts(&report).iter().map(|it| it["workload"].clone()))
        });
        assert_eq!(preset, printed);
    }
}

#[test]
fn the_mix_fits_one_screen_and_keeps_the_names_of_its_parts() {
    let dir = tempfile::tempdir().unwrap();
    let out = bench(&dir, "--duration 0.2 --json mix.json");
    let screen = text(&out.stdout);
    assert!(out.status.success() && screen.contains("kernel"), "{out:?}");
    assert!(
        screen.lines().count() <= 24 && screen.lines().all(|it| it.len() <= 80),
        "{screen}"
    );
    let mix: Value =
        serde_json::from_slice(&fs::read(dir.path().join("mix.json")).unwrap()).unwrap();
    assert_eq!(
        names(&mix),
        "rtt; throughput; batch; written, one in flight; written, 256 B; synced, one in flight; synced, 256 B"
    );
    assert_eq!(mix["rate"], mix["parts"][1]["rate"]);
    let flagged = report(&dir, "mix --durability memory --size 64 --duration 0.1");
    assert_eq!(
        names(&flagged),
        "rtt; throughput; batch; written, 256 B (other --durability)"
    );
}

#[test]
fn every_example_runs_at_a_small_size() {
    let dir = tempfile::tempdir().unwrap();
    let files = Vec::from_iter(fs::read_dir(EXAMPLES).unwrap().map(|it| it.unwrap().path()));
    assert!(files.len() >= 4);
    for file in files {
        let example = fs::read_to_string(&file).unwrap();
        let small = example.replace("MiB", "KiB").replace("GiB", "MiB");
        fs::write(dir.path().join("small.toml"), small).unwrap();
        let report = report(&dir, "run small.toml --duration 0.3");
        assert!(
            number(&report, "messages.acked") > 0.0,
            "{}",
            file.display()
        );
    }
}

#[test]
fn each_group_has_its_own_figures_in_every_report() {
    let dir = tempfile::tempdir().unwrap();
    let file = "size = 100\nduration = 0.3\n[group.urgent]\nrate = 200\ndurability = \"memory\"\n\
                [group.bulk]\nsize = \"1KiB\"\nsubscriptions = 2";
    fs::write(dir.path().join("two.toml"), file).unwrap();
    let out = bench(
        &dir,
        "run two.toml --json a.json --html a.html --hlog a.hlog",
    );
    assert!(out.status.success(), "{out:?}");
    let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
    let report: Value = serde_json::from_str(&read("a.json")).unwrap();
    assert_eq!(names(&report), "all groups; urgent; bulk");
    let [all, urgent, bulk] = [0, 1, 2].map(|it| &report["parts"][it]);
    assert!(
        urgent["workload"]
            .as_str()
            .unwrap()
            .contains("100 B, memory")
    );
    assert!(
        bulk["workload"]
            .as_str()
            .unwrap()
            .contains("1024 B, synced")
    );
    assert!((1.0..=60.0).contains(&number(urgent, "latency_ns.end_to_end.count")));
    let published = number(urgent, "messages.published") + number(bulk, "messages.published");
    assert!((number(&report, "messages.published") - published).abs() < 0.5);
    let count = |it| number(it, "latency_ns.end_to_end.count");
    assert!((count(all) - count(urgent) - count(bulk)).abs() < 0.5);
    for key in ["messages", "rate", "latency_ns"] {
        assert_eq!(report[key], all[key]);
    }
    assert!(number(all, "disk.written_per_byte") >= 1.0);
    for page in [text(&out.stdout), read("a.html")] {
        for expected in ["urgent", "bulk", "written for each byte sent"] {
            assert!(page.contains(expected), "{page}");
        }
    }
    assert!(read("a.hlog").contains("Tag=urgent,") && read("a.hlog").contains("Tag=bulk.receipt,"));
}

#[test]
fn a_backlog_is_read_from_disk_and_ends_the_run() {
    let dir = tempfile::tempdir().unwrap();
    // This would fit into the cache of the engine that wrote it.
    let run = "run --backlog 2MiB --size 1KiB --rate 0 --duration 1h --partitions 2";
    for receivers in [
        "",
        "--bulk",
        "--workers 2 --key-concurrency 1",
        "--holes 50% --consumers 2",
    ] {
        let report = report(&dir, &format!("{run} {receivers}"));
        assert_eq!(report["messages"]["acked"], 2_048);
        assert!(number(&report, "disk.read_per_byte") >= 0.9, "{report}");
        // Nothing is published, so only the backlog can be the divisor.
        assert!(number(&report, "cpu.shard_busy_ns_per_message") > 0.0);
    }
}

#[test]
fn consumers_stay_behind_until_the_end() {
    let dir = tempfile::tempdir().unwrap();
    let run = "run --size 1KiB --behind 300KiB --duration 0.2 --warm-up 0";
    let ahead = report(&dir, &format!("{run} --rate 1k --durability memory"));
    assert_eq!(ahead["rate"]["achieved_per_s"], 0.0);
    let warnings = ahead["warnings"].to_string();
    assert!(
        warnings.contains("never reached") && warnings.contains("--backlog"),
        "{warnings}"
    );
    assert!(number(&ahead, "messages.acked") > 0.0);
    let drained = report(
        &dir,
        &format!("{run} --rate 0 --backlog 400KiB --duration 1h"),
    );
    let received = number(&drained, "rate.achieved_per_s") * number(&drained, "seconds");
    assert!((received - 100.0).abs() < 0.5, "{drained}");
}

#[test]
fn readers_find_what_they_seek_and_the_backlog_is_still_checked() {
    let dir = tempfile::tempdir().unwrap();
    let run = "run --backlog 1MiB --readers 3 --partitions 2 --batch 4 --size 100,156 --rate 0";
    let report = report(&dir, &format!("{run} --duration 0.3"));
    assert_eq!(report["messages"]["acked"], 8_192);
    assert!(number(&report, "latency_ns.end_to_end.count") > 0.0);
}

#[test]
fn the_reads_of_readers_leave_out_the_check_of_the_backlog() {
    let dir = tempfile::tempdir().unwrap();
    let run = "run --backlog 32MiB --size 64KiB --readers 1 --window 1 --rate 0 --duration 10ms";
    // The check reads all of it. On a busy host, a run can have no seek, or very many.
    let reads_a_part = |_| {
        let report = report(&dir, run);
        report["disk"]["read_per_byte"]
            .as_f64()
            .is_some_and(|it| it * number(&report, "latency_ns.end_to_end.count") < 512.0)
    };
    assert!((0..10).any(reads_a_part));
}

#[test]
fn a_drained_backlog_does_not_end_a_run_before_its_faults() {
    let dir = tempfile::tempdir().unwrap();
    let file = "duration = 1.6\nwarm_up = 0\nfault = [\"stall@1s+500ms\"]\n\
                [group.bulk]\nbacklog = 256\nrate = 0\n[group.pool]\nworkers = 2\nrate = 500";
    fs::write(dir.path().join("early.toml"), file).unwrap();
    let report = report(&dir, "run early.toml");
    let [all, bulk, pool] = [0, 1, 2].map(|it| &report["parts"][it]);
    assert!(number(pool, "seconds") >= 1.6, "{report}");
    assert!(pool["workload"].to_string().contains("stall pool 0"));
    assert_eq!(all["rate"]["offered_per_s"], 500.0);
    let is_warned = report["warnings"]
        .to_string()
        .contains("bulk: the backlog was received");
    assert_eq!(is_warned, number(bulk, "seconds") <= 1.0, "{report}");
}

#[test]
fn a_lone_group_can_be_compared_with_itself_beside_another() {
    let dir = tempfile::tempdir().unwrap();
    let alone = "durability = \"memory\"\nduration = 0.2\n[group.urgent]\nrate = 500\n";
    for (name, more) in [("alone", ""), ("both", "[group.bulk]\nrate = 500")] {
        fs::write(dir.path().join("a.toml"), format!("{alone}{more}")).unwrap();
        let report = report(&dir, "run a.toml");
        assert!(number(&report, "seconds") > 0.0 && number(&report, "messages.acked") > 0.0);
        fs::write(dir.path().join(name), report.to_string()).unwrap();
    }
    let table = text(&bench(&dir, "compare alone both").stdout);
    assert!(table.starts_with("urgent"), "{table}");
}

#[test]
fn the_stall_of_a_pool_shows_in_its_latency() {
    let dir = tempfile::tempdir().unwrap();
    let run = "run --durability memory --workers 2 --rate 1k --warm-up 0 --duration 0.7";
    let report = report(&dir, &format!("{run} --fault stall@0s+500ms"));
    assert!(
        number(&report, "latency_ns.end_to_end.max") >= 400e6,
        "{report}"
    );
}

#[test]
fn a_mistake_in_a_table_is_named_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    for (file, expected) in [
        (
            "[group.a]\nbaklog = 1",
            "line 2: unknown key \"baklog\"; did you mean backlog?",
        ),
        ("[group.a]\nbehind = \"far\"", "line 2: key behind"),
        (
            "[group.a]\nshards = 2",
            "line 2: key shards applies to the whole run",
        ),
        (
            "[group.a]\n[step.b]",
            "line 2: a file has groups or steps, not both",
        ),
        ("[[group]]\nrate = 1", "as a table [group.NAME]"),
        ("[groups.a]\nrate = 1", "unknown table \"groups\""),
        (
            "[group.a]\n[group.b]\nreaders = 1",
            "in \"b\": --readers seek in a backlog",
        ),
    ] {
        fs::write(dir.path().join("bad.toml"), file).unwrap();
        let out = bench(&dir, "run bad.toml");
        assert!(
            out.status.code() == Some(2) && text(&out.stderr).contains(expected),
            "{out:?}"
        );
    }
    let swept = bench(&dir, "sweep bad.toml --slo p99<1s");
    assert!(text(&swept.stderr).contains("takes no groups"), "{swept:?}");
}

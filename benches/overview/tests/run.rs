//! Runs the README's first command.

#[path = "../../../tests/mappable.rs"]
mod mappable;
#[path = "../../../tests/skip.rs"]
mod skip;
#[path = "../../../tests/volume.rs"]
mod volume;

use std::path::Path;
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_pelton-overview");

/// Returns the exit code and all output of a run, which must leave no files.
fn run(args: &str) -> (Option<i32>, String) {
    run_in(tempfile::tempdir().unwrap().path(), args)
}

fn run_in(dir: &Path, args: &str) -> (Option<i32>, String) {
    let mut command = Command::new(PROGRAM);
    let output = command
        .args(args.split_whitespace())
        .current_dir(dir)
        .output()
        .unwrap();
    assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
    let text = String::from_utf8([output.stderr, output.stdout].concat());
    (output.status.code(), text.unwrap())
}

#[test]
#[ignore = "measures for 30 s; the campaign `package` runs it"]
fn it_prints_the_groups_and_rows_of_the_readme_and_leaves_no_files() {
    let (code, text) = run("");
    assert_eq!(code, Some(0), "{text}");
    let (mechanisms, table) = text.split_once("Hand-written floor\n").expect(&text);
    let (table, legend) = table.split_once("\n\n").expect(&text);
    // The title of each line, and its number of figures.
    let lines = table.lines().map(|line| {
        let title = line.trim().split("  ").next().unwrap();
        (title, line.matches('(').count())
    });
    let rows = [
        "p50 wait",
        "p99 wait",
        "CPU time for a job",
        "Stream, msg/s",
    ];
    let mut expected = Vec::new();
    for group in ["In memory", "In memory, spinning", "Written", "Synced"] {
        expected.push((group, 0));
        if group.ends_with("spinning") {
            expected.extend([rows[0], rows[1], rows[3]].map(|it| (it, 1)));
        } else {
            expected.extend(rows.map(|it| (it, 2)));
        }
    }
    assert_eq!(Vec::from_iter(lines), expected, "{text}");
    for explained in ["are better", "A wait ", "A stream ", "The floor "] {
        assert!(legend.contains(explained), "{text}");
    }
    assert!(text.contains("\nHost: "), "{text}");
    assert!(text.lines().all(|it| it.len() <= 80), "{text}");
    assert!(text.lines().count() <= 37, "{text}");
    assert!(
        text.contains("verdict: nothing lost, duplicated or out of order"),
        "{text}"
    );
    check_mechanisms(mechanisms);
}

/// Returns the numbers of the line that starts with `label`.
fn numbers<const N: usize>(text: &str, label: &str) -> [f64; N] {
    let line = text.lines().find(|it| it.starts_with(label)).expect(text);
    let numbers = line.split(' ').flat_map(|it| it.replace(',', "").parse());
    Vec::from_iter(numbers).try_into().expect(text)
}

fn check_mechanisms(text: &str) {
    assert_eq!(numbers(text, "Permits"), [1_000.0, 10.0, 500.0, 1_000.0]);

    let [messages, seconds, per_s, burst] = numbers(text, "Rate limit");
    assert!(messages <= per_s * seconds + burst + 1.0, "{text}");

    let [limited, slow] = numbers(text, "Throttling");
    assert!(limited > 0.0 && slow == 0.0, "{text}");

    let [overtaken, queued] = numbers(text, "Control");
    assert!(overtaken > 0.9 * queued, "{text}");

    let [spike_s, for_spike, topics, _, for_overload] = numbers(text, "Shedding");
    assert!(
        (1.0..=topics).contains(&(for_spike + for_overload)),
        "{text}"
    );
    // A stall of the host can stretch the spike until it fills 40% of two samples.
    assert!(for_spike == 0.0 || spike_s >= 0.8, "{text}");
}

#[test]
fn every_scene_passes_its_checks_and_has_ratios_ranges_and_cpu_time() {
    let Some(dir) = mappable::mappable_dir() else {
        return;
    };
    let scenes = volume::volume("plain", "all");
    let (code, table) = run_in(dir.path(), &format!("{scenes} --rounds 1 --scale 0.002"));
    assert_eq!(code, Some(0), "{table}");
    let (_, names) = run("--list");
    assert!(names.contains("plain.stream"), "{names}");
    for name in (names.lines()).filter(|it| scenes == "all" || it.starts_with(scenes)) {
        let start = format!("| {name} ");
        let lines = table.lines().filter(|it| it.starts_with(&start));
        let lines = Vec::from_iter(lines.map(|it| Vec::from_iter(it.split('|').map(str::trim))));
        assert!(
            lines.iter().any(|it| it[2] == "CPU each"),
            "{name}\n{table}"
        );
        assert!(lines.len() >= 2, "{name}\n{table}");
        for cells in lines {
            assert!(
                !cells[3..6].contains(&"") && !cells[10..12].contains(&""),
                "{cells:?}"
            );
            assert_eq!(cells[12], "", "one round shows no lead");
        }
    }
}

#[test]
fn bad_arguments_are_refused_with_their_cause() {
    for (args, cause) in [
        ("rtt", "no scene is named \"rtt\""),
        ("plain --rounds 0", "--rounds needs"),
        ("plain --scale NaN", "--scale needs"),
        ("plain --dir", "--dir needs"),
        ("plain --json", "unknown option"),
        ("--rounds 3", "name a scene"),
    ] {
        let (code, text) = run(args);
        assert_eq!(code, Some(2), "{text}");
        assert!(
            text.contains(cause) && text.contains("bench --help"),
            "{text}"
        );
    }
}

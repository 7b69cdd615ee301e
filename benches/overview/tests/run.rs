//! Runs the README's first command.

#[path = "../../../tests/mappable.rs"]
mod mappable;
#[path = "../../../tests/skip.rs"]
mod skip;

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
fn it_prints_one_screen_and_leaves_no_files() {
    let (code, text) = run("");
    assert_eq!(code, Some(0), "{text}");
    for topic in ["memory", "written", "synced", "pool", "recipe", "mapped"] {
        assert!(text.contains(&format!("\nPelton, {topic}")), "{text}");
    }
    let rows = text
        .lines()
        .filter(|it| it.starts_with("Pelton, ") || it.starts_with("  "));
    let has_times = |line: &&str| {
        [" ns", " us", " ms", " s"]
            .map(|it| line.matches(it).count())
            .iter()
            .sum::<usize>()
            >= 3
    };
    let measured = rows.skip(1).filter(has_times).count();
    let unmapped = text.matches("mapped: not available").count();
    assert_eq!(measured + 2 * unmapped, 14, "{text}");
    assert!(text.contains("\nHost: "), "{text}");
    assert!(text.lines().all(|it| it.len() <= 80), "{text}");
    assert!(text.lines().count() <= 24, "{text}");
    assert!(text.contains("verdict: nothing lost"), "{text}");
}

#[test]
fn every_scene_passes_its_checks_and_has_ratios_ranges_and_cpu_time() {
    let Some(dir) = mappable::mappable_dir() else {
        return;
    };
    let (code, table) = run_in(dir.path(), "all --rounds 1 --scale 0.002");
    assert_eq!(code, Some(0), "{table}");
    let (_, names) = run("--list");
    assert!(names.contains("plain.stream"), "{names}");
    for name in names.lines() {
        let start = format!("| {name} ");
        let lines = table.lines().filter(|it| it.starts_with(&start));
        let lines = Vec::from_iter(lines.map(|it| Vec::from_iter(it.split('|').map(str::trim))));
        assert!(
            lines.iter().any(|it| it[2] == "CPU each"),
            "{name}\n{table}"
        );
        assert!(lines.len() >= 2, "{name}\n{table}");
        // The feed's backlog can be 0 bytes, which gives no ratio.
        for cells in lines
            .iter()
            .filter(|it| !["halfway", "at end"].contains(&it[2]))
        {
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

//! `pelton bench flow`: its checks pass, and the docs match its output.

use std::process::Command;

use serde_json::Value;

const DOCS: &str = include_str!("../../../load/src/flow/tests/README.md");

/// Returns the cells of a table row, except the one that only a scene's first row has.
fn cells(line: &str) -> Option<Vec<&str>> {
    let line = line.strip_prefix('|')?.strip_suffix('|')?;
    Some(line.split('|').map(str::trim).skip(1).collect())
}

fn flow(args: &[&str]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let out = Command::new(env!("CARGO_BIN_EXE_pelton"))
        .args(["bench", "flow", "--dir"])
        .arg(dir.path())
        .args(args)
        .output()
        .unwrap();
    let text = [out.stdout, out.stderr].concat();
    (out.status.code(), String::from_utf8(text).unwrap())
}

/// Scenes with a simulated clock give the same output on every run and machine.
#[test]
fn deterministic_scenes_pass_and_match_the_docs() {
    let docs: Vec<_> = DOCS.lines().filter_map(cells).collect();
    for scene in ["permits", "bursts", "backlog"] {
        let (code, table) = flow(&["--scene", scene]);
        assert_eq!(code, Some(0), "{table}");
        assert!(table.contains("figures hold"), "{table}");
        for line in table.lines().filter_map(cells).skip(2) {
            assert!(
                docs.contains(&line),
                "crates/load/src/flow/tests/README.md does not have {line:?}"
            );
        }
    }
}

#[test]
fn json_reports_measurements_and_verdicts() {
    let (code, text) = flow(&["--scene", "permits", "--json"]);
    assert_eq!(code, Some(0), "{text}");
    let json: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        (&json["holds"], &json["scenes"][0]["clock"]),
        (&true.into(), &"set".into())
    );
    let figure = &json["scenes"][0]["figures"][0];
    assert_eq!(figure["pelton"], 1);
    let (code, text) = flow(&["--scene", "burts"]);
    assert_eq!(code, Some(2));
    assert!(text.contains("bursts"), "{text}");
}

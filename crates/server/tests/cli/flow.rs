//! `pelton bench flow`: what holds, and that the docs show what it prints.

use std::process::Command;

use serde_json::Value;

const DOCS: &str = include_str!("../../../../docs/FLOW.md");

/// The cells of a table's line without those that stand only in the first line of a scene.
fn cells(line: &str) -> Option<Vec<&str>> {
    let line = line.strip_prefix('|')?.strip_suffix('|')?;
    Some(line.split('|').map(str::trim).skip(2).collect())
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

/// Scenes that turn their clock themselves give the same at every run and on every machine.
#[test]
fn every_scene_on_a_clock_of_its_own_holds_and_is_in_the_docs_as_it_is_printed() {
    let docs: Vec<_> = DOCS.lines().filter_map(cells).collect();
    let scenes = [
        "permits", "debt", "mixed", "instants", "bursts", "idle", "wake", "backlog",
    ];
    for scene in scenes {
        let (code, table) = flow(&["--scene", scene]);
        assert_eq!(code, Some(0), "{table}");
        assert!(table.contains("figures hold"), "{table}");
        for line in table.lines().filter_map(cells).skip(2) {
            assert!(docs.contains(&line), "docs/FLOW.md does not have {line:?}");
        }
    }
}

#[test]
fn the_json_says_what_was_measured_and_whether_it_holds() {
    let (code, text) = flow(&["--scene", "debt", "--json"]);
    assert_eq!(code, Some(0), "{text}");
    let json: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        (&json["holds"], &json["scenes"][0]["clock"]),
        (&true.into(), &"set".into())
    );
    let figure = &json["scenes"][0]["figures"][0];
    assert_eq!(figure["pelton"], serde_json::json!([100, 0, 100]));
    let (code, text) = flow(&["--scene", "deft"]);
    assert_eq!(code, Some(2));
    assert!(text.contains("debt"), "{text}");
}

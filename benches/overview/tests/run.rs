//! Runs the README's first command.

use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_pelton-overview");

#[test]
fn it_prints_one_screen_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(PROGRAM).current_dir(&dir).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    for durability in ["memory", "written", "synced"] {
        assert!(
            text.contains(&format!("Pelton, {durability} topic")),
            "{text}"
        );
    }
    assert_eq!(text.matches(" msg/s").count(), 6, "{text}");
    assert!(text.lines().count() <= 24, "{text}");
    assert!(text.contains("verdict: nothing lost"), "{text}");
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn an_argument_is_refused() {
    let output = Command::new(PROGRAM).arg("rtt").output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("bench --help"));
}

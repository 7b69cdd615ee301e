//! Flags and keys of files that have worked without the effect that they seem to have get a
//! warning.

use crate::{pelton, text};

/// Runs a command, in which `FILE` names a file with `toml`. It must succeed with these warnings.
#[track_caller]
fn assert_warns(command: &str, toml: &str, warnings: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file.toml");
    std::fs::write(&file, toml).unwrap();
    let words = command.split(' ').map(|it| {
        if it == "FILE" {
            file.to_str().unwrap()
        } else {
            it
        }
    });
    let out = pelton(&Vec::from_iter(words));
    let errors = text(&out.stderr);
    assert_eq!(out.status.code(), Some(0), "{errors}");
    let is_expected = errors
        .lines()
        .zip(warnings)
        .all(|(line, it)| line.contains(it));
    assert!(
        is_expected && errors.lines().count() == warnings.len(),
        "{errors}"
    );
}

#[test]
fn a_workload_warns_of_values_that_are_read_in_a_surprising_way() {
    let run = "bench run FILE --quiet --duration 0.1 --rate 100 --durability memory";
    assert_warns(
        run,
        "warm_up = [\"0\", \"2ms\"]",
        &["line 1: key warm_up takes one value"],
    );
    assert_warns(run, "work = [\"0\", \"2ms\"]", &[]);
    assert_warns(
        run,
        "work = \"0,2ms\"\nsubscriptions = 2",
        &["--work is 200µs for all subscriptions"],
    );
    assert_warns(run, "work = \"1,500us\"", &["1,500us is taken as 1.5"]);
    assert_warns(
        run,
        "burst_period = \"1s\"\nnamespace = \"a/b\"",
        &["--burst-period", "--namespace"],
    );
    assert_warns(run, "work = \"0,2ms\"", &[]);
}

#[cfg(feature = "server")]
#[test]
fn a_configuration_warns_of_keys_without_effect() {
    let print = "serve --print-config --config FILE";
    assert_warns(
        print,
        "anonymous_role = false",
        &["key anonymous_role takes no boolean"],
    );
    assert_warns(
        print,
        "password_file = []",
        &["key password_file takes one value"],
    );
    assert_warns(
        print,
        "superuser_roles = \"a, b\"",
        &["the role \" b\" begins"],
    );
    assert_warns(
        print,
        "trace_stall_ms = 7\nlisten_tls = \"127.0.0.1:1\"",
        &["--listen-tls", "--trace-stall-ms"],
    );
    assert_warns(
        print,
        "cluster = [\"nats://a\"]\nbalance = false",
        &["--balance has no effect"],
    );
    let printed = text(&pelton(&["serve", "--print-config"]).stdout);
    assert_warns(print, &printed, &[]);
}

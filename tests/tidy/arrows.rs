//! Checks the dependency graph of the workspace.

use std::collections::BTreeMap;
use std::process::Command;

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};

use crate::{expect_none, root};

/// The allowed dependencies of each crate, leaves last.
const ALLOWED: [(&str, &[&str]); 25] = [
    ("pelton-c", &["pelton"]),
    ("pelton-cli", &["pelton-commands"]),
    (
        "pelton-commands",
        &[
            "pelton",
            "pelton-server",
            "pelton-shard",
            "pelton-load",
            "pelton-client",
            "pelton-cluster",
            "pelton-codec",
            "pelton-control",
            "pelton-balance",
            "pelton-text",
            "pelton-wire",
        ],
    ),
    (
        "pelton-load",
        &[
            "pelton",
            "pelton-client",
            "pelton-measure",
            "pelton-metrics",
            "pelton-sys",
            "pelton-text",
            "pelton-wire",
        ],
    ),
    ("pelton-measure", &["pelton-sys"]),
    (
        "pelton-client",
        &["pelton-sys", "pelton-text", "pelton-tls", "pelton-wire"],
    ),
    (
        "pelton",
        &[
            "pelton-server",
            "pelton-cluster",
            "pelton-shard",
            "pelton-codec",
            "pelton-control",
            "pelton-ordered",
        ],
    ),
    (
        "pelton-cluster",
        &["pelton-shard", "pelton-text", "pelton-tls"],
    ),
    (
        "pelton-server",
        &[
            "pelton-shard",
            "pelton-codec",
            "pelton-control",
            "pelton-metrics",
            "pelton-text",
            "pelton-tls",
            "pelton-wire",
        ],
    ),
    (
        "pelton-control",
        &[
            "pelton-shard",
            "pelton-codec",
            "pelton-ordered",
            "pelton-sys",
            "pelton-wire",
        ],
    ),
    ("pelton-tls", &["pelton-text"]),
    ("pelton-text", &["pelton-sys"]),
    ("pelton-codec", &["pelton-broker", "pelton-wire"]),
    (
        "pelton-shard",
        &[
            "pelton-broker",
            "pelton-sys",
            "pelton-rings",
            "pelton-balance",
            "pelton-metrics",
            "pelton-ordered",
            "pelton-wire",
        ],
    ),
    ("pelton-sim", &["pelton-broker"]),
    (
        "pelton-broker",
        &[
            "pelton-storage",
            "pelton-flow",
            "pelton-metrics",
            "pelton-ordered",
            "pelton-rings",
        ],
    ),
    ("pelton-testkit", &["pelton-wire"]),
    ("pelton-ordered", &[]),
    ("pelton-rings", &[]),
    ("pelton-sys", &["pelton-ordered", "pelton-rings"]),
    ("pelton-flow", &["pelton-rings"]),
    (
        "pelton-storage",
        &["pelton-rings", "pelton-flow", "pelton-ordered"],
    ),
    ("pelton-wire", &[]),
    ("pelton-balance", &[]),
    ("pelton-metrics", &[]),
];

/// Additional allowed dev-dependencies.
const ALLOWED_IN_TESTS: [(&str, &str); 11] = [
    // It turns on its own feature `all-scenes`.
    ("pelton-overview", "pelton-overview"),
    // The counting allocator and forks, which are unsafe code.
    ("pelton", "pelton-sys"),
    // The binary's tests speak the protocol, embed the server and read its files and reports.
    ("pelton-cli", "pelton"),
    ("pelton-cli", "pelton-codec"),
    ("pelton-cli", "pelton-control"),
    ("pelton-cli", "pelton-load"),
    ("pelton-cli", "pelton-server"),
    ("pelton-cli", "pelton-shard"),
    ("pelton-cli", "pelton-testkit"),
    ("pelton-cli", "pelton-wire"),
    // They also hold syncs back.
    ("pelton-cli", "pelton-sys"),
];

/// Packages that may depend on any workspace crate but must have no dependents.
const OUTSIDE: [&str; 9] = [
    "pelton-example-feed",
    "pelton-example-gateway",
    "pelton-example-jobs",
    "pelton-example-service",
    "pelton-overview",
    "pelton-tests",
    "pelton-tidy",
    "pelton-benches",
    "pelton-fuzz",
];

/// Crates that would bring I/O, threads, clocks or randomness into the core.
const NOT_IN_CORE: [&str; 10] = [
    "libc",
    "mio",
    "io-uring",
    "redb",
    "quanta",
    "tempfile",
    "rand",
    "getrandom",
    "fastrand",
    "crossbeam-channel",
];

/// The sans-I/O crates.
pub(crate) const CORE: [&str; 8] = [
    "broker", "storage", "flow", "wire", "codec", "balance", "metrics", "ordered",
];

fn metadata() -> Metadata {
    // Only the manifests are needed, so skip dependency resolution.
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .unwrap_or_else(|e| panic!("cargo metadata: {e}"))
}

#[test]
fn workspace_dependencies_are_allowed() {
    let arrows = BTreeMap::from(ALLOWED);
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let name = package.name.as_str();
        let for_tests = |d: &str| ALLOWED_IN_TESTS.contains(&(name, d));
        let ours = package
            .dependencies
            .iter()
            .filter(|d| !(d.kind == DependencyKind::Development && for_tests(&d.name)))
            .map(|d| d.name.as_str())
            .filter(|d| *d == "pelton" || d.starts_with("pelton-"));
        if OUTSIDE.contains(&name) {
            let wrong = ours.filter(|d| OUTSIDE.contains(d));
            findings.extend(wrong.map(|d| format!("{name} -> {d}: must have no dependents")));
            continue;
        }
        let Some(allowed) = arrows.get(name) else {
            findings.push(format!("{name}: no line in tests/tidy/arrows.rs"));
            continue;
        };
        let wrong = ours.filter(|d| !allowed.contains(d));
        findings.extend(wrong.map(|d| format!("{name} -> {d}: not allowed")));
    }
    expect_none(
        &findings,
        "dependencies must follow docs/internals/ARCHITECTURE.md:",
    );
}

#[test]
fn core_crates_have_no_impure_dependencies() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let name = package.name.strip_prefix("pelton-").unwrap_or_default();
        if CORE.contains(&name) {
            let normal = package
                .dependencies
                .iter()
                .filter(|d| d.kind == DependencyKind::Normal)
                .filter(|d| NOT_IN_CORE.contains(&d.name.as_str()));
            findings.extend(normal.map(|d| format!("{} -> {}", package.name, d.name)));
        }
    }
    expect_none(
        &findings,
        "core crates must be deterministic and free of I/O:",
    );
}

#[test]
fn every_package_takes_its_lints_from_the_workspace() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let manifest = std::fs::read_to_string(&package.manifest_path).expect("cargo read it");
        if !manifest.contains("[lints]\nworkspace = true\n") {
            findings.push(format!(
                "{}: add `[lints]` with `workspace = true`",
                package.name
            ));
        }
    }
    expect_none(&findings, "every package must inherit the workspace lints:");
}

#[test]
fn every_crate_ships_the_license() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let license = package.manifest_path.with_file_name("LICENSE");
        if license.as_std_path().starts_with(root().join("crates")) && !license.is_file() {
            findings.push(format!("{license} is missing"));
        }
    }
    expect_none(&findings, "every crate must link to the root's LICENSE:");
}

/// Returns which of `crates` a package compiles with only these features.
fn compiles<const N: usize>(package: &str, features: &str, crates: [&str; N]) -> [bool; N] {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--package", package, "--edges=no-dev"]);
    cargo.args(["--prefix=none", "--no-default-features"]);
    cargo.args(["--features", features]);
    let output = cargo.current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).expect("text");
    crates.map(|name| tree.lines().any(|it| it.split(' ').next() == Some(name)))
}

#[test]
fn only_their_features_compile_the_server_and_the_terminal_ui() {
    let crates = ["pelton-server", "pelton-cluster", "ratatui"];
    assert_eq!(compiles("pelton-cli", "", crates), [false; 3]);
    assert_eq!(compiles("pelton-cli", "default", crates), [true; 3]);
}

#[test]
fn only_their_features_compile_the_network_crates() {
    let crates = ["tokio", "hyper", "rustls", "async-nats", "object_store"];
    let compiled = |features| compiles("pelton", features, crates);
    assert_eq!(compiled("stream"), [false; 5]);
    assert_eq!(compiled("server"), [true, true, true, false, false]);
    assert_eq!(compiled("cluster"), [true; 5]);
}

#[test]
fn the_overview_compiles_no_load_generator_and_no_client() {
    let crates = [
        "pelton-load",
        "pelton-client",
        "rustls",
        "clap",
        "encoding_rs",
    ];
    assert_eq!(compiles("pelton-overview", "", crates), [false; 5]);
}

#[test]
fn packages_say_whether_they_are_internal() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let name = package.name.as_str();
        let description = package.description.as_deref().unwrap_or_default();
        let is_marked = match name {
            _ if OUTSIDE.contains(&name) => package.publish == Some(Vec::new()),
            "pelton-testkit" => package.publish == Some(Vec::new()),
            "pelton" | "pelton-c" | "pelton-cli" => !description.is_empty(),
            _ => description.starts_with("Internal to Pelton"),
        };
        if !is_marked {
            findings.push(name.to_owned());
        }
    }
    expect_none(
        &findings,
        "add a `description` like those of the other crates, or `publish = false`:",
    );
}

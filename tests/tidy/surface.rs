//! The library gives each item a visible path, and names each item that it takes from another crate.

use crate::{expect_none, sources};

/// The modules of other crates that are written as public modules of the library.
const WHOLE_MODULES: [&str; 2] = ["inspect", "repair"];

/// Returns the re-exports in `text` that are hidden, or take a whole crate or module of another one.
fn bad_exports(text: &str) -> Vec<String> {
    let code = text.lines().filter(|it| !it.trim_start().starts_with("//"));
    let code = Vec::from_iter(code).join(" ");
    let is_bad = |statement: &&str| {
        let Some((attributes, tree)) = statement.split_once("pub use ") else {
            return statement.contains("pub extern crate ");
        };
        let attributes = attributes.rsplit('}').next().unwrap_or_default();
        let paths = tree
            .split([',', '}'])
            .filter_map(|it| it.split(" as ").next());
        let mut names = paths.filter_map(|it| it.rsplit([':', '{']).next().map(str::trim));
        // A function has a name like a module's, so those that are re-exported are listed.
        let is_whole = |name: &str| {
            name.starts_with(|it: char| it == '*' || it.is_lowercase())
                && !WHOLE_MODULES.contains(&name)
                && name != "host_report"
        };
        attributes.contains("doc(hidden)") || (tree.contains("pelton_") && names.any(is_whole))
    };
    let bad = code.split(';').filter(is_bad);
    bad.map(|it| it.trim().to_owned()).collect()
}

#[test]
fn the_library_has_no_hidden_path_and_exports_no_crate_whole() {
    let mut findings = Vec::new();
    for source in sources() {
        if source.path.starts_with("crates/pelton/src/") {
            let bad = bad_exports(&source.text).into_iter();
            findings.extend(bad.map(|it| format!("{}: {it}", source.path)));
        }
    }
    expect_none(&findings, "give each item one visible path, by its name:");
}

#[test]
fn hidden_and_whole_exports_are_found() {
    for bad in [
        "#[doc(hidden)]\npub use policy::{Backoff, Letters};",
        "pub use pelton_balance;",
        "pub use pelton_shard::balance as strategy;",
        "pub use pelton_shard::{inspect, metrics, repair};",
        "pub use pelton_metrics::*;",
        "pub extern crate hdrhistogram;",
    ] {
        assert_eq!(bad_exports(bad).len(), 1, "{bad}");
    }
    let good = "#[doc(inline)]\npub use pelton_shard::{DiskChoice as Disk, inspect};";
    assert_eq!(bad_exports(good), [""; 0]);
}

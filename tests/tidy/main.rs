//! Source checks that the compiler and clippy cannot enforce.
#![forbid(unsafe_code)]

mod arrows;
mod cases;
mod channels;
mod cycles;
mod lex;
mod manual;
mod methods;
mod mutants;
mod on_call;
mod skips;
mod source;
mod surface;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the workspace root.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("tests/tidy is a folder of the workspace")
}

/// A text file in the repository.
struct Source {
    /// Relative to the root, with `/` separators.
    path: String,
    text: String,
}

impl Source {
    /// Returns the crate's folder name, or `None` outside `crates/`.
    fn crate_name(&self) -> Option<&str> {
        self.path.strip_prefix("crates/")?.split('/').next()
    }
}

/// Returns all Rust files in the workspace, sorted by path.
fn sources() -> Vec<Source> {
    let mut paths = Vec::new();
    for folder in ["crates", "examples", "tests", "benches", "fuzz"] {
        collect(&root().join(folder), &mut paths);
    }
    paths.sort();
    assert!(
        paths.len() > 20,
        "only {} Rust files found: wrong folder?",
        paths.len()
    );
    paths.into_iter().map(read).collect()
}

fn collect(folder: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap_or_else(|e| panic!("list {}: {e}", folder.display())) {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() && !path.ends_with("target") {
            collect(&path, paths);
        } else if path.extension().is_some_and(|e| e == "rs") {
            paths.push(path);
        }
    }
}

fn read(path: PathBuf) -> Source {
    let text = fs::read_to_string(&path)
        .unwrap_or_else(|e| panic!("read {}: {e}", path.display()))
        .replace("\r\n", "\n");
    let path = path
        .strip_prefix(root())
        .expect("found below the root")
        .to_string_lossy()
        .into();
    Source { path, text }
}

/// Fails with one line per finding.
fn expect_none(findings: &[String], rule: &str) {
    assert!(findings.is_empty(), "{rule}\n  {}", findings.join("\n  "));
}

//! Checks that imports between a crate's top-level modules run one way.

use std::collections::BTreeSet;

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{expect_none, sources};

const LAYERED: [&str; 5] = ["broker", "storage", "shard", "server", "pelton"];

type Edges = BTreeSet<(String, String)>;

#[test]
fn top_level_modules_have_no_import_cycle() {
    let sources = sources();
    for name in LAYERED {
        let mut edges = Edges::new();
        for source in sources.iter().filter(|it| !it.path.contains("/tests")) {
            let Some(path) = source.path.strip_prefix(&format!("crates/{name}/src/")) else {
                continue;
            };
            let from = path.split(['/', '.']).next().unwrap();
            let code = code_only(&source.text);
            let others = imports(without_tests(&code)).filter(|to| *to != from);
            edges.extend(others.map(|to| (from.to_owned(), to.to_owned())));
        }
        assert!(edges.len() > 10, "too few imports found in {name}");
        expect_none(&cyclic(edges), &format!("import cycle in {name}:"));
    }
}

/// Returns the first segment of each `crate::` path, including those in a group.
fn imports(code: &str) -> impl Iterator<Item = &str> {
    code.split("crate::").skip(1).flat_map(|path| {
        let (mut starts, mut depth) = (vec![0], 0);
        for (at, c) in path.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (0, _) => break,
                (1, ',') if !path[at + 1..].trim_start().starts_with('}') => starts.push(at),
                _ => {}
            }
        }
        starts
            .into_iter()
            .filter_map(move |at| Some(words(&path[at..]).next()?.0))
    })
}

/// Returns the edges that are on or between cycles.
fn cyclic(mut edges: Edges) -> Vec<String> {
    loop {
        let before = edges.len();
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        edges.retain(|(from, to)| imported.contains(from) && importers.contains(to));
        if edges.len() == before {
            return edges.iter().map(|(a, b)| format!("{a} -> {b}")).collect();
        }
    }
}

#[test]
fn grouped_imports_and_cycles_are_found() {
    let code = "use crate::{a::{X, Y}, b,\n}; fn f() { crate::c::g(x, y) }";
    assert_eq!(Vec::from_iter(imports(code)), ["a", "b", "c"]);
    let edges = [("a", "b"), ("b", "c"), ("c", "b"), ("c", "d")];
    let edges = edges.map(|(from, to)| (from.to_owned(), to.to_owned()));
    assert_eq!(cyclic(edges.into()), ["b -> c", "c -> b"]);
}

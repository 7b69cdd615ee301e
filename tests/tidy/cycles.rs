//! Checks that imports run one way: between a crate's top-level modules, and between its files.

use std::collections::{BTreeMap, BTreeSet};

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{expect_none, sources};

const LAYERED: [&str; 6] = ["cluster", "broker", "storage", "shard", "server", "pelton"];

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

/// A module may import from those that contain it, since it extends their types.
#[test]
fn files_have_no_import_cycle() {
    let sources = sources();
    let mut modules = BTreeMap::new();
    let in_crates = sources.iter().filter(|it| it.crate_name().is_some());
    for source in in_crates.filter(|it| !it.path.contains("/tests")) {
        if let Some((name, file)) = source.path.split_once("/src/") {
            let segments = file.trim_end_matches(".rs").split('/');
            let segments = segments.filter(|it| !["mod", "lib"].contains(it));
            modules.insert(Vec::from_iter([name].into_iter().chain(segments)), source);
        }
    }
    let mut edges = Edges::new();
    for (module, source) in &modules {
        let code = code_only(&source.text);
        for path in used_paths(without_tests(&code)) {
            let mut target = module.clone();
            for segment in path {
                match segment {
                    "crate" => target.truncate(1),
                    "super" => drop(target.pop()),
                    "self" => {}
                    _ if modules.contains_key(&[&target[..], &[segment]].concat()) => {
                        target.push(segment)
                    }
                    _ => break,
                }
            }
            if !module.starts_with(&target) {
                edges.insert((source.path.clone(), modules[&target].path.clone()));
            }
        }
    }
    assert!(edges.len() > 1_000, "only {} imports found", edges.len());
    expect_none(&cyclic(edges), "import cycle:");
}

/// Returns the segments of every path in the `use` declarations, with groups expanded.
fn used_paths(code: &str) -> Vec<Vec<&str>> {
    let mut paths = Vec::new();
    for (_, end) in
        words(code).filter(|(word, end)| *word == "use" && code[*end..].starts_with(' '))
    {
        let declaration = code[end..].split(';').next().unwrap();
        let mut groups = vec![Vec::new()];
        for part in declaration.split_inclusive(['{', '}', ',']) {
            let prefix = groups.last().unwrap().iter().copied();
            let path = Vec::from_iter(prefix.chain(words(part).map(|(word, _)| word)));
            if part.ends_with('{') {
                groups.push(path);
            } else if words(part).next().is_some() {
                paths.push(path);
            }
            if part.ends_with('}') {
                groups.pop();
            }
        }
    }
    paths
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
    let paths = used_paths(code);
    let paths = Vec::from_iter(paths.iter().map(|path| path.join("::")));
    assert_eq!(paths, ["crate::a::X", "crate::a::Y", "crate::b"]);
    let edges = [("a", "b"), ("b", "c"), ("c", "b"), ("c", "d")];
    let edges = edges.map(|(from, to)| (from.to_owned(), to.to_owned()));
    assert_eq!(cyclic(edges.into()), ["b -> c", "c -> b"]);
}

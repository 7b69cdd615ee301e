//! Checks that imports run one way: between a crate's top-level modules, and between its files.

use std::collections::{BTreeMap, BTreeSet};

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{Source, expect_none, sources};

const LAYERED: [&str; 6] = ["cluster", "broker", "storage", "shard", "server", "pelton"];

/// Ends the search for a definition, which `use name::name` would otherwise repeat forever.
const REEXPORTS_MAX: u32 = 8;

type Edges = BTreeSet<(String, String)>;

#[test]
fn top_level_modules_have_no_import_cycle() {
    let all = file_edges(&sources());
    for name in LAYERED {
        let folder = format!("crates/{name}/src/");
        let top = |file: &String| {
            let top = file.strip_prefix(&folder)?.split(['/', '.']).next()?;
            Some(top.to_owned())
        };
        let edges = all.iter().filter_map(|(from, to)| top(from).zip(top(to)));
        let edges = Edges::from_iter(edges.filter(|(from, to)| from != to));
        assert!(edges.len() > 10, "too few imports found in {name}");
        expect_none(&cyclic(edges), &format!("import cycle in {name}:"));
    }
}

#[test]
fn files_have_no_import_cycle() {
    let edges = file_edges(&sources());
    assert!(edges.len() > 1_000, "only {} imports found", edges.len());
    expect_none(&cyclic(edges), "import cycle:");
}

/// A file of a crate.
struct Module<'a> {
    file: &'a str,
    /// The names that its `use` declarations bring in, each with its path. That of a glob is `*`.
    names: Vec<(&'a str, Vec<&'a str>)>,
    /// The items that it defines itself.
    items: BTreeSet<&'a str>,
    /// The paths in its `use` declarations and in the rest of its code.
    paths: Vec<Vec<&'a str>>,
}

/// By the folder of the crate, followed by the segments of the module's path.
type Modules<'a> = BTreeMap<Vec<&'a str>, Module<'a>>;

/// Returns an edge from each file to those that it names, and to those that define what it names.
/// A module may import from those that contain it, since it extends their types.
fn file_edges(sources: &[Source]) -> Edges {
    let in_crates = sources.iter().filter(|it| it.crate_name().is_some());
    let files = in_crates.filter(|it| !it.path.contains("/tests"));
    let files = Vec::from_iter(files.map(|it| (&it.path, code_only(&it.text))));
    let mut modules = Modules::new();
    for (file, code) in &files {
        if let Some((name, path)) = file.split_once("/src/") {
            let segments = path.trim_end_matches(".rs").split('/');
            let segments = segments.filter(|it| !["mod", "lib"].contains(it));
            let code = without_tests(code);
            let names = used_names(code);
            let used = names.iter().map(|(_, path)| path.clone());
            let paths = Vec::from_iter(used.chain(spelled_paths(code)));
            let items = defined_items(code);
            let key = Vec::from_iter([name].into_iter().chain(segments));
            modules.insert(
                key,
                Module {
                    file,
                    names,
                    items,
                    paths,
                },
            );
        }
    }
    let mut edges = Edges::new();
    for (key, module) in &modules {
        let targets = module.paths.iter().flat_map(|path| {
            let named = walk(&modules, key, path).0;
            [named]
                .into_iter()
                .chain(definer(&modules, key, path, REEXPORTS_MAX))
        });
        for target in targets.filter(|it| !key.starts_with(it)) {
            edges.insert((module.file.to_owned(), modules[&target].file.to_owned()));
        }
    }
    edges
}

/// Follows the modules at the start of `path`. Returns the last of them, and the rest of the path.
fn walk<'a, 'p>(
    modules: &Modules<'a>,
    from: &[&'a str],
    path: &'p [&'a str],
) -> (Vec<&'a str>, &'p [&'a str]) {
    let mut target = from.to_vec();
    for (at, &segment) in path.iter().enumerate() {
        match segment {
            "crate" => target.truncate(1),
            "super" => drop(target.pop()),
            "self" => {}
            _ if modules.contains_key(&[&target[..], &[segment]].concat()) => target.push(segment),
            _ => return (target, &path[at..]),
        }
    }
    (target, &[])
}

/// Returns the module of this crate that defines what `path` names in the module `from`. It follows
/// re-exports, because a cycle can pass through a parent that only hands a name on.
fn definer<'a>(
    modules: &Modules<'a>,
    from: &[&'a str],
    path: &[&'a str],
    steps: u32,
) -> Option<Vec<&'a str>> {
    let (target, rest) = walk(modules, from, path);
    let module = &modules[&target];
    if rest.first().is_none_or(|it| module.items.contains(it)) {
        return Some(target);
    }
    module.names.iter().find_map(|(name, used)| {
        let rest = match *name {
            // The glob of an enum or of another crate has none of this crate's items.
            "*" if walk(modules, &target, used).1.is_empty() => rest,
            _ => rest.strip_prefix(&[*name])?,
        };
        definer(
            modules,
            &target,
            &[used, rest].concat(),
            steps.checked_sub(1)?,
        )
    })
}

/// Returns the names of the items that are not nested in others.
fn defined_items(code: &str) -> BTreeSet<&str> {
    const KINDS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];
    let lines = code.lines().filter(|it| !it.starts_with(' '));
    let pairs = lines.flat_map(|it| words(it).zip(words(it).skip(1)));
    let items = pairs.filter(|(kind, _)| KINDS.contains(&kind.0));
    items.map(|(_, name)| name.0).collect()
}

/// Returns every name in the `use` declarations with the segments of its path. Groups are expanded.
fn used_names(code: &str) -> Vec<(&str, Vec<&str>)> {
    let mut names = Vec::new();
    for (_, end) in
        words(code).filter(|(word, end)| *word == "use" && code[*end..].starts_with(' '))
    {
        let declaration = code[end..].split(';').next().unwrap();
        let mut groups = vec![Vec::new()];
        for part in declaration.split_inclusive(['{', '}', ',']) {
            let prefix = groups.last().unwrap().iter().copied();
            let segments = words(part).map(|it| it.0).filter(|it| *it != "self");
            let mut path = Vec::from_iter(prefix.chain(segments));
            if part.ends_with('{') {
                groups.push(path);
            } else if let (Some(_), Some(&name)) = (words(part).next(), path.last()) {
                path.truncate(path.iter().take_while(|it| **it != "as").count());
                names.push((if part.contains('*') { "*" } else { name }, path));
            }
            if part.ends_with('}') {
                groups.pop();
            }
        }
    }
    names
}

/// Returns the paths of several segments that are outside `use` declarations and visibilities.
fn spelled_paths(code: &str) -> Vec<Vec<&str>> {
    let (mut paths, mut path, mut skipped_to) = (Vec::new(), Vec::new(), 0);
    for (word, end) in words(code) {
        let (before, after) = (&code[..end - word.len()], &code[end..]);
        if word == "use" && after.starts_with(' ') {
            skipped_to = end + after.find(';').unwrap();
        } else if word == "in" && before.ends_with("pub(") {
            skipped_to = end + after.find(')').unwrap();
        } else if end > skipped_to {
            if !before.ends_with("::") {
                path.clear();
            }
            path.push(word);
            if path.len() > 1 && !after.starts_with("::") || after.starts_with("::<") {
                paths.push(std::mem::take(&mut path));
            }
        }
    }
    paths.retain(|it| it.len() > 1);
    paths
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
    let paths = used_names(code);
    let paths = Vec::from_iter(paths.iter().map(|(_, path)| path.join("::")));
    assert_eq!(paths, ["crate::a::X", "crate::a::Y", "crate::b"]);
    let edges = [("a", "b"), ("b", "c"), ("c", "b"), ("c", "d")];
    let edges = edges.map(|(from, to)| (from.to_owned(), to.to_owned()));
    assert_eq!(cyclic(edges.into()), ["b -> c", "c -> b"]);
}

#[test]
fn a_cycle_is_found_however_its_path_is_spelled() {
    let cycle_with = |attempts: &str| {
        let files = [
            (
                "lib",
                "pub use topic::cursor::{self, Cursor as Acks}; pub use topic::cursor::*;",
            ),
            ("topic/mod", "use cursor::Cursor; struct Topic;"),
            (
                "topic/cursor",
                "use super::attempts::Map; struct Cursor; fn remove_range() {}",
            ),
            ("topic/attempts", attempts),
        ];
        let sources = files.map(|(name, text)| Source {
            path: format!("crates/a/src/{name}.rs"),
            text: text.to_owned(),
        });
        cyclic(file_edges(&sources))
    };
    for code in [
        "fn f() { super::cursor::remove_range(map) }",
        "fn f() { crate::topic::cursor::remove_range::<u64>(map) }",
        "use crate::topic; fn f(it: topic::cursor::Cursor) {}",
        "use super::Cursor;",
        "use crate::Acks;",
        "use crate::remove_range;",
        "fn f() { crate::cursor::remove_range(map) }",
    ] {
        assert_eq!(cycle_with(code).len(), 2, "{code}");
    }
    for code in ["use super::Topic;", "fn f(cursor: u8) { other::cursor() }"] {
        assert_eq!(cycle_with(code), [""; 0], "{code}");
    }
}

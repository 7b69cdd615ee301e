//! Keeps the largest types from growing. A feature is a type with its own state and tests.

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{expect_none, sources};

/// A crate, one of its types, the most methods that it may have, and the most other functions that
/// may take it. Lower a limit when the count falls, and never raise it.
const LIMITS: [(&str, &str, usize, usize); 5] = [
    ("broker", "Subscription", 290, 47),
    ("broker", "Topic", 216, 43),
    ("broker", "Broker", 194, 4),
    ("storage", "Log", 198, 3),
    ("shard", "Shard", 97, 1),
];

#[test]
fn the_largest_types_get_no_further_methods() {
    let (sources, mut findings) = (sources(), Vec::new());
    for (krate, name, methods_max, takers_max) in LIMITS {
        let mut code = String::new();
        let of_crate = sources.iter().filter(|it| it.crate_name() == Some(krate));
        for source in of_crate.filter(|it| !it.path.contains("/tests")) {
            code.extend([without_tests(&code_only(&source.text)), "\n"]);
        }
        let (own, others) = (methods(&code, name), dependents(&code, name));
        let counts = format!("{name} of {krate} has {own} methods, and {others} functions take it");
        println!("{counts}");
        assert!(own > methods_max / 2, "too few were found: {counts}");
        if own > methods_max || others > takers_max {
            findings.push(format!(
                "{counts}; the limits are {methods_max} and {takers_max}"
            ));
        }
    }
    expect_none(
        &findings,
        "move functions to the part whose state they use:",
    );
}

/// Counts the functions that take a type, directly or through a struct that borrows it. A function
/// that does both, such as the constructor of that struct, counts once.
fn dependents(code: &str, name: &str) -> usize {
    let mut count = takers(code, name);
    for holder in holders(code, name) {
        count += takers(code, holder) + methods(code, holder);
        count -= takers(&impl_lines(code, holder).join("\n"), name);
    }
    count
}

/// Returns the structs and enums that have a reference to a type in a field.
fn holders<'a>(code: &'a str, name: &str) -> Vec<&'a str> {
    let refers_to_it = |after_ampersand: &str| {
        let referent = after_ampersand.split([',', '<']).next().unwrap_or_default();
        words(referent).any(|(word, _)| word == name)
    };
    let (mut found, mut current) = (Vec::new(), None);
    for line in code.lines().filter(|it| !it.is_empty()) {
        if !line.starts_with([' ', '{']) && line != "where" {
            let names = words(line).map(|(word, _)| word);
            current = (names.skip_while(|&it| it != "struct" && it != "enum")).nth(1);
        }
        if line.split('&').skip(1).any(refers_to_it) {
            found.extend(current.take());
        }
    }
    found
}

/// Counts the functions that name a type in their parameters or in the bounds before those. Such a
/// function depends on the whole type as much as a method does.
fn takers(code: &str, name: &str) -> usize {
    let takes_it = |rest: &str| {
        let mut depth = 0;
        // The parameters end at the first `)` that closes everything. An arrow is no bracket.
        let end = rest.char_indices().find(|&(at, c)| {
            depth += i32::from(matches!(c, '(' | '<'));
            depth -= i32::from(c == ')' || (c == '>' && !rest[..at].ends_with('-')));
            c == ')' && depth == 0
        });
        end.is_some_and(|(end, _)| words(&rest[..end]).any(|(word, _)| word == name))
    };
    let functions = words(code).filter(|&(word, end)| word == "fn" && code[end..].starts_with(' '));
    functions.filter(|&(_, end)| takes_it(&code[end..])).count()
}

/// Counts the functions in the inherent `impl` blocks of a type, which rustfmt indents once.
fn methods(code: &str, name: &str) -> usize {
    (impl_lines(code, name).into_iter())
        .filter(|line| line.len() - line.trim_start().len() == 4)
        .filter(|line| words(line).any(|(word, _)| word == "fn"))
        .count()
}

/// Returns the lines inside the inherent `impl` blocks of a type. It relies on rustfmt, which puts
/// the ends of such a block in the first column.
fn impl_lines<'a>(code: &'a str, name: &str) -> Vec<&'a str> {
    let (mut lines, mut is_inside) = (Vec::new(), false);
    for line in code.lines() {
        if let Some(header) = line.strip_prefix("impl") {
            let names = Vec::from_iter(words(header).map(|(word, _)| word));
            is_inside = names.contains(&name) && !names.contains(&"for");
        } else if line.starts_with('}') {
            is_inside = false;
        } else if is_inside {
            lines.push(line);
        }
    }
    lines
}

#[test]
fn only_the_inherent_methods_of_the_type_are_counted() {
    let code = "\
impl Log {
    pub(crate) const fn a() {
        fn nested() {}
    }
    fn b(&self) {}
}
fn free() {}
impl Drop for Log {
    fn drop(&mut self) {}
}
impl LogStats {
    fn c() {}
}
impl<T> super::Log<T> {
    fn d() {}
}";
    assert_eq!(methods(code, "Log"), 3);
}

#[test]
fn only_the_functions_that_take_the_type_are_counted() {
    for (code, count) in [
        ("fn a(at: (u8, u8),\n    log: &mut Log) {}", 1),
        ("impl Scan { fn a(&self, old: &Log, new: &Log) {} }", 1),
        ("fn a<F: Fn() -> u8>(f: F, logs: Vec<Log>) {}", 1),
        ("fn a<I: Iterator<Item = Log>>(logs: I) {}", 1),
        ("fn a(stats: LogStats) -> Log { Log::new() }", 0),
        ("type Visit = fn(&Log);", 0),
    ] {
        assert_eq!(takers(code, "Log"), count, "{code}");
    }
}

#[test]
fn the_functions_of_a_struct_that_borrows_the_type_take_it() {
    let code = "\
pub(crate) struct Pass<'a> {
    old: &'a Log,
    new: &'a mut Log,
}
struct Peek<'a>(u8, Option<&'a Log>);
struct Owner<'a>(&'a LogStats, Log);
impl<'a> Pass<'a> {
    fn new(log: &'a mut Log) -> Self {}
    fn run(&mut self) {}
}
impl Owner<'_> {
    fn a(&self) {}
}
fn show(peek: Peek) {}";
    assert_eq!(holders(code, "Log"), ["Pass", "Peek"]);
    assert_eq!(dependents(code, "Log"), 3);
}

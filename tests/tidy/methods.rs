//! Keeps the largest types from growing. A feature is a type with its own state and tests.

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{expect_none, sources};

/// A crate, one of its types, the most methods that it may have, and the most other functions that
/// may take it. Lower a limit when the count falls, and never raise it.
const LIMITS: [(&str, &str, usize, usize); 5] = [
    ("broker", "Subscription", 350, 26),
    ("broker", "Topic", 221, 43),
    ("broker", "Broker", 194, 4),
    ("storage", "Log", 198, 3),
    ("shard", "Shard", 97, 1),
];

#[test]
fn the_largest_types_get_no_further_methods() {
    let (sources, mut findings) = (sources(), Vec::new());
    for (krate, name, methods_max, takers_max) in LIMITS {
        let (mut own, mut others) = (0, 0);
        let of_crate = sources.iter().filter(|it| it.crate_name() == Some(krate));
        for source in of_crate.filter(|it| !it.path.contains("/tests")) {
            let code = code_only(&source.text);
            own += methods(without_tests(&code), name);
            others += takers(without_tests(&code), name);
        }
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

/// Counts the functions in the inherent `impl` blocks of a type. It relies on rustfmt, which puts
/// the ends of such a block in the first column, and indents its items once.
fn methods(code: &str, name: &str) -> usize {
    let (mut count, mut is_inside) = (0, false);
    for line in code.lines() {
        if let Some(header) = line.strip_prefix("impl") {
            let names = Vec::from_iter(words(header).map(|(word, _)| word));
            is_inside = names.contains(&name) && !names.contains(&"for");
        } else if line.starts_with('}') {
            is_inside = false;
        } else if is_inside && line.len() - line.trim_start().len() == 4 {
            count += usize::from(words(line).any(|(word, _)| word == "fn"));
        }
    }
    count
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

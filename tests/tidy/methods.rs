//! Keeps the largest types from growing. A feature is a type with its own state and tests.

use crate::lex::{code_only, words};
use crate::source::without_tests;
use crate::{expect_none, sources};

/// A crate, one of its types, and the most methods that it may have. Lower a limit when the count
/// falls, and never raise it.
const LIMITS: [(&str, &str, usize); 5] = [
    ("broker", "Subscription", 350),
    ("broker", "Topic", 231),
    ("broker", "Broker", 194),
    ("storage", "Log", 199),
    ("shard", "Shard", 97),
];

#[test]
fn the_largest_types_get_no_further_methods() {
    let (sources, mut findings) = (sources(), Vec::new());
    for (krate, name, limit) in LIMITS {
        let is_product = |path: &str| !path.contains("/tests");
        let of_crate = sources.iter().filter(|it| it.crate_name() == Some(krate));
        let count: usize = of_crate
            .filter(|it| is_product(&it.path))
            .map(|it| methods(without_tests(&code_only(&it.text)), name))
            .sum();
        println!("{name} of {krate} has {count} methods");
        assert!(count > limit / 2, "only {count} methods of {name} found");
        if count > limit {
            findings.push(format!(
                "{name} of {krate} has {count}, and may have {limit}"
            ));
        }
    }
    expect_none(&findings, "move methods to the part whose state they use:");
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

//! Checks that the page for someone on call has an action for every alert, warning and reason of `explain`.

use crate::manual::anchor;
use crate::{expect_none, read, root};

const PAGE: &str = "docs/reference/TROUBLESHOOTING.md";

fn text_of(path: &str) -> String {
    read(root().join(path)).text
}

/// Returns what lies between the first `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text
        .split_once(start)
        .unwrap_or_else(|| panic!("{start:?} is missing"));
    rest.split_once(end).map_or(rest, |(inner, _)| inner)
}

/// Returns a section of the page, with its subsections.
fn section(title: &str) -> String {
    between(&text_of(PAGE), &format!("\n## {title}\n"), "\n## ").to_owned()
}

/// Returns whether a table has a row with `name` in its first cell, a meaning and an action.
fn has_row(section: &str, name: &str) -> bool {
    let name = format!("`{name}`");
    section.lines().any(|line| {
        let cells = Vec::from_iter(line.split('|').map(str::trim));
        matches!(cells[..], ["", names, meaning, action, ""]
            if names.contains(&name) && !meaning.is_empty() && !action.is_empty())
    })
}

fn expect_rows(title: &str, mut names: Vec<String>) {
    let section = section(title);
    names.retain(|name| !has_row(&section, name));
    let rule = format!("add a row with a meaning and an action to {title:?} in {PAGE}:");
    expect_none(&names, &rule);
}

/// Returns the name that serde gives a variant.
fn snake_case(variant: &str) -> String {
    let mut name = String::new();
    for c in variant.chars() {
        if c.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(c.to_ascii_lowercase());
    }
    name
}

#[test]
fn a_row_needs_the_whole_name_and_an_action() {
    let table = "| `a`, `b_c` | Means `d` | Act |\n| `e` | Means | |\n| `f` | Means |\n";
    let found = ["a", "b_c", "b", "d", "e", "f"].map(|name| has_row(table, name));
    assert_eq!(found, [true, true, false, false, false, false]);
}

#[test]
fn every_alert_links_to_an_entry_with_an_action() {
    let (rules, section) = (text_of("packaging/alerts.yml"), section("Alerts"));
    let alerts = Vec::from_iter(rules.split("- alert: ").skip(1));
    assert!(alerts.len() >= 9, "only {} alerts found", alerts.len());

    let mut findings = Vec::new();
    for rule in alerts {
        let name = rule.lines().next().expect("an alert has a name");
        let heading = format!("### {name}\n");
        let anchor = anchor(&heading).expect("it is a heading");
        let link = format!("runbook: {PAGE}#{anchor}");
        if !rule.lines().any(|line| line.trim() == link) {
            findings.push(format!("{name} needs the annotation `{link}`"));
        }
        if !section.contains(&heading) {
            findings.push(format!("{name} needs a heading"));
        } else if !between(&section, &heading, "\n#").contains("\n**Action:** ") {
            findings.push(format!("{name} needs a paragraph `**Action:** ...`"));
        }
    }
    expect_none(&findings, &format!("alerts and {PAGE} disagree:"));
}

#[test]
fn every_warning_has_an_action() {
    let source = text_of("crates/metrics/src/warning.rs");
    let rows = between(&source, "\nwarnings! {\n", "\n}").lines();
    let names = rows.filter_map(|line| line.split_once(" = \"")?.1.split('"').next());
    let names = Vec::from_iter(names.map(String::from));
    assert!(names.len() >= 25, "only {} warnings found", names.len());
    expect_rows("Warnings", names);
}

#[test]
fn every_reason_of_explain_has_an_action() {
    let source = text_of("crates/broker/src/api/reason.rs");
    let body = between(&source, "\npub enum Why {\n", "\n}");
    assert!(!body.contains("rename"), "a variant may have another name");
    let variants = body
        .lines()
        .filter_map(|line| line.strip_prefix("    "))
        .filter(|line| line.starts_with(char::is_uppercase))
        .filter_map(|line| line.split(|c: char| !c.is_alphanumeric()).next());
    let names = Vec::from_iter(variants.map(snake_case));
    assert!(names.len() >= 45, "only {} reasons found", names.len());
    expect_rows("Reasons of explain", names);
}

//! Checks the manual's links, and that the tutorial shows the program that is tested.

use std::fs;
use std::path::Path;

use crate::{Source, expect_none, read, root};

fn pages() -> Vec<Source> {
    let docs = fs::read_dir(root().join("docs")).expect("docs/ is readable");
    docs.map(|entry| entry.expect("docs/ is readable").path())
        .filter(|path| path.extension().is_some_and(|it| it == "md"))
        .chain(["README.md", "CONTRIBUTING.md"].map(|name| root().join(name)))
        .map(read)
        .collect()
}

/// Returns the lines of a page that are outside its code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```").step_by(2).flat_map(str::lines)
}

/// Returns the anchor that GitHub gives a heading, or `None` for any other line.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim();
    let mut anchor = title.to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
    Some(anchor)
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    if fragment.is_empty() || !target.exists() {
        return target.exists();
    }
    prose(&read(target).text)
        .filter_map(anchor)
        .any(|it| it == fragment)
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut findings = Vec::new();
    for page in pages() {
        let links = prose(&page.text)
            .flat_map(|line| line.split("](").skip(1))
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            if !resolves(&root().join(&page.path), link) {
                findings.push(format!("{}: {link}", page.path));
            }
        }
    }
    expect_none(&findings, "broken links:");
}

#[test]
fn the_tutorial_shows_the_whole_example() {
    let page = read(root().join("docs/TUTORIAL.md")).text;
    let blocks = page.split("```rust\n").skip(1);
    let blocks: Vec<_> = blocks.filter_map(|it| it.split("```").next()).collect();

    let example = read(root().join("crates/pelton/examples/tutorial.rs")).text;
    let start = example.find("\nuse ").expect("the example has imports") + 1;
    let end = example.find("\n#[cfg(test)]").expect("it has a test");
    assert_eq!(blocks.join("\n"), example[start..end]);
}

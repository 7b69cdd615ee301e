//! Checks the manual's links, index and folders, and that its Rust blocks are compiled.

use std::path::Path;
use std::{env, fs};

use crate::{Source, expect_none, read, root};

/// The copy of the manual's Rust blocks that the test `manual` of crate `pelton` compiles.
const BLOCKS: &str = "crates/pelton/tests/manual/blocks.rs";

/// Its blocks form one program, which is compiled as an example instead.
const TUTORIAL: &str = "docs/embedding/TUTORIAL.md";

/// Pages that stand beside the code that they describe.
const BESIDE_CODE: [&str; 3] = [
    "crates/load/src/flow/tests/README.md",
    "examples/gateway/README.md",
    "tests/CASES.md",
];

/// Returns the Markdown files of the root, of the manual and of [`BESIDE_CODE`], sorted by path.
fn pages() -> Vec<Source> {
    let list = |folder: &Path| {
        let entries = fs::read_dir(folder).expect("the folder is readable");
        Vec::from_iter(entries.map(|it| it.expect("the folder is readable").path()))
    };
    let manual = list(&root().join("docs")).into_iter();
    let mut pages: Vec<_> = manual
        .flat_map(|it| if it.is_dir() { list(&it) } else { vec![it] })
        .chain(list(root()))
        .chain(BESIDE_CODE.map(|it| root().join(it)))
        .filter(|path| path.extension().is_some_and(|it| it == "md"))
        .map(read)
        .collect();
    pages.sort_by(|a, b| a.path.cmp(&b.path));
    pages
}

/// Returns the code of a page's Rust blocks, including indented ones and those marked `rust,ignore`.
fn rust_blocks(text: &str) -> Vec<String> {
    let fence = |line: &str| Some(line.trim_start().strip_prefix("```")?.to_owned());
    let (mut lines, mut blocks) = (text.lines(), Vec::new());
    while let Some(info) = lines.find_map(fence) {
        let code = lines.by_ref().take_while(|line| fence(line).is_none());
        let code: String = code.flat_map(|line| [line, "\n"]).collect();
        if matches!(info.split([',', ' ']).next(), Some("rust" | "rs")) {
            blocks.push(code);
        }
    }
    blocks
}

/// Returns the lines of a page that are outside its code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```").step_by(2).flat_map(str::lines)
}

/// Returns the anchor that GitHub gives a heading, or `None` for any other line.
pub(crate) fn anchor(line: &str) -> Option<String> {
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
fn the_index_lists_every_page() {
    let index = read(root().join("docs/README.md")).text;
    let missing: Vec<_> = pages()
        .iter()
        .filter_map(|page| page.path.strip_prefix("docs/"))
        .filter(|name| *name != "README.md" && !index.contains(&format!("]({name})")))
        .map(String::from)
        .collect();
    expect_none(&missing, "add to docs/README.md:");
}

/// Returns the lines of a page that are about serving, except for one link to `docs/serving`.
fn lines_about_serving(text: &str) -> Vec<&str> {
    const LINK: &str = "](../serving/";
    const WORDS: [&str; 6] = [
        LINK,
        "pulsar",
        "cluster",
        "connection",
        "takeover",
        "admin api",
    ];
    let mut lines = Vec::from_iter(text.lines().filter(|line| {
        // An embedded engine's metrics have this prefix too.
        let line = line.to_lowercase().replace("pulsar_", "");
        WORDS.iter().any(|word| line.contains(word))
    }));
    if let Some(pointer) = lines.iter().position(|line| line.contains(LINK)) {
        lines.remove(pointer);
    }
    lines
}

#[test]
fn a_page_may_point_to_serving_once() {
    let page = "A Cluster\n`pulsar_in`\n[Pulsar](../serving/A.md)\n[b](../serving/B.md)\n";
    let expected = ["A Cluster", "[b](../serving/B.md)"];
    assert_eq!(lines_about_serving(page), expected);
}

#[test]
fn embedders_meet_no_rule_about_serving() {
    let mut findings = Vec::new();
    for Source { path, text } in pages() {
        let text = match path.rsplit_once('/') {
            // Someone on call needs one page, whether the engine is embedded or a server.
            Some((_, "TROUBLESHOOTING.md")) => continue,
            Some(("docs/embedding" | "docs/reference", _)) => {
                let sections = text.split("\n## ");
                Vec::from_iter(sections.filter(|it| !it.starts_with("On a server\n"))).join("\n")
            }
            _ => continue,
        };
        for line in lines_about_serving(&text) {
            findings.push(format!("{path}: {line}"));
        }
    }
    let rule = "move to the page's section \"On a server\" or to docs/serving, and leave one link:";
    expect_none(&findings, rule);
}

#[test]
fn rust_blocks_are_found_however_they_are_marked() {
    let page = "```sh\na\n```\n```rust\nb\n```\n- c\n  ```rust,ignore\n  d\n  ```\n```rs\ne\n```\n";
    assert_eq!(rust_blocks(page), ["b\n", "  d\n", "e\n"]);
}

/// Each block becomes an arm of one `match`, so it can move or shadow the variables that all share.
#[test]
fn every_rust_block_is_compiled() {
    let mut expected = String::from(
        "// Generated by tests/tidy/manual.rs. Edit the page that an arm names, not this file.\n\
         match given::<(&str, u32)>() {\n",
    );
    for page in pages().iter().filter(|page| page.path != TUTORIAL) {
        for (number, code) in (1..).zip(rust_blocks(&page.text)) {
            expected += &format!("({:?}, {number}) => {{\n{code}}}\n\n", page.path);
        }
    }
    expected += "_ => {}\n}\n";

    if env::var_os("PELTON_UPDATE_MANUAL").is_some() {
        fs::write(root().join(BLOCKS), &expected).expect("the copy is writable");
    }
    assert!(
        read(root().join(BLOCKS)).text == expected,
        "{BLOCKS} is out of date; run PELTON_UPDATE_MANUAL=1 cargo test -p pelton-tidy"
    );
}

/// The recipe's first three blocks open the queue, send a job and run the workers.
#[test]
fn the_benchmark_of_the_job_recipe_runs_its_code() {
    const SCENE: &str = "benches/overview/src/recipe.rs";
    let recipe = rust_blocks(&read(root().join("docs/embedding/RECIPES.md")).text)[..3].concat();
    let scene = read(root().join(SCENE)).text;
    let marked = scene.lines().filter_map(|it| it.strip_suffix("// recipe"));
    assert_eq!(
        Vec::from_iter(marked.map(str::trim)),
        Vec::from_iter(recipe.lines().map(str::trim)),
        "the marked lines of {SCENE} must be those of the recipe"
    );
    let (_, rest) = recipe.split_once(".concurrency(").expect("it sets one");
    let (workers, _) = rest.split_once(')').expect("the call ends");
    assert!(
        scene.contains(&format!("WORKERS: usize = {workers};")),
        "the peer in {SCENE} must have {workers} workers too"
    );
}

#[test]
fn every_block_of_the_recipes_is_run() {
    const TEST: &str = "crates/pelton/tests/manual/recipes.rs";
    let unindent = |code: &str| Vec::from_iter(code.lines().map(str::trim)).join("\n");
    let test = unindent(&read(root().join(TEST)).text);
    let mut missing = rust_blocks(&read(root().join("docs/embedding/RECIPES.md")).text);
    missing.retain(|block| !test.contains(&unindent(block)));
    expect_none(&missing, &format!("copy to {TEST}:"));
}

#[test]
fn the_tutorial_shows_the_whole_example() {
    let blocks = rust_blocks(&read(root().join(TUTORIAL)).text);

    let example = read(root().join("crates/pelton/examples/tutorial.rs")).text;
    let start = example.find("\nuse ").expect("the example has imports") + 1;
    let end = example.find("\n#[cfg(test)]").expect("it has a test");
    assert_eq!(blocks.join("\n"), example[start..end]);
}

//! Keeps the mutant list in step with the source between runs of `tests/mutants.sh`.

use std::collections::BTreeSet;

use crate::{expect_none, read, root};

#[test]
fn every_mutant_matches_its_source_exactly_once() {
    let list = std::fs::read_dir(root().join("tests/mutants"))
        .unwrap()
        .map(|file| read(file.unwrap().path()).text)
        .collect::<String>();
    let mut lines = list.lines();
    let (mut names, mut findings) = (BTreeSet::new(), Vec::new());
    while let Some(name) = lines.find(|line| !line.is_empty() && !line.starts_with('#')) {
        let [file, old, new] = [(); 3].map(|()| lines.next().expect("four lines per mutant"));
        assert_ne!(old, new, "{name} changes nothing");
        let matches = read(root().join(file)).text.matches(old).count();
        if matches != 1 {
            findings.push(format!("{name}: {matches} matches in {file}"));
        }
        assert!(names.insert(name), "two mutants are named {name}");
    }
    assert!(names.len() > 50, "only {} mutants found", names.len());
    expect_none(&findings, "update tests/mutants:");
}

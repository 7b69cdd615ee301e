"""Copies the workspace, with every mutant compiled in. PELTON_MUTANT names the one that is active in a process.

mutants_copy.py BUILDS

The copy replaces whatever is in BUILDS/mutated-workspace.

The body of a function that has mutants becomes a `match`, with a changed copy of that body for each. So one build
serves them all. The script prints the name and the crate of each mutant.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

# rustfmt indents the end of a function like its start, so this needs no parser.
FUNCTION = re.compile(r"^( *)(?:pub(?:\(.*\))? )?(?:unsafe )?fn (?:.*[^;{}\n]\n)*?.*\{\n(?=((?s:.*?))^\1\}$)", re.MULTILINE)
SWITCH = """
fn active_mutant() -> usize {
    static ACTIVE: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
        let name = std::env::var("PELTON_MUTANT").unwrap_or_default();
        NAMES.iter().position(|it| *it == name).unwrap_or(usize::MAX)
    });
    *ACTIVE
}
"""


@dataclass(frozen=True)
class Mutant:
    name: str
    file: str
    old: str
    new: str

    @property
    def crate(self) -> str:
        return self.file.split("/")[1]

    def body_in(self, source: str) -> tuple[int, int]:
        """Returns the start and the end of the body of the outermost function with the old text."""
        if (count := source.count(self.old)) != 1:
            sys.exit(f"mutants: the text of {self.name} is in {self.file} {count} times")
        for function in FUNCTION.finditer(source):
            if self.old in function[2]:
                return function.span(2)
        sys.exit(f"mutants: {self.name} must change the body of a function that is not `const`")


def read_mutants() -> list[Mutant]:
    """Each has four lines: name, file, old text and new text. Blank lines and comments may stand between them."""
    mutants = []
    for path in sorted(Path("tests/mutants").glob("*.txt")):
        lines = iter(path.read_text().splitlines())
        mutants += [Mutant(it, next(lines), next(lines), next(lines)) for it in lines if it and it[0] != "#"]
    return mutants


def with_mutants(source: str, mutants: dict[int, Mutant]) -> str:
    arms: defaultdict[tuple[int, int], str] = defaultdict(str)
    for number, mutant in mutants.items():
        start, end = mutant.body_in(source)
        arms[start, end] += f"{number} => {{\n{source[start:end].replace(mutant.old, mutant.new)}}}\n"
    for start, end in sorted(arms, reverse=True):
        body = f"match crate::active_mutant() {{\n{arms[start, end]}_ => {{\n{source[start:end]}}}\n}}\n"
        source = source[:start] + body + source[end:]
    return source


def copy(files: dict[str, bytes], directory: Path) -> None:
    """Leaves unchanged files alone, so that Cargo does not compile them again."""
    for path in list(directory.rglob("*")):
        if path.is_file() and str(path.relative_to(directory)) not in files:
            path.unlink()
    for name, content in files.items():
        path = directory / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            shutil.copymode(name, path)


def main() -> None:
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"])
    files = {name: Path(name).read_bytes() for name in os.fsdecode(listed).split("\0") if os.path.isfile(name)}
    mutants = read_mutants()
    for crate in {it.crate for it in mutants}:
        # Each crate numbers its own, so that a new mutant changes only one.
        numbered = dict(enumerate(it for it in mutants if it.crate == crate))
        for file in {it.file for it in numbered.values()}:
            in_file = {number: it for number, it in numbered.items() if it.file == file}
            files[file] = with_mutants(files[file].decode(), in_file).encode()
        names = json.dumps([it.name for it in numbered.values()])
        files[f"crates/{crate}/src/lib.rs"] += SWITCH.replace("NAMES", names).encode()
    copy(files, Path(sys.argv[1], "mutated-workspace"))
    for mutant in mutants:
        print(mutant.name, mutant.crate)


main()

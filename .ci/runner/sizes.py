"""Checks the size of each crate's machine code against a baseline.

Usage: cargo build --release --message-format json | sizes.py BASELINE

Generating code takes most of a release build, so its size stands for the build time, and does not depend on the host's
load. With PELTON_UPDATE_SIZES=1, the script writes the baseline instead.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

SLACK_PERCENT = 2
HEADER = """\
# Bytes of machine code in each crate, with Rust 1.100 and the `release` profile on x86-64. `.ci/run sizes` fails at 2% more.
# `PELTON_UPDATE_SIZES=1 .ci/run sizes` writes this file. Explain any rise in its commit message.
"""


def code_bytes(archive: str) -> int:
    sections = (line.split() for line in subprocess.check_output(["size", "-A", archive], text=True).splitlines())
    return sum(int(words[1]) for words in sections if words and words[0].startswith(".text"))


def measure(messages: Iterable[str]) -> dict[str, int]:
    """Measures the libraries of the folder `crates` that Cargo's messages name."""
    crates = Path("crates").resolve()
    artifacts = (message for message in map(json.loads, messages) if message["reason"] == "compiler-artifact")
    return {
        artifact["target"]["name"].replace("_", "-"): code_bytes(name)
        for artifact in artifacts
        for name in artifact["filenames"]
        if name.endswith(".rlib") and Path(artifact["manifest_path"]).is_relative_to(crates)
    }


def check(sizes: dict[str, int], baseline: dict[str, int]) -> list[str]:
    """Returns a line for each crate that has grown too much, or that only one side has."""
    findings = [f"{name} has a baseline, but was not built" for name in sorted(baseline.keys() - sizes.keys())]
    for name, size in sorted(sizes.items()):
        if name not in baseline:
            findings.append(f"{name} has no baseline")
        elif size * 100 > baseline[name] * (100 + SLACK_PERCENT):
            findings.append(f"{name} has {size:,} bytes of code, over {SLACK_PERCENT}% more than {baseline[name]:,}")
    return findings


def main(path: Path) -> int:
    sizes = measure(sys.stdin)
    if os.environ.get("PELTON_UPDATE_SIZES") == "1" and sizes:
        path.write_text(HEADER + "".join(f"{name} {size}\n" for name, size in sorted(sizes.items())))
    rows = (line.split() for line in path.read_text().splitlines() if not line.startswith("#"))
    baseline = {name: int(size) for name, size in rows}
    print(f"{'crate':<20}{'bytes':>12}{'baseline':>12}")
    for name, size in sorted(sizes.items()):
        print(f"{name:<20}{size:>12,}{baseline.get(name, 0):>12,}")
    if findings := check(sizes, baseline):
        print(*findings, f"{path} says how to accept a change", sep="\n")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))

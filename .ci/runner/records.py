"""Remembers the inputs with which each step has passed."""

import hashlib
import os
import platform
import re
import shutil
import subprocess
from fnmatch import fnmatchcase
from pathlib import Path

from plan import SPECIAL, Step

# The variables that configure a compiler or a test. Give a new one the prefix `PELTON_`.
VARIABLES = re.compile(
    r"(PELTON|CARGO|RUST|PROPTEST|LOOM|CRASH|FUZZ|GUNGRAUN|ASAN).*|CI|CC|CXX|(C|CXX|LD)FLAGS|TMPDIR|JAVA_HOME"
    r"|BACKLOG(_MIB)?|BUILD_TYPE|CHROMIUM|CRATES|KILLS|LONG|NATS_SERVER|PART|POWER_CUTS|PROFILE|PROMETHEUS_BIN|PYTHON|REPEAT"
    r"|SEED|SERVER|SMALL_PACKS_MIB|TESTS|TIMES|TIME_LIMIT|WEED"
)
IGNORED_VARIABLES = {
    # These change where and how fast a step runs, but not what it checks.
    *("PELTON_CI_CACHE", "PELTON_CI_JOBS", "CARGO_INCREMENTAL", "CARGO_TARGET_DIR", "RUST_BACKTRACE"),
    # Every run has another seed, so a record that depended on it would never be used.
    "PELTON_CI_SEED",
}


def is_input(step: Step, path: str) -> bool:
    def matches(patterns: tuple[str, ...]) -> bool:
        return any(fnmatchcase(path, pattern) for pattern in patterns)

    return matches(step.reads) or (step.uses_engine and not matches(SPECIAL))


def changed_since(commit: str) -> list[str]:
    """Lists the files of the checkout that differ from those of a commit, or that only one of them has."""
    differing = ["git", "diff", "-z", "--name-only", "--no-renames", "--end-of-options", f"{commit}^{{commit}}", "--"]
    new = ["git", "ls-files", "-z", "--others", "--exclude-standard"]
    listed = b"".join(subprocess.check_output(command, stderr=subprocess.DEVNULL) for command in (differing, new))
    return [os.fsdecode(name) for name in listed.split(b"\0") if name]


def hash_files() -> dict[str, str]:
    """Hashes the content and the executable bit of each file in the checkout that Git does not ignore."""
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"])
    paths = (Path(os.fsdecode(name)) for name in listed.split(b"\0"))
    return {
        str(path): f"{hashlib.sha256(path.read_bytes()).hexdigest()} {path.stat().st_mode & 0o100}"
        for path in paths
        if path.is_file()
    }


def describe_program(name: str) -> str:
    """Identifies an installed program without running it. An upgrade changes its path, size or time."""
    found = shutil.which(name)
    if found is None:
        return f"no {name}"
    path = Path(found).resolve()
    return f"{path} {path.stat().st_size} {path.stat().st_mtime_ns}"


def describe_host(step: Step) -> list[str]:
    # rustup's `rustc` is the same file for every toolchain, so it has to be asked.
    rust = subprocess.check_output([os.environ.get("RUSTC", "rustc"), "-vV"], text=True)
    ignored = IGNORED_VARIABLES if step.is_seeded else IGNORED_VARIABLES | {"PELTON_CI_BUDGET"}
    names = (name for name in os.environ if VARIABLES.fullmatch(name) and name not in ignored)
    return [
        f"{platform.release()} {platform.machine()} {platform.python_version()} {os.geteuid()} {rust}",
        *map(describe_program, ("cc", *step.programs)),
        *sorted(f"{name}={os.environ[name]}" for name in names),
    ]


class Records:
    """A directory with an empty file for each step and set of inputs that has passed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files = hash_files()

    def has_passed(self, step: Step) -> bool:
        return self._path(step, self._files).exists()

    def forget(self, step: Step) -> None:
        """Called when a step starts, so that an earlier pass does not hide a failure with the same inputs."""
        self._path(step, self._files).unlink(missing_ok=True)

    def remember(self, step: Step) -> None:
        """Records a pass, unless an input was edited during the run: the step may have seen either version."""
        path = self._path(step, self._files)
        if path == self._path(step, hash_files()):
            self._directory.mkdir(parents=True, exist_ok=True)
            path.touch()

    def _path(self, step: Step, files: dict[str, str]) -> Path:
        # The host is described anew each time, because a step installs the programs that it lacks.
        inputs = sorted(item for item in files.items() if is_input(step, item[0]))
        key = hashlib.sha256(ascii((inputs, describe_host(step))).encode()).hexdigest()
        return self._directory / f"{step.name}-{key}"

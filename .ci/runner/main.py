"""Chooses the steps for the arguments of .ci/run, runs them, and prints a table of the results."""

import os
import re
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path

import plan
from plan import Lane, Step
from records import Records, changed_since, is_input
from schedule import Outcome, Queue

# The CPU time that the seeded campaigns share.
BUDGET_CPU_MINUTES = 22
NUMBER_MAX = 10**12
FAILURE_LINES = 30
# The lines by which Rust's test harness and `timeout` report a failure, and a panic with the first line of its message.
FAILURE = re.compile(r"^(?:test .* FAILED|timeout: .*|thread .* panicked at .*\n.*)$", re.MULTILINE)
FAILURES_MAX = 12
FAILURE_CHARACTERS_MAX = 400


class UsageError(Exception):
    pass


def choose(words: Sequence[str], records: Records) -> tuple[list[Step], list[Step]]:
    """Returns the steps to run, and those that are skipped because their inputs have not changed."""
    if words == ["full"]:
        wanted = [step for step in (*plan.DEFAULT, *plan.FULL) if not step.prepares]
        unchanged = [step for step in wanted if records.has_passed(step)]
    elif words[:1] == ["changed"]:
        wanted = list(plan.CHANGED)
        touched = touched_since(words[1:], wanted)
        unchanged = [step for step in wanted if step not in touched or records.has_passed(step)]
    elif not words:
        wanted = [step for step in plan.DEFAULT if not step.prepares]
        unchanged = [step for step in wanted if step.skips_unchanged and records.has_passed(step)]
    else:
        names = {name for word in words for name in plan.GROUPS.get(word, (word,))}
        wanted, unchanged = [step for step in plan.ALL if step.name in names], []
        if unknown := names - {step.name for step in wanted}:
            raise UsageError(f"unknown step {min(unknown)!r}; `.ci/run list` names the steps")
    names = {name for step in wanted if step not in unchanged for name in (step.name, *step.needs)}
    return sorted((step for step in plan.ALL if step.name in names), key=lambda step: not step.is_urgent), unchanged


def touched_since(commits: Sequence[str], steps: list[Step]) -> list[Step]:
    """Returns the steps with an input that differs from a commit's, or all of them if no commit is given."""
    if not commits:
        return steps
    if len(commits) > 1:
        raise UsageError("`changed` takes at most one commit")
    try:
        paths = changed_since(commits[0])
    except subprocess.CalledProcessError:
        raise UsageError(f"{commits[0]!r} is not a commit") from None
    return [step for step in steps if any(is_input(step, path) for path in paths)]


def number(variable: str, default: int, least: int) -> int:
    text = os.environ.get(variable, str(default))
    if not text.isdecimal() or not least <= int(text) <= NUMBER_MAX:
        raise UsageError(f"{variable} is {text!r}, not a number from {least} to {NUMBER_MAX:,}")
    return int(text)


def slots() -> dict[Lane, int]:
    # Most tests spend much of their time waiting, so there are more of them than CPUs. A build often ends with one
    # large crate, which keeps only one CPU busy, so a second runs beside it.
    jobs = number("PELTON_CI_JOBS", default=3, least=1)
    return {Lane.MIXED: jobs, Lane.COMPUTING: min(jobs, 2)}


def choose_seed() -> str:
    """Passes the first seed and the budget to the seeded steps, and returns the settings that repeat them."""
    settings = {
        "PELTON_CI_SEED": number("PELTON_CI_SEED", default=secrets.randbelow(NUMBER_MAX), least=0),
        "PELTON_CI_BUDGET": number("PELTON_CI_BUDGET", default=BUDGET_CPU_MINUTES, least=0),
    }
    os.environ.update({name: str(value) for name, value in settings.items()})
    return " ".join(f"{name}={value}" for name, value in settings.items())


def print_table(outcomes: dict[str, Outcome], wall_s: float) -> None:
    print(f"\n{'step':<20}{'wall s':>8}{'CPU s':>8}  result")
    for name, outcome in outcomes.items():
        times = f"{outcome.exit.wall_s:8.0f}{outcome.exit.cpu_s:8.0f}" if outcome.exit else ""
        print(f"{name:<20}{times:16}  {outcome.text}")
    cpu_s = sum(outcome.exit.cpu_s for outcome in outcomes.values() if outcome.exit)
    print(f"{'total':<20}{wall_s:8.0f}{cpu_s:8.0f}")


def print_ends_of_failures(outcomes: dict[str, Outcome], logs: Path) -> None:
    """Hosted CI shows only the end of a long log, and a failed step may have finished long before that.

    A step goes on after a test has failed, so the lines that name the test are repeated as well.
    """
    for name, outcome in outcomes.items():
        if outcome.exit and not outcome.has_passed:
            output = (logs / f"{name}.log").read_text(errors="replace")
            print(f"\n=== the end of {name}", *output.splitlines()[-FAILURE_LINES:], sep="\n")
            if failures := [text[:FAILURE_CHARACTERS_MAX] for text in FAILURE.findall(output)]:
                print(f"\n=== the first failures of {name}", *failures[:FAILURES_MAX], sep="\n")


def main(cache: Path, words: Sequence[str]) -> int:
    if words == ["list"]:
        print(*(step.name for step in plan.ALL), *plan.GROUPS, sep="\n")
        return 0
    if words in (["--help"], ["-h"]):
        header = takewhile(lambda line: line.startswith("#"), Path(".ci/run").read_text().splitlines()[1:])
        print(*(line[2:] for line in header), sep="\n")
        return 0
    started = time.monotonic()
    settings = choose_seed()
    records = Records(cache / "passed")
    steps, unchanged = choose(words, records)
    logs = Path(os.environ.get("CARGO_TARGET_DIR", "target"), "ci")
    logs.mkdir(parents=True, exist_ok=True)
    queue = Queue(steps, slots(), logs, records)
    seeds = f"seeded campaigns: {settings}\n" if any(step.is_seeded for step in steps) else ""
    print(seeds, end="", flush=True)
    for kind in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(kind, lambda *_: queue.interrupt())
    queue.run()

    outcomes = {step.name: Outcome(True, "skipped: its inputs have not changed") for step in unchanged}
    outcomes |= {step.name: queue.outcomes.get(step.name, Outcome(False, "not run")) for step in steps}
    if not queue.is_interrupted:
        print_ends_of_failures(outcomes, logs)
    print_table(outcomes, time.monotonic() - started)
    print(seeds, end="")
    if failed := [name for name, outcome in outcomes.items() if not outcome.has_passed]:
        verdict, status = ("interrupted", 130) if queue.is_interrupted else ("FAILED", 1)
        print(f"\n.ci/run: {verdict}; to run what has not passed: .ci/run {' '.join(failed)}")
        return status
    print("\n=== all ok")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
    except UsageError as error:
        print(f".ci/run: {error}", file=sys.stderr)
        sys.exit(2)

"""Chooses the steps for the arguments of .ci/run, runs them, and prints a table of the results."""

import os
import re
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import plan
from plan import Step
from records import Records
from schedule import Outcome, Queue

FAILURE_LINES = 30
# The lines by which Rust's test harness and `timeout` report a failure, and a panic with the first line of its message.
FAILURE = re.compile(r"^(?:test .* FAILED|timeout: .*|thread .* panicked at .*\n.*)$", re.MULTILINE)
FAILURES_MAX = 12
FAILURE_CHARACTERS_MAX = 400


class UsageError(Exception):
    pass


def choose(words: Sequence[str], records: Records) -> tuple[list[Step], list[Step]]:
    """Returns the steps to run, and those that are skipped because they have passed with the same inputs."""
    if words == ["full"]:
        wanted = [step for step in (*plan.DEFAULT, *plan.CAMPAIGNS) if not step.prepares]
        unchanged = [step for step in wanted if records.has_passed(step)]
    elif not words:
        wanted = [step for step in plan.DEFAULT if not step.prepares]
        unchanged = [step for step in wanted if step.skips_unchanged and records.has_passed(step)]
    else:
        names = {name for word in words for name in plan.GROUPS.get(word, (word,))}
        wanted, unchanged = [step for step in plan.ALL if step.name in names], []
        if unknown := names - {step.name for step in wanted}:
            raise UsageError(f"unknown step {min(unknown)!r}; `.ci/run list` names the steps")
    names = {name for step in wanted if step not in unchanged for name in (step.name, *step.needs)}
    return [step for step in plan.ALL if step.name in names], unchanged


def slots() -> int:
    # Most tests spend much of their time waiting, so there are more steps than CPUs.
    text = os.environ.get("PELTON_CI_JOBS", "3")
    if not text.isdecimal() or int(text) < 1:
        raise UsageError(f"PELTON_CI_JOBS is {text!r}, not a positive number")
    return int(text)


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
    started = time.monotonic()
    records = Records(cache / "passed")
    steps, unchanged = choose(words, records)
    logs = Path(os.environ.get("CARGO_TARGET_DIR", "target"), "ci")
    logs.mkdir(parents=True, exist_ok=True)
    queue = Queue(steps, slots(), logs, records)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: queue.interrupt())
    queue.run()

    outcomes = {step.name: Outcome(True, "skipped: passed with the same inputs") for step in unchanged}
    outcomes |= {step.name: queue.outcomes.get(step.name, Outcome(False, "not run")) for step in steps}
    if not queue.is_interrupted:
        print_ends_of_failures(outcomes, logs)
    print_table(outcomes, time.monotonic() - started)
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

"""Runs steps from a queue, several at a time."""

import os
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from plan import Lane, Step
from processes import Exit, Job, end
from records import Records


@dataclass(frozen=True)
class Outcome:
    has_passed: bool
    text: str
    # `None` if the step did not run.
    exit: Exit | None = None


class Queue:
    """A failure stops only the steps that need the failed one, so that one run reports every fault."""

    def __init__(self, steps: Sequence[Step], slots: Mapping[Lane, int], logs: Path, records: Records) -> None:
        self._waiting = list(steps)
        self._running: dict[Step, Job] = {}
        # Why the queue has ended a step that it has not yet reported.
        self._stopped: dict[Step, str] = {}
        self._slots = slots
        self._logs = logs
        self._records = records
        self.is_interrupted = False
        self.outcomes: dict[str, Outcome] = {}

    def interrupt(self) -> None:
        """Makes `run` end the running steps and return. Safe to call from a signal handler."""
        self.is_interrupted = True

    def run(self) -> None:
        try:
            while (self._waiting or self._running) and not self.is_interrupted:
                self._start_ready()
                time.sleep(0.05)
                self._stop_overdue()
                self._collect()
        finally:
            self._stop(list(self._running), "interrupted")
        self._collect()

    def _start_ready(self) -> None:
        for step in list(self._waiting):
            needed = [self.outcomes.get(name) for name in step.needs]
            if any(outcome and not outcome.has_passed for outcome in needed):
                self._waiting.remove(step)
                self.outcomes[step.name] = Outcome(False, f"not run: needs {', '.join(step.needs)}")
            elif all(needed) and self._has_room_for(step):
                self._waiting.remove(step)
                self._records.forget(step)
                print(f"--- {step.name}: started; its output is in {self._log(step)}", flush=True)
                yields = step.lane is Lane.COMPUTING and not step.is_urgent
                self._running[step] = Job(["bash", ".ci/steps.sh", step.name], self._log(step), has_low_priority=yields)

    def _has_room_for(self, step: Step) -> bool:
        return sum(other.lane is step.lane for other in self._running) < self._slots[step.lane] and not any(
            step.alone or other.alone or set(step.holds) & set(other.holds) for other in self._running
        )

    def _stop_overdue(self) -> None:
        self._stop([step for step, job in self._running.items() if job.elapsed_s() > step.limit_s], "timed out")

    def _stop(self, steps: list[Step], reason: str) -> None:
        if steps:
            self._stopped.update(dict.fromkeys(steps, reason))
            end(self._running[step] for step in steps)

    def _collect(self) -> None:
        for step, job in list(self._running.items()):
            if ended := job.poll():
                # A step that fails may leave a server behind.
                end([job])
                del self._running[step]
                self._report(step, ended)

    def _report(self, step: Step, ended: Exit) -> None:
        # A step that was stopped has not passed, even if it handles the signal and exits with 0.
        failure = self._stopped.pop(step, f"FAILED with status {ended.status}" if ended.status else None)
        output = self._log(step).read_bytes()
        # With CI=false, a test that lacks a tool says so and passes. It must run once the tool is there.
        is_incomplete = os.environ["CI"] != "true" and b"skipped: " in output
        if failure is None and not step.prepares and not is_incomplete:
            self._records.remember(step)
        outcome = self.outcomes[step.name] = Outcome(failure is None, failure or "ok", ended)
        if failure != "interrupted":
            print(f"\n=== {step.name}", flush=True)
            sys.stdout.buffer.write(output if output.endswith(b"\n") or not output else output + b"\n")
        print(f"=== {step.name}: {outcome.text} after {ended.wall_s:.0f} s", flush=True)

    def _log(self, step: Step) -> Path:
        return self._logs / f"{step.name}.log"

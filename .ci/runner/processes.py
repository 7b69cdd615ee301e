"""Runs a command so that it can be ended together with everything that it has started."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

# How long a process may take to clean up after SIGTERM.
GRACE_S = 10
# A process with this nice value gets a tenth of a CPU that a normal one wants too.
LOW_PRIORITY = "10"


@dataclass(frozen=True)
class Exit:
    status: int
    wall_s: float
    # Includes every descendant that its parent has waited for.
    cpu_s: float


class Job:
    """A command in a session of its own. Unlike a process group, that also holds the commands under `timeout`."""

    def __init__(self, command: Sequence[str], log: Path, *, has_low_priority: bool) -> None:
        if has_low_priority:
            command = ["nice", "-n", LOW_PRIORITY, *command]
        self._started = time.monotonic()
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        self.session = self._process.pid
        if has_low_priority:
            # A kernel with autogroups shares the CPUs among sessions first, and each has a nice value of its own.
            with contextlib.suppress(OSError):
                Path(f"/proc/{self.session}/autogroup").write_text(LOW_PRIORITY)

    def elapsed_s(self) -> float:
        return time.monotonic() - self._started

    def poll(self) -> Exit | None:
        pid, status, usage = os.wait4(self._process.pid, os.WNOHANG)
        if pid == 0:
            return None
        self._process.returncode = os.waitstatus_to_exitcode(status)
        return Exit(self._process.returncode, self.elapsed_s(), usage.ru_utime + usage.ru_stime)


def end(jobs: Iterable[Job]) -> None:
    """Ends every process that the jobs have started, and returns when they are gone."""
    sessions = {job.session for job in jobs}
    send(members(sessions), signal.SIGTERM)
    deadline = time.monotonic() + GRACE_S
    # A process in an uninterruptible system call outlives even SIGKILL, so this wait has a limit too.
    while (left := members(sessions)) and time.monotonic() < deadline + GRACE_S:
        if time.monotonic() > deadline:
            send(left, signal.SIGKILL)
        time.sleep(0.05)


def members(sessions: set[int]) -> set[int]:
    """Returns the live processes of these sessions, after adding the sessions that their members have started."""
    processes: dict[int, tuple[int, int]] = {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            state, parent, _group, session = (path / "stat").read_bytes().rpartition(b")")[2].split()[:4]
            if state != b"Z":
                processes[int(path.name)] = (int(parent), int(session))
    while True:
        found = {pid for pid, (_, session) in processes.items() if session in sessions}
        started = {session for parent, session in processes.values() if parent in found} - sessions
        if not started:
            return found
        sessions |= started


def send(pids: set[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)

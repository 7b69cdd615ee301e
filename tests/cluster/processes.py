"""Child processes that end with the harness, and ports for them."""

import itertools
import os
import random
import signal
import socket
import subprocess
from pathlib import Path

from parts import own_part
from waiting import PATIENCE_S

# Below the ports that the kernel hands out, so that no client takes one while its server is dead.
# Each of the parts that run at the same time has ports of its own, for the same reason.
_own_ports = own_part(range(20_000, 26_000)) if os.environ.get("PART") else range(26_000, 32_000)
_ports = itertools.islice(itertools.cycle(_own_ports), random.randrange(len(_own_ports)), None)


def free_port():
    for port in _ports:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port


def environment(extra):
    """Leaves out the caller's proxies and cloud credentials."""
    return {
        key: os.environ[key] for key in ("PATH", "RUST_BACKTRACE", "PYTHONDONTWRITEBYTECODE") if key in os.environ
    } | extra


class Process:
    """A command that can be started again. Its output of all runs goes to one log."""

    def __init__(self, log, command, env=None):
        self.log = Path(log)
        self.name = self.log.stem
        self._command = [str(word) for word in command]
        self._env = environment(env or {})
        self._child = None
        self._log_start = 0

    def start(self):
        assert self._child is None, f"{self.name} is already started"
        with self.log.open("ab") as log:
            self._log_start = log.tell()
            # The kernel kills the child if the harness itself crashes. Ctrl-C reaches only the harness.
            self._child = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *self._command],
                env=self._env,
                cwd=self.log.parent,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def set_program(self, program):
        self._command[0] = str(program)

    def limit_open_files(self, count):
        self._command[:0] = ["prlimit", f"--nofile={count}"]

    def output(self):
        """What the latest run has printed."""
        return self.log.read_bytes()[self._log_start :].decode(errors="replace")

    def pid(self):
        return self._child.pid

    def is_started(self):
        return self._child is not None

    def assert_running(self):
        status = self._child.poll()
        assert status is None, f"{self.name} ended with status {status}:\n{self.output()[-1500:]}"

    def signal(self, number):
        self._child.send_signal(number)

    def wait(self):
        status = self._child.wait(PATIENCE_S)
        self._child = None
        return status

    def kill(self):
        kill_all([self])


def kill_all(processes):
    """Signals all before it waits for any."""
    started = [process for process in processes if process.is_started()]
    for process in started:
        process.signal(signal.SIGKILL)
    for process in started:
        process.wait()

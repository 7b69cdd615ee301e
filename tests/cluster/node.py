"""One `pelton serve`, which keeps its ports across restarts."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from processes import Process, environment, free_port
from waiting import PATIENCE_S, NotYet, until
from web import request

# A few MiB of backlog then leave the log.
SMALL_SIZES = ["--segment-bytes", "1MiB", "--log-bytes", "1MiB", "--max-message-bytes", "256KiB"]
# A few messages then fill a pack.
TINY_SIZES = ["--segment-bytes", "88KiB", "--log-bytes", "64KiB", "--max-message-bytes", "17KiB"]


def binary():
    return Path(os.environ["PELTON"]).resolve()


def unsafe_binary():
    """The build whose safeguards can be turned off."""
    path = binary().with_name("pelton-unsafe")
    assert path.exists(), f"{path} is missing: run tests/cluster/build_unsafe.sh"
    return path


def pelton(*arguments, env=None, program=None):
    """Runs a command of the binary to its end."""
    command = [program or binary(), *arguments]
    return subprocess.run(
        command, env=environment(env or {}), capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )


def topic_path(topic):
    return "/admin/v2/" + topic.replace("://", "/")


class Node(Process):
    def __init__(self, work, name, flags, env=None, program=None):
        self.address, admin = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.url, self.admin_url = f"pulsar://{self.address}", f"http://{admin}"
        self.data = work / name
        ports = ["--listen", self.address, "--admin", admin, "--shard-port-base", "0"]
        command = [program or binary(), "serve", "--data", self.data, *ports, *flags]
        super().__init__(work / f"{name}.log", command, env)

    def wait_ready(self):
        until(f"{self.name} is ready", lambda: self.assert_running() or "ready: pulsar://" in self.output())

    def drain(self):
        self.signal(signal.SIGTERM)
        self.wait_drained()

    def wait_drained(self):
        status = self.wait()
        assert status == 0, f"{self.name} drained with status {status}:\n{self.output()[-1500:]}"

    def wipe(self):
        assert not self.is_started()
        shutil.rmtree(self.data)

    def ask(self, method, path, body=None):
        """The answer of this node or of the one it redirects to. Raises NotYet while there is no owner."""
        self.assert_running()
        answer = request(method, self.admin_url + path, body)
        if answer.status == 307:
            answer = request(method, answer.location, body)
        if answer.status in (307, 503):
            raise NotYet(f"{method} {path} at {self.name}: {answer}")
        return answer

    def call(self, method, path, body=None):
        """A request that must succeed, once there is an owner."""
        answer = until(f"an answer to {method} {path}", lambda: self.ask(method, path, body))
        assert answer.status < 300, f"{method} {path} at {self.name}: {answer}"
        return answer

    def get(self, path):
        return self.call("GET", path).json()

"""The servers that all scenarios share."""

import os
import shutil
import signal

from jetstream import JetStream
from processes import kill_all
from seaweed import Seaweed


class Infra:
    def __init__(self, work):
        self.work = work
        self.jetstream = JetStream(os.environ["NATS_SERVER"], work)
        self.s3 = Seaweed(os.environ["WEED"], work)
        self.processes = [*self.jetstream.servers, self.s3]

    def start(self):
        """Starts or resumes whatever is not running, and waits until all is ready."""
        for process in self.processes:
            if process.is_started():
                process.signal(signal.SIGCONT)
            else:
                process.start()
        self.jetstream.wait_ready()
        self.s3.wait_ready()

    def reset(self, cluster_name):
        """Undoes any fault, and deletes what that cluster has stored."""
        self.start()
        self.jetstream.delete_streams(f"{cluster_name}-")
        self.s3.delete_bucket()
        self.s3.wait_ready()

    def close(self):
        """Leaves only the logs."""
        kill_all(self.processes)
        self.s3.remove_sockets()
        for process in self.processes:
            shutil.rmtree(self.work / process.name, ignore_errors=True)

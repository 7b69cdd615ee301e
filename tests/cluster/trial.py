"""Load on every logical shard of a cluster, from the warm-up to the checked history."""

import itertools
import signal
import sys
import time
from pathlib import Path

from checker import check, summary
from cluster import service_url
from history import History
from load import AUDIT, LIVE
from node import topic_path
from processes import Process, kill_all
from waiting import PATIENCE_S, until

FIRST = "first"
# Five times the longest that an ack waits for its commit.
ACK_MARGIN_S = 0.5


class Trial:
    # Roles of load.py that every load of this trial has, in addition to its own.
    extra_roles: tuple[str, ...] = ()

    def __init__(self, cluster, **options):
        """Starts the cluster and the load. Returns once a backlog is in object storage and some acks are durable."""
        self.cluster = cluster
        self.history = History(cluster.work / "history.jsonl")
        self._loads = []
        self._producers: set[tuple[str, str]] = set()
        cluster.start(**options)
        self.topics = self.create_topics()
        self.start_load(FIRST, "fill,produce,consume", cluster.nodes, self.topics)
        self.wait_receipts(time.monotonic())
        shards = {f"shard-{cluster.shard_of(topic)['shard']}" for topic in self.topics}
        self._until("each backlog reaches object storage", lambda: shards <= {it.split("/")[-2] for it in self.objects()})
        self.confirm_acks()

    def create_topics(self):
        topics = [self.cluster.topic_on(shard, "load") for shard in range(self.cluster.shard_count)]
        for topic in topics:
            self.cluster.nodes[0].call("PUT", topic_path(topic))
            self.prepare(topic)
        return topics

    def prepare(self, topic):
        path, node = topic_path(topic), self.cluster.nodes[0]
        node.call("POST", f"{path}/deduplicationEnabled", True)
        for subscription in (LIVE, AUDIT):
            node.call("PUT", f"{path}/subscription/{subscription}")

    def objects(self):
        """Those of logical shards. The cluster's marker is there from the start."""
        return {name for name in self.cluster.infra.s3.objects(self.cluster.name) if "/shard-" in name}

    def start_load(self, name, roles, nodes, topics):
        command = [
            sys.executable,
            Path(__file__).with_name("load.py"),
            self.history.path,
            service_url(nodes),
            name,
            ",".join((roles, *self.extra_roles)),
        ]
        load = self.cluster.adopt(Process(self.cluster.work / f"{name}.log", [*command, *topics]))
        load.start()
        self._loads.append(load)
        if "produce" in roles.split(","):
            self._producers |= {(topic, name) for topic in topics}

    def confirm_acks(self):
        """Records acks that may never be lost: the owner has shown them, and has since receipted a later message."""
        positions = {
            topic: self._until(f"acks in {topic}", lambda topic=topic: self._acked(topic)) for topic in self.topics
        }
        self.wait_receipts(time.monotonic() + ACK_MARGIN_S)
        for topic, position in positions.items():
            self.history.record("confirmed", topic, id=position)

    def _acked(self, topic):
        cursor = self.cluster.running()[0].get(f"{topic_path(topic)}/internalStats")["cursors"][LIVE]
        position = cursor["markDeletePosition"]
        return tuple(map(int, position.split(":"))) if position not in (None, "-1:-1") else None

    def wait_receipts(self, since, topics=None, producer=FIRST, patience_s=PATIENCE_S):
        """Until each topic has receipted a message that was sent after `since`. Returns how long the last one took."""
        topics = set(topics or self.topics)

        def first_receipts():
            sent = {
                (e.topic, e.number) for e in self.history.events("sent") if e.producer == producer and e.time > since
            }
            first = {}
            for event in self.history.events("receipted"):
                if event.producer == producer and (event.topic, event.number) in sent and event.topic in topics:
                    first.setdefault(event.topic, event.time)
            return len(first) == len(topics) and first

        return (
            max(self._until(f"new receipts for {producer} in {sorted(topics)}", first_receipts, patience_s).values())
            - since
        )

    def longest_pause_s(self, since):
        """The longest that a topic has gone without a receipt."""
        times = {topic: [since] for topic in self.topics}
        for event in self.history.events("receipted"):
            if event.time > since:
                times[event.topic].append(event.time)
        return max(b - a for own in times.values() for a, b in itertools.pairwise(own))

    def finish(self):
        """Checks the history against what a cluster without its disks has."""
        self.wait_receipts(time.monotonic())
        try:
            self.stop_load()
        finally:
            # Also if the load is stuck, since the checker may know why.
            self.cluster.restart_wiped()
            self.check()

    def check(self, select=list):
        """Reads all topics, and checks the history or what `select` returns of it."""
        self.read(self.cluster.nodes)
        events = select(self.history.events())
        violations = check(events)
        assert not violations, f"the history breaks these rules:\n{summary(violations)}"
        print(f"     {sum(event.kind == 'receipted' for event in events)} receipts checked")

    def stop_load(self, patience_s=PATIENCE_S):
        def have_all_sent() -> bool:
            return self._producers <= {(e.topic, e.producer) for e in self.history.events("sent")}

        def is_drained():
            sent, stopped, receipted, refused, delivered = (
                {(e.topic, e.producer, e.number) for e in self.history.events(kind)}
                for kind in ("sent", "stopped", "receipted", "refused", "delivered")
            )
            has_stopped = {key[:2] for key in stopped} == {key[:2] for key in sent}
            return has_stopped and sent <= receipted | refused and receipted <= delivered

        try:
            # A load that was started just now may still be connecting. If it got the signal first, some of its
            # producers would stop without a message, which `is_drained` never accepts.
            self._until("every producer has sent a message", have_all_sent, patience_s)
            for load in self._loads:
                load.signal(signal.SIGTERM)
            self._until("every message is receipted and delivered", is_drained, patience_s)
        finally:
            kill_all(self._loads)
            self._loads.clear()

    def read(self, nodes, patience_s=PATIENCE_S):
        self.start_load("reader", "read", nodes, self.topics)
        self._until("the final read ends", lambda: len(self.history.events("ended")) == len(self.topics), patience_s)

    def violations(self):
        return check(self.history.events())

    def _until(self, what, probe, patience_s=PATIENCE_S):
        def guarded():
            for process in [*self._loads, *self.cluster.running()]:
                process.assert_running()
            return probe()

        return until(what, guarded, patience_s)

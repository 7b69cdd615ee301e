"""A backlog is stored once, although its owners die between storing it and sending the receipts.

Each producer reaches the cluster through a proxy of its own, which decides how much of the backlog
an owner gets and drops the receipts. So the client resends the whole backlog to every new owner.
"""

import contextlib
import functools
import itertools
import threading
import time
from typing import NamedTuple

import pulsar
from checker import check, summary
from clients import connect, receive, same
from faults import report
from history import History
from load import id_of, payload
from node import TINY_SIZES, Node, topic_path
from one_port import LoadBalancer, port_of
from waiting import until

SHARD, PRODUCER, SUBSCRIPTION = 0, "p", "s"
# The messages before RECEIPTED get their receipts from the first owner. The rest is the backlog.
RECEIPTED, TOTAL = 20, 100
# Every limit in this file is a multiple of BATCH, so no batch is left incomplete.
BATCH = 4
# With TINY_SIZES, a backlog then spans several segments and checkpoints.
PAYLOAD_BYTES = 1024
# Types of commands in the Pulsar protocol.
SEND, SEND_RECEIPT = 6, 7
# The namespace for each place where deduplication is turned on.
NAMESPACES = {"topic": "public/default", "namespace": "public/deduplicated", None: "public/default"}


class Case(NamedTuple):
    # The old and the new owner get the messages with lower numbers than these.
    old_limit: int
    new_limit: int
    is_batched: bool
    # A key of NAMESPACES. Without deduplication, the checker must find the repeats.
    policy: str | None


CASES = [
    # Only the new owner stores the backlog.
    Case(RECEIPTED, TOTAL, False, "topic"),
    Case(RECEIPTED, TOTAL, True, "namespace"),
    # The old owner has stored a part.
    Case(48, TOTAL, False, "namespace"),
    Case(48, TOTAL, True, "topic"),
    # The new owner dies in the middle of the resend.
    Case(48, 72, False, "topic"),
    Case(48, 72, True, "namespace"),
    # The new owner stores nothing, and must still pass the sequence id on.
    Case(TOTAL, TOTAL, False, "namespace"),
    Case(TOTAL, TOTAL, True, "topic"),
    # No deduplication.
    Case(RECEIPTED, TOTAL, False, None),
    Case(48, 72, True, None),
]


class Gate(LoadBalancer):
    """A proxy to one node at a time, which can drop a producer's messages and receipts."""

    def __init__(self):
        # The sequence ids of the receipts that were dropped since the last `open`.
        self.withheld = set()
        self._limit, self._withholds = TOTAL, False
        self._is_open = threading.Event()
        super().__init__([])

    def open(self, node, limit=TOTAL, withholds=False):
        """Connects clients to `node`, and passes on the messages below `limit`."""
        self.withheld, self._limit, self._withholds = set(), limit, withholds
        self.use([port_of(node.address)])
        self._is_open.set()

    def shut(self):
        """New connections wait for the next `open`."""
        self._is_open.clear()

    def close(self):
        self._is_open.set()
        super().close()

    def _connect(self, port):
        self._is_open.wait()
        return super()._connect(port)

    def _requests(self, source):
        for kind, frame in _frames(source):
            if kind != SEND or _sequence_id(frame) < self._limit:
                yield frame

    def _responses(self, source):
        for kind, frame in _frames(source):
            if kind == SEND_RECEIPT and self._withholds:
                self.withheld.add(_sequence_id(frame))
            else:
                yield frame


def _frames(source):
    """Yields the command type and the bytes of each whole frame."""
    with contextlib.suppress(OSError), source.makefile("rb") as stream:
        while len(head := stream.read(4)) == 4:
            size = int.from_bytes(head, "big")
            if len(body := stream.read(size)) == size:
                yield body[5], head + body


def _sequence_id(frame):
    """Of a SEND or its receipt. It follows the producer's id, and both fit into one byte here."""
    tag, value = frame[14:16]
    assert tag == 0x10 and value < 0x80, frame[:16]
    return value


class Backlog:
    """The topic of one case, with its producer and that producer's gate."""

    def __init__(self, cluster, history, stem, case):
        self.case, self._history = case, history
        self._entry_messages = BATCH if case.is_batched else 1
        self.topic = cluster.topic_on(SHARD, stem, NAMESPACES[case.policy])
        self.gate = cluster.links[stem] = Gate()
        self._producer = None

    def start(self, owner, clients):
        """Creates the topic, and sends what precedes the backlog. `clients` is an ExitStack."""
        path = topic_path(self.topic)
        owner.call("PUT", path)
        owner.call("PUT", f"{path}/subscription/{SUBSCRIPTION}")
        if self.case.policy == "topic":
            owner.call("POST", f"{path}/deduplicationEnabled", True)
        if self.case.policy:
            applied = f"{path}/deduplicationEnabled?applied=true"
            until(f"{self.topic} deduplicates", lambda: owner.get(applied))
        self.gate.open(owner)
        self._producer = clients.enter_context(connect([self.gate])).create_producer(
            self.topic,
            producer_name=PRODUCER,
            send_timeout_millis=0,
            batching_enabled=self.case.is_batched,
            # A batch is sent only when it is full.
            batching_max_messages=BATCH,
            batching_max_publish_delay_ms=3_600_000,
        )
        self.send(range(RECEIPTED))

    def send(self, numbers):
        for number in numbers:
            self._history.record("sent", self.topic, PRODUCER, number)
            data = payload(self.topic, PRODUCER, number, PAYLOAD_BYTES)
            answered = functools.partial(self._record_answer, number)
            self._producer.send_async(data, answered, sequence_id=number)

    def _record_answer(self, number, result, message_id):
        if result == pulsar.Result.Ok:
            self._history.record("receipted", self.topic, PRODUCER, number, id_of(message_id))
        else:
            self._history.record("refused", self.topic, PRODUCER, number)

    def _answers(self):
        events = self._history.events("receipted") + self._history.events("refused")
        return sum(event.topic == self.topic for event in events)

    def wait_answers(self, count):
        until(f"{count} sends to {self.topic} are answered", lambda: self._answers() == count)

    def wait_unconfirmed(self, owner, client, limit):
        """Until `owner` has stored exactly the messages below `limit`, unknown to the producer."""
        entries = (limit - RECEIPTED) // self._entry_messages
        what = f"{owner.name} sends {entries} receipts for {self.topic}"
        until(what, lambda: len(self.gate.withheld) == entries)
        same(self.read(owner, client, "delivered"), set(range(limit)))
        same(self._answers(), RECEIPTED)

    def read(self, owner, client, *kinds):
        """Records every stored message with its id, and returns their numbers.

        It acks nothing, so each call causes redeliveries, which the checker must accept.
        """
        entries = owner.get(f"{topic_path(self.topic)}/internalStats")["numberOfEntries"]
        consumer, found = client.subscribe(self.topic, SUBSCRIPTION), {}
        while len(found) < entries * self._entry_messages:
            message = receive(consumer)
            number, place = int(message.data().split(b" ")[1]), id_of(message.message_id())
            same(message.data(), payload(self.topic, PRODUCER, number, PAYLOAD_BYTES))
            found[place] = number
            for kind in kinds:
                self._history.record(kind, self.topic, PRODUCER, number, place)
        consumer.close()
        return set(found.values())

    def check(self):
        events = [event for event in self._history.events() if event.topic == self.topic]
        violations = check(events)
        if not self.case.policy:
            repeats = sum(violation.rule == "stored twice" for violation in violations)
            same(repeats, self.case.new_limit - RECEIPTED)
            violations = [it for it in violations if it.rule not in ("stored twice", "reordered")]
        assert not violations, f"{self.case} breaks these rules:\n{summary(violations)}"


def shard_state(cluster):
    return cluster.shards()[SHARD]


def next_owner(cluster, epoch):
    """The node that has taken the shard after `epoch`. It may still be replaying the log."""

    def taken():
        shard = shard_state(cluster)
        owners = (node for node in cluster.running() if node.name == shard["owner"])
        return shard["epoch"] > epoch and next(owners, None)

    return until(f"shard {SHARD} has a new owner", taken)


def settle(cluster, owner):
    """Pins the shard, so that only the scenario moves it, and restarts the other nodes.

    Returns the shard's epoch.
    """
    owner.call("PUT", f"/pelton/cluster/shards/{SHARD}/pin?node={owner.name}")
    cluster.start_nodes()
    what = f"{owner.name} serves shard {SHARD}"
    for node in cluster.nodes:
        shards = cluster.wait_shards(what, lambda now: now[SHARD]["owner"] == owner.name, node)
    return shards[SHARD]["epoch"]


def end_owner(cluster, backlogs, end, owner, epoch):
    """Ends `owner`, which must have had the shard since `epoch`. Returns its successor."""
    shard = shard_state(cluster)
    same((shard["owner"], shard["epoch"]), (owner.name, epoch))
    for backlog in backlogs:
        backlog.gate.shut()
    end(owner)
    return next_owner(cluster, epoch)


def resend(cluster, name, end_old, kills_third):
    """Takes the backlog of every case through an old owner, a new owner and a last one."""
    history = History(cluster.work / f"{name}.jsonl")
    backlogs = [Backlog(cluster, history, f"{name}-{i}", case) for i, case in enumerate(CASES)]
    with contextlib.ExitStack() as clients:
        owner = next_owner(cluster, 0)
        epoch = settle(cluster, owner)
        for backlog in backlogs:
            backlog.start(owner, clients)
        for backlog in backlogs:
            backlog.wait_answers(RECEIPTED)
            backlog.gate.open(owner, backlog.case.old_limit, withholds=True)
            backlog.send(range(RECEIPTED, TOTAL))
        with connect([owner]) as client:
            for backlog in backlogs:
                backlog.wait_unconfirmed(owner, client, backlog.case.old_limit)

        owner = end_owner(cluster, backlogs, end_old, owner, epoch)
        epoch = settle(cluster, owner)
        for backlog in backlogs:
            backlog.gate.open(owner, backlog.case.new_limit, withholds=True)
        with connect([owner]) as client:
            for backlog in backlogs:
                backlog.wait_unconfirmed(owner, client, backlog.case.new_limit)

        owner = end_owner(cluster, backlogs, Node.kill, owner, epoch)
        if kills_third:
            owner.kill()
            owner = next_owner(cluster, epoch + 1)
        settle(cluster, owner)
        for backlog in backlogs:
            backlog.gate.open(owner)
        with connect([owner]) as client:
            for backlog in backlogs:
                backlog.wait_answers(TOTAL)
                backlog.read(owner, client, "delivered", "read")
                history.record("ended", backlog.topic)
                backlog.check()


def resent_backlog(cluster):
    """The old owner gets SIGTERM or is killed, and the new one is killed before its receipts.

    In half of the rounds, the third owner is killed as soon as it has taken the shard.
    """
    cluster.start(sizes=[*TINY_SIZES, "--one-port"])
    path = f"/admin/v2/namespaces/{NAMESPACES['namespace']}"
    cluster.nodes[0].call("PUT", path)
    cluster.nodes[0].call("POST", f"{path}/deduplication", True)
    for end_old, kills_third in itertools.product((Node.drain, Node.kill), (False, True)):
        name, since = f"{end_old.__name__}-kill" + "-kill" * kills_third, time.monotonic()
        resend(cluster, name, end_old, kills_third)
        report(f"{name}: only the topics without deduplication repeat", time.monotonic() - since)

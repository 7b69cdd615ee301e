"""Partitions in several logical shards: their balance, and faults during their operations."""

import contextlib
import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from clients import backlog, connect, read, same, send
from cluster import SHARDS
from node import SMALL_SIZES, topic_path
from trial import Trial
from waiting import NotYet, until
from web import request

DEFAULT = "persistent://public/default"


def partitions_of(topic, count):
    return [f"{topic}-partition-{index}" for index in range(count)]


def shards_of(cluster, topics):
    return [cluster.shard_of(topic)["shard"] for topic in topics]


def listed(node, topic):
    return sorted(it for it in node.get(topic_path(topic).rsplit("/", 1)[0]) if it.startswith(f"{topic}-partition-"))


def change(node, method, path, body=None):
    """A request that got 503 can be committed, so its repetition may find its work done."""
    answer = until(f"an answer to {method} {path}", lambda: node.ask(method, path, body))
    assert answer.status in (204, {"PUT": 409, "DELETE": 404}.get(method)), f"{method} {path}: {answer}"


class PartitionedTrial(Trial):
    """The load goes to one topic, which by default has as many partitions as there are logical shards."""

    parent, partitions = f"{DEFAULT}/load", None

    def create_topics(self, parent=parent):
        count = self.partitions or self.cluster.shard_count
        change(self.cluster.nodes[0], "PUT", f"{topic_path(parent)}/partitions", count)
        self.prepare(parent)
        return partitions_of(parent, count)


class SlowTrial(PartitionedTrial):
    """Its backlog stays small enough to be read back after many faults."""

    partitions = SHARDS
    extra_roles = ("slow",)


class EvenTrial(PartitionedTrial):
    """Every partition gets the same load.

    On a busy host, the client's I/O thread makes only a few writes a second for each producer. One that batches then
    sends larger batches, but one that does not falls behind. So here they all batch.
    """

    extra_roles = ("batched",)


def spread_balance(cluster):
    cluster.shard_count = 12
    trial = EvenTrial(cluster)
    same(sorted(shards_of(cluster, trial.topics)), list(range(12)))
    check_shares(trial)
    before = cluster.shards()
    cluster.add_node("n4")
    cluster.start_nodes()
    cluster.wait_even()
    # In one round no shard moves twice, or between the first three nodes.
    moves = [(now["owner"], now["epoch"] - old["epoch"]) for old, now in zip(before, cluster.shards())]
    same([it for it in moves if it[1]], [("n4", 1)] * 3)
    check_shares(trial)
    trial.finish()


def check_shares(trial):
    """Compares the bytes that each node itself counts, over 200 messages per partition."""
    nodes = trial.cluster.nodes

    def received(node):
        (bundle,) = node.get("/admin/v2/broker-stats/topics")["public/default"].values()
        return sum(it["bytesInCounter"] for it in bundle["persistent"].values())

    def are_even():
        before, receipts = [received(node) for node in nodes], len(trial.history.events("receipted"))
        until("more receipts", lambda: len(trial.history.events("receipted")) > receipts + 200 * len(trial.topics))
        carried = [received(node) - old for node, old in zip(nodes, before)]
        shares = [it / sum(carried) for it in carried]
        print("     shares of the bytes:", *(f"{it:.1%}" for it in shares))
        return all(abs(it * len(nodes) - 1) <= 0.1 for it in shares)

    trial.wait_receipts(time.monotonic())
    # A producer queues its messages while its partition moves. On a busy host it takes seconds to catch up, and its
    # node gets more than its share meanwhile.
    until("even shares of the bytes", are_even)


class Trap:
    """Cuts a link at the chunk with this number, counting from 0 those that contain a pattern."""

    def __init__(self, link, pattern, number):
        self.sprung, seen = threading.Event(), itertools.count()

        def on_sent(chunk):
            if pattern in chunk and next(seen) == number:
                link.cut()
                self.sprung.set()

        link.on_sent = on_sent


def create(node, topic, count):
    change(node, "PUT", f"{topic_path(topic)}/partitions", count)
    change(node, "PUT", f"{topic_path(topic)}/subscription/s")


def fill(cluster, names):
    with connect(cluster.nodes) as client:
        for name in names:
            send(client, name, [name.encode()])


def check_filled(cluster, names):
    with connect(cluster.nodes) as client:
        for name in names:
            same(set(read(client, name)), {name.encode()})


def across_nodes(cluster, stem):
    """Returns a name whose first two partitions get different nodes, and those."""
    owners = [it["owner"] for it in cluster.wait_shards("two nodes serve", lambda now: len({s["owner"] for s in now}) > 1)]
    home = next(index for index, (a, b) in enumerate(itertools.pairwise(owners)) if a != b)
    nodes = {node.name: node for node in cluster.nodes}
    return cluster.topic_on(home, stem), nodes[owners[home]], nodes[owners[home + 1]]


def begin(node, method, topic, count, route="partitions"):
    """Returns a future of the status, which is None without an answer."""

    def ask():
        with contextlib.suppress(NotYet):
            return node.ask(method, f"{topic_path(topic)}/{route}", count or None).status

    return ThreadPoolExecutor(1).submit(ask)


def late_step(cluster):
    """A deposed home's deletion arrives after its successor has finished it, and the topic was created again."""
    trial = SlowTrial(cluster, has_proxies=True)
    for number in range(int(os.environ.get("TIMES", "1"))):
        topic, home, peer = across_nodes(cluster, f"late-{number}")
        names, link = partitions_of(topic, 2), cluster.links[home.name]
        create(home, topic, 2)
        trap, shards = Trap(link, b'"intent":{"delete"', 0), cluster.shards()
        begin(home, "DELETE", topic, 0)
        until("the home sends the step", trap.sprung.is_set)
        cluster.wait_taken_from(home, shards)
        until("the successor deletes the topic", lambda peer=peer, topic=topic: not listed(peer, topic))
        create(peer, topic, 2)
        with connect([peer]) as client:
            for name in names:
                send(client, name, [name.encode()])
        link.heal()
        line = f'of "{topic}", which is at step'
        until("the late step is refused", lambda peer=peer, line=line: line in peer.output())
        cluster.wait_even()
        check_filled(cluster, names)
    trial.finish()


def late_seek(cluster):
    """A deposed home's seek to the end would drop the messages that were sent since."""
    cluster.start(has_proxies=True)
    topic, home, peer = across_nodes(cluster, "seek")
    name, link = partitions_of(topic, 2)[1], cluster.links[home.name]
    create(home, topic, 2)
    trap, shards = Trap(link, b"ChangeSubscription", 0), cluster.shards()
    ThreadPoolExecutor(1).submit(home.ask, "POST", f"{topic_path(topic)}/subscription/s/resetcursor/{1 << 50}")
    until("the home sends the seek", trap.sprung.is_set)
    cluster.wait_taken_from(home, shards)
    with connect([peer]) as client:
        send(client, name, [name.encode()])
    link.heal()
    until("the seek is refused", lambda: "whose home has changed its owner" in peer.output())
    cluster.wait_even()
    check_filled(cluster, [name])


def shard_down(cluster):
    """No node has room for the shards of another, so they stay down."""
    cluster.start(sizes=[*SMALL_SIZES, "--max-owned-shards", "2"], has_proxies=True)
    topic, home, peer = across_nodes(cluster, "down")
    path, names = topic_path(topic), partitions_of(topic, 2)
    create(home, topic, 2)
    fill(cluster, names)

    def kill(node, other):
        node.kill()
        until("its shards are down", lambda: sum(it["is_serving"] for it in cluster.shards(other)) == 4)

    def revive():
        cluster.start_nodes()
        cluster.wait_even()

    def is_refused(method, route, body=None):
        answer = request(method, home.admin_url + path + route, body, timeout_s=30)
        assert answer.status == 503 and "committed" not in answer.text, (method, route, answer)

    kill(home, peer)
    with connect([peer]) as client:
        send(client, names[1], [names[1].encode()])
    revive()
    # The persistent topic of this name belongs to `home`, and the non-persistent one to `peer`.
    new = next(
        f"public/default/new-{n}"
        for n in itertools.count()
        if [cluster.owner(f"{it}://public/default/new-{n}") for it in ("persistent", "non-persistent")] == [home, peer]
    )
    kill(peer, home)
    schema = f"{home.admin_url}/admin/v2/schemas/{new}/schema"
    statuses = [
        request(method, schema, body, timeout_s=30).status
        for method, body in [("DELETE", None), ("POST", {"type": "STRING"}), ("GET", None)]
    ]
    same(statuses, [503, 200, 200])
    is_refused("POST", "/partitions", 4)
    is_refused("POST", "/messageTTL", 1)
    is_refused("POST", "/subscription/s/skip_all")
    is_refused("DELETE", "/partitions?force=true")
    is_refused("DELETE", "-partition-0")
    revive()
    same((listed(home, topic), home.get(f"{path}/policies")), (names, {}))
    check_filled(cluster, names)

    # The other shard dies at its first write for each of these, which is then committed.
    link, far = cluster.links[peer.name], topic_path(names[1])
    for method, route, body, is_done in [
        ("POST", "/messageTTL", 600, lambda: home.get(f"{far}/messageTTL?applied=true") == 600),
        ("PUT", "/subscription/t", None, lambda: home.get(f"{far}/subscriptions") == ["s", "t"]),
        ("POST", "/subscription/s/skip_all", None, lambda: backlog(home, names[1]) == 0),
    ]:
        trap = Trap(link, b"partitions/spread/", 0)
        answer = ThreadPoolExecutor(1).submit(request, method, home.admin_url + path + route, body, 30)
        until("the other shard writes", trap.sprung.is_set)
        kill(peer, home)
        link.heal()
        revive()
        assert answer.result().status == 503 and "committed" in answer.result().text, answer.result()
        until(f"{route} is completed", is_done)

    # A deleted partition comes back although the other shard dies at the commit.
    change(home, "PUT", f"{far}/subscription/far")
    link = cluster.links[home.name]
    trap = Trap(link, f"intent/{names[0]}".encode(), 0)
    answer = ThreadPoolExecutor(1).submit(request, "DELETE", home.admin_url + topic_path(names[0]), None, 30)
    until("the home commits", trap.sprung.is_set)
    peer.kill()
    link.heal()
    same(answer.result().status, 204)
    same(home.get(f"{topic_path(names[0])}/subscriptions"), ["far", "s", "t"])
    with connect([home]) as client:
        same(read(client, names[0]), [])


SCENARIOS = [spread_balance, late_step, late_seek, shard_down]

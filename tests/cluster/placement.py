"""Which node owns what: moves, drains and the capacity of nodes."""

import collections
import time

from clients import connect, numbers, read, same, send, subscribe
from cluster import Cluster
from features import series
from node import pelton, topic_path
from processes import kill_all
from recovery import check_ready, health
from refusals import refused
from trial import Trial
from waiting import until
from web import request

# Longer than the eight rounds after which the balancer acts on a small gap.
BALANCER_S = 20


def owners(cluster):
    return [shard["owner"] for shard in cluster.shards()]


def command(node, *words, status=0):
    done = pelton(*words, "--url", node.admin_url)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def move_and_drain(cluster):
    """Under load. The balancer, a restart and a new coordinator undo neither."""
    trial = Trial(cluster)
    n1, n2, n3 = cluster.nodes
    for shard in "01234":
        command(n1, "cluster", "move", shard, "n2")
        same(owners(cluster)[int(shard)], "n2")
    command(n1, "cluster", "drain", "n3")
    assert "n3" not in owners(cluster)
    for words, expected in [
        (["move", "6", "n1"], "the last is 5"),
        (["move", "0", "n3"], "is drained"),
        (["drain", "n 4"], 'there is no node "n 4"'),
    ]:
        assert expected in command(n2, "cluster", *words, status=1), words
    status = command(n1, "cluster", "status")
    assert "drained" in status and status.count("pinned to n2") == 5, status
    assert "reported by node n2" in command(n1, "explain", trial.topics[0])
    assert "node n3" in command(n3, "top")

    for node in cluster.nodes:
        node.drain()
        node.start()
        node.wait_ready()
    placed = ["n2"] * 5 + ["n1"]
    before = cluster.wait_shards("the shards are back", lambda now: [it["owner"] for it in now] == placed)
    trial.wait_receipts(time.monotonic() + BALANCER_S)
    same([it["epoch"] for it in cluster.shards()], [it["epoch"] for it in before])

    command(n1, "cluster", "drain", "n2")
    command(n1, "cluster", "resume", "n2")
    same([(it["owner"], it["is_serving"]) for it in cluster.shards(n1)], [(it, True) for it in placed])
    command(n1, "cluster", "drain", "n2")
    same(set(owners(cluster)), {"n1"})
    assert "room for 0 of the 6" in command(n1, "cluster", "drain", "n1", status=1)
    # A drained node is better than none.
    before = cluster.shards()
    n1.kill()
    cluster.wait_taken_from(n1, before)
    for shard in "01234":
        command(n2, "cluster", "unpin", shard)
    for name in ("n2", "n3"):
        command(n2, "cluster", "resume", name)
    cluster.start_nodes()
    cluster.wait_even()
    trial.finish()


def capacity(cluster):
    """No node has the memory for all shards."""
    refused(cluster, "lower --max-owned-shards", "--memory-limit", "130MiB", "--max-owned-shards", "3")

    def add(name, *flags):
        node = cluster.add_node(name, flags)
        cluster.start_nodes()
        return node

    def wait_counts(**expected):
        def counts():
            return collections.Counter(it["owner"] for it in cluster.shards() if it["is_serving"])

        until(f"the nodes serve {expected}", lambda: counts() == expected)

    def check_shortage(count):
        left = [str(it["shard"]) for it in cluster.shards() if it["lacks_room"]]
        same(len(left), count)
        answer = health(n1)
        assert answer.status == 503 and f"room for logical shard {', '.join(left)};" in answer.text, answer
        check_ready(n1)
        same(command(n1, "cluster", "status", status=1).count("no node has room"), count)
        assert "no node has room" in request("PUT", n1.admin_url + topic_path(topics[int(left[0])])).text

    n1 = add("n1", "--memory-limit", "130MiB")
    wait_counts(n1=2)
    topics = [cluster.topic_on(shard, "kept") for shard in range(6)]
    check_shortage(4)
    n2 = add("n2", "--memory-limit", "400MiB", "--max-owned-shards", "4")
    wait_counts(n1=2, n2=4)
    n1.call("GET", "/admin/v2/brokers/health")
    for node, mib in [(n1, 65), (n2, 100)]:
        limits = series(node.call("GET", "/metrics").text, "pelton_memory_limit_bytes")
        same(set(limits.values()), {mib << 20})
    with connect([n1]) as client:
        for topic in topics:
            subscribe(client, topic).close()
            send(client, topic, numbers(1, 2))

    add("n3", "--max-owned-shards", "3")
    wait_counts(n1=2, n2=2, n3=2)
    assert "has no room" in command(n1, "cluster", "move", str(owners(cluster).index("n2")), "n1", status=1)
    n2.kill()
    wait_counts(n1=2, n3=3)
    check_shortage(1)
    cluster.start_nodes()
    with connect([n1]) as client:
        for topic in topics:
            same(read(client, topic), numbers(1, 2))


def full_nodes(cluster):
    """Without room to spare, a restart disturbs no other node, and a pinned shard returns to its own."""
    cluster.start(sizes=["--max-owned-shards", "2"])
    n1, n2, n3 = cluster.nodes
    before = cluster.shards()
    n2.kill()
    cluster.start_nodes()
    expected = [(it["owner"], it["epoch"] + (it["owner"] == "n2")) for it in before]
    cluster.wait_shards("only those of n2 are taken anew", lambda now: [(it["owner"], it["epoch"]) for it in now] == expected)

    pinned = owners(cluster).index("n2")
    command(n1, "cluster", "move", str(pinned), "n2")
    kill_all([n2, n3])
    until("their shards are down", lambda: sum(it["lacks_room"] for it in cluster.shards()) == 4)
    n3.start()
    until("n3 takes the pinned shard", lambda: owners(cluster)[pinned] == "n3")
    cluster.start_nodes()
    cluster.wait_shards("it is back", lambda now: now[pinned]["owner"] == "n2")
    cluster.wait_even()


def interleaved(cluster):
    """Any 12 of 24 shards in a row are spread evenly, also after a node has joined or left."""

    def is_even(shards):
        ring = [shard["owner"] for shard in shards] * 2
        even = {node.name: 12 // len(cluster.running()) for node in cluster.running()}
        return all(collections.Counter(ring[first : first + 12]) == even for first in range(24))

    cluster.shard_count = 24
    cluster.start()
    before = cluster.wait_shards("three nodes are even", is_even)
    cluster.add_node("n4")
    cluster.start_nodes()
    after = cluster.wait_shards("four nodes are even", is_even)
    same(sum(new["epoch"] - old["epoch"] for old, new in zip(before, after)), 6)
    cluster.nodes[1].drain()
    cluster.wait_shards("the other three are even", is_even)


def memory_backlog(cluster: Cluster) -> None:
    """A node that joins gets no shard with messages in memory, even if they are newer than the last load sample."""
    flags = ["--durability", "memory"]
    n1 = cluster.add_node("n1", flags)
    cluster.start_nodes()
    before = cluster.wait_shards("all shards are served", bool)
    topics = [cluster.topic_on(shard, "volatile") for shard in range(6)]
    with connect([n1]) as client:
        for topic in topics:
            subscribe(client, topic).close()
            send(client, topic, numbers(1, 2))
        n2 = cluster.add_node("n2", flags)
        cluster.start_nodes()
        time.sleep(BALANCER_S)
        same([it["epoch"] for it in cluster.shards()], [it["epoch"] for it in before])
        for topic in topics:
            same(read(client, topic), numbers(1, 2))
    command(n1, "cluster", "move", "0", "n2")
    same(owners(cluster)[0], "n2")
    for topic in topics[1:]:
        n1.call("POST", f"{topic_path(topic)}/subscription/s/skip_all")
    cluster.wait_shards("the empty shards move", lambda now: sum(it["owner"] == n2.name for it in now) > 1)


SCENARIOS = (move_and_drain, capacity, full_nodes, interleaved, memory_backlog)

"""A single node's directory becomes a cluster."""

import random
import shutil

import pulsar
from clients import ack_only, connect, numbers, read, same, send, subscribe
from cluster import SHARDS
from node import SMALL_SIZES, Node, pelton, topic_path

DEFAULT = "persistent://public/default"
NAMESPACE = "/admin/v2/namespaces/public/default"
PLAIN = [f"{DEFAULT}/plain-{index}" for index in range(2 * SHARDS)]
DEEP, PARTED, TYPED = (f"{DEFAULT}/{name}" for name in ("deep", "parted", "typed"))
# More than the single node's log holds, so that some of it is in packs.
BACKLOG = [random.Random(index).randbytes(64 << 10) for index in range(96)]
# The messages of frozen backups must not expire.
TTL_S = 2_000_000_000


def import_directory(cluster):
    single = cluster.adopt(Node(cluster.work, "single", ["--shards", "2", *SMALL_SIZES]))
    single.start()
    single.wait_ready()
    fill(single)
    single.drain()

    def run_import():
        return pelton("cluster", "import", single.data, *cluster.flags(), env=cluster.infra.s3.client_env)

    imported = run_import()
    assert imported.returncode == 0, imported
    again = run_import()
    assert again.returncode != 0 and again.stderr, f"a cluster that is not empty took an import: {again}"
    shutil.rmtree(single.data)

    cluster.start(sizes=[])
    assert len({cluster.owner(topic) for topic in PLAIN}) > 1, "all topics are on one node"
    verify(cluster.nodes)


def fill(node, backlog=BACKLOG):
    node.call("POST", f"{NAMESPACE}/messageTTL", TTL_S)
    node.call("PUT", f"{topic_path(PARTED)}/partitions", 3)
    with connect([node]) as client:
        for topic in [*PLAIN, DEEP, PARTED]:
            for subscription in ("s", "untouched"):
                subscribe(client, topic, subscription).close()
        node.call("POST", f"{topic_path(DEEP)}/maxUnackedMessagesOnConsumer", 500)
        send(client, DEEP, backlog)
        send(client, PARTED, numbers(*range(30)))
        for topic in PLAIN:
            send(client, topic, numbers(*range(10)))
            ack_only(client, node, topic, 10, numbers(0, 1, 2, 5, 8))
        client.create_producer(TYPED, schema=pulsar.schema.StringSchema()).close()


def verify(nodes, backlog=BACKLOG):
    for node in nodes:
        same(node.get(f"{NAMESPACE}/messageTTL"), TTL_S)
        same(node.get(f"{topic_path(DEEP)}/maxUnackedMessagesOnConsumer"), 500)
        same(node.get(f"{topic_path(PARTED)}/partitions")["partitions"], 3)
        same(node.get("/admin/v2/schemas/public/default/typed/schema")["type"], "STRING")
    with connect(nodes) as client:
        same(read(client, DEEP), backlog)
        parts = [[int(payload) for payload in read(client, f"{PARTED}-partition-{index}")] for index in range(3)]
        same(sorted(parts), [list(range(first, 30, 3)) for first in range(3)])
        for topic in PLAIN:
            same(read(client, topic), numbers(3, 4, 6, 7, 9))
            same(read(client, topic, "untouched"), numbers(*range(10)))

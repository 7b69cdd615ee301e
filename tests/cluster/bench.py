"""Prints a cluster's speed beside its targets. This needs a release build and an idle machine."""

import os
import signal
import subprocess
import time

from cluster import SHARDS
from node import binary, topic_path
from waiting import until

BACKLOG_MIB = int(os.environ.get("BACKLOG_MIB", "2048"))
REPEATS = 3


def bench(cluster):
    cluster.start(sizes=[])
    topics = [cluster.topic_on(shard, "bench") for shard in range(SHARDS)]
    for topic in topics:
        cluster.nodes[0].call("PUT", f"{topic_path(topic)}/subscription/backlog")
    measure_changes(cluster, "no backlog")
    rates(cluster, "compare", cluster.infra.jetstream.servers[0].url, topics)
    rates(cluster, "fill", str(BACKLOG_MIB // SHARDS), topics)
    measure_changes(cluster, f"a backlog of over {BACKLOG_MIB} MiB")


def rates(cluster, mode, argument, topics):
    command = [binary().parent / "examples/cluster_rates", mode, argument, cluster.nodes[0].url, *topics]
    subprocess.run(command, check=True)


def measure_changes(cluster, backlog):
    for name, stop, target_s in (("takeover", signal.SIGKILL, 5), ("handover", signal.SIGTERM, 1)):
        times = [replace(cluster, node, stop) for node in cluster.nodes[:REPEATS]]
        print(f"{name} with {backlog}:", *(f"{it:.2f}" for it in times), f"s (target: at most {target_s} s)")


def replace(cluster, node, stop):
    """Returns the time from the signal until another node sees all shards served by others."""
    witness = cluster.others(node)[0]

    def is_replaced():
        return all(shard["is_serving"] and shard["owner"] != node.name for shard in cluster.shards(witness))

    since = time.monotonic()
    node.signal(stop)
    until(f"{node.name} is replaced", is_replaced)
    seconds = time.monotonic() - since
    node.wait()
    cluster.start_nodes()
    cluster.wait_even()
    return seconds

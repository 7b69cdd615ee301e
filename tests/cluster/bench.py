"""Prints a cluster's speed beside its targets. This needs a release build and an idle machine."""

import math
import os
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import SHARDS
from node import TINY_SIZES, binary, topic_path
from waiting import until

BACKLOG_MIB = int(os.environ.get("BACKLOG_MIB", "2048"))
REPEATS = 3
SMALL_PACKS_MIB = int(os.environ.get("SMALL_PACKS_MIB", "360"))


def bench(cluster):
    topics = start(cluster, sizes=[])
    measure_changes(cluster, "no backlog")
    retention = {"retentionTimeInMinutes": -1, "retentionSizeInMB": 1}
    trimmed = topic_path("persistent://public/default/trimmed")
    cluster.nodes[0].call("PUT", trimmed)
    cluster.nodes[0].call("POST", f"{trimmed}/retention", retention)
    rates(cluster, "compare", cluster.infra.jetstream.urls, topics)
    assert cluster.nodes[0].get(f"{trimmed}/stats")["storageSize"] <= 2 << 20, "the run without a backlog had one"
    fill(cluster, BACKLOG_MIB, topics)
    measure_changes(cluster, f"a backlog of over {BACKLOG_MIB} MiB")


def bench_packs(cluster):
    """A takeover depends on the number of packs, and not on their size. Small ones stand in for a large backlog."""
    fill(cluster, SMALL_PACKS_MIB, start(cluster, TINY_SIZES))
    measure_changes(cluster, f"{sum(map(count_packs, cluster.nodes))} packs")


def start(cluster, sizes):
    """Returns a topic with a subscription on each logical shard."""
    cluster.start(sizes)
    topics = [cluster.topic_on(shard, "bench") for shard in range(SHARDS)]
    for topic in topics:
        cluster.nodes[0].call("PUT", f"{topic_path(topic)}/subscription/backlog")
    return topics


def count_packs(node):
    return sum(map(int, re.findall(r"^pelton_storage_packs\{.*\} (\d+)$", node.call("GET", "/metrics").text, re.MULTILINE)))


def fill(cluster, mib, topics):
    with ThreadPoolExecutor(len(topics)) as pool:
        list(pool.map(lambda topic: rates(cluster, "fill", str(math.ceil(mib / len(topics))), [topic]), topics))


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

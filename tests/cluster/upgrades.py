"""Today's binary takes over from the binary of the last release, which build_old.sh builds."""

import os
import time
from pathlib import Path

from clients import same
from cluster import Cluster
from faults import report
from node import binary, topic_path
from spread import DEFAULT, PartitionedTrial, create, partitions_of, shards_of


def released_binary() -> Path:
    path = Path(os.environ.get("PELTON_OLD", binary().with_name("pelton-old")))
    assert path.exists(), f"{path} is missing: run tests/cluster/build_old.sh"
    return path.resolve()


def rolling_upgrade(cluster: Cluster) -> None:
    """Replaces one node after the other under load."""
    trial = PartitionedTrial(cluster, program=released_binary())
    since, first = time.monotonic(), cluster.nodes[0]
    earlier_topics = [trial.parent]
    for node in cluster.nodes:
        node.drain()
        node.set_program(binary())
        cluster.start_nodes()
        cluster.wait_shards("the node serves again", lambda now: any(it["is_local"] for it in now), node)
        trial.confirm_acks()
        own = next(it["shard"] for it in cluster.shards(node) if it["is_local"])
        earlier_topics.append(cluster.topic_on(own, f"mixed-{node.name}"))
        create(node, earlier_topics[-1], 3)
    report("the longest pause of a partition", trial.longest_pause_s(since))
    all_shards = list(range(cluster.shard_count))
    for topic in earlier_topics:
        first.call("POST", f"{topic_path(topic)}/partitions", 8)
        same(set(shards_of(cluster, partitions_of(topic, 8))), set(all_shards))
    new = trial.create_topics(f"{DEFAULT}/new")
    same(sorted(shards_of(cluster, new)), all_shards)
    trial.topics += new
    trial.start_load("first", "produce,consume", cluster.nodes, new)
    trial.finish()

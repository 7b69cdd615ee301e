"""Today's binary takes over from the binaries of earlier releases, which build_old.sh builds."""

import os
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import importing
from clients import same
from cluster import Cluster
from faults import report
from node import SMALL_SIZES, Node, binary, pelton, topic_path
from processes import kill_all
from spread import DEFAULT, PartitionedTrial, create, partitions_of, shards_of

# The cluster format of today's binary, and the first in which a topic's partitions are in several logical shards.
FORMAT, SPREAD_FORMAT = 4, 3


@dataclass(frozen=True)
class Release:
    version: str
    commit: str
    cluster_format: int
    has_cluster_backup: bool = True

    def binary(self) -> Path:
        path = Path(os.environ.get(f"PELTON_{self.commit.upper()}", binary().with_name(f"pelton-{self.commit}")))
        assert path.exists(), f"{path} is missing: run tests/cluster/build_old.sh"
        return path.resolve()


RELEASES = [
    Release("0.2.0", "72dcd2d", cluster_format=2, has_cluster_backup=False),
    Release("0.3.0", "8cc0515f", cluster_format=3),
    Release("0.4.0", "61cbf71a", cluster_format=4),
    Release("0.5.0", "41099655", cluster_format=4),
    Release("0.6.0", "60ee7292", cluster_format=4),
]


def rolling_upgrade(old: Release, cluster: Cluster) -> None:
    """Replaces one node after the other under load, and then raises the format."""
    trial = PartitionedTrial(cluster, program=old.binary())
    since, first = time.monotonic(), cluster.nodes[0]
    earlier_topics = [trial.parent]
    for node in cluster.nodes:
        node.drain()
        node.set_program(binary())
        cluster.start_nodes()
        # A coordinator of 0.2.0 levels loads, not numbers of shards.
        cluster.wait_shards("the node serves again", lambda now: any(it["is_local"] for it in now), node)
        trial.confirm_acks()
        own = next(it["shard"] for it in cluster.shards(node) if it["is_local"])
        earlier_topics.append(cluster.topic_on(own, f"mixed-{node.name}"))
        create(node, earlier_topics[-1], 3)
        upgrade = pelton("cluster", "upgrade", "--url", node.admin_url)
        if node is cluster.nodes[-1] or old.cluster_format == FORMAT:
            same(upgrade.returncode, 0)
        else:
            assert upgrade.returncode == 1 and f"runs version {old.version}" in upgrade.stderr, upgrade
    report("the longest pause of a partition", trial.longest_pause_s(since))
    all_shards = list(range(cluster.shard_count))
    for topic in earlier_topics:
        first.call("POST", f"{topic_path(topic)}/partitions", 8)
        expected = all_shards if old.cluster_format >= SPREAD_FORMAT else shards_of(cluster, [topic])
        same(set(shards_of(cluster, partitions_of(topic, 8))), set(expected))
    new = trial.create_topics(f"{DEFAULT}/new")
    same(sorted(shards_of(cluster, new)), all_shards)
    trial.topics += new
    trial.start_load("first", "produce,consume", cluster.nodes, new)

    if old.cluster_format < FORMAT:
        late = cluster.add_node("old", program=old.binary())
        late.start()
        assert late.wait() != 0 and "upgrade this node" in late.output(), late.output()
        cluster.nodes.remove(late)
    trial.finish()


def old_directory(old: Release, cluster: Cluster) -> None:
    """Serves the backup that a single server has written, and the directory that it has left when it was killed."""
    flags = ["--shards", "2", *SMALL_SIZES]
    single = cluster.adopt(Node(cluster.work, "single", flags, program=old.binary()))
    restored = cluster.adopt(Node(cluster.work, "restored", flags))
    single.start()
    single.wait_ready()
    importing.fill(single)
    # A shutdown stores the last acks.
    single.drain()
    single.start()
    single.wait_ready()
    single.call("POST", "/pelton/backup", {"path": str(restored.data)})
    kill_all([single])

    single.set_program(binary())
    for node in (restored, single):
        verified = pelton("log", "verify", node.data)
        assert verified.returncode == 0, verified
        node.start()
        node.wait_ready()
        importing.verify([node])
        node.drain()


def old_cluster_backup(old: Release, cluster: Cluster) -> None:
    """Restores the backup that a release has made of its own cluster into empty stores."""

    def run(program: Path, command: str) -> None:
        arguments = ["cluster", command, cluster.work / "backup", *cluster.flags()]
        done = pelton(*arguments, env=cluster.infra.s3.client_env, program=program)
        assert done.returncode == 0, done

    cluster.start(program=old.binary())
    importing.fill(cluster.nodes[0])
    # A shutdown stores the last acks.
    for node in cluster.nodes:
        node.drain()
    run(old.binary(), "backup")
    assert any(cluster.work.glob("backup/pack-*")), "the backup has no pack"
    cluster.infra.reset(cluster.name)

    run(binary(), "restore")
    for node in cluster.nodes:
        node.wipe()
        node.set_program(binary())
    cluster.start_nodes()
    cluster.wait_even()
    importing.verify(cluster.nodes)


SCENARIOS = {
    f"{scenario.__name__}_{old.commit}": partial(scenario, old)
    for old in RELEASES
    for scenario in (rolling_upgrade, old_directory, old_cluster_backup)
    if old.has_cluster_backup or scenario is not old_cluster_backup
}

"""Today's binary restores the backups that each release has written. See crates/cluster/tests/README.md."""

import random
import tarfile
from functools import partial
from pathlib import Path

import importing
from cluster import Cluster
from compat import ROOT, renamed
from node import SMALL_SIZES, Node, pelton
from processes import kill_all

RELEASES = ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"]
SERVER_FLAGS = ["--shards", "2", *SMALL_SIZES]
# Each payload repeats itself, so that the archives are small.
BACKLOG = [random.Random(index).randbytes(64) * 1024 for index in range(96)]


def freeze_directory(cluster: Cluster) -> None:
    """Archives the backup of a single server, and the directory that it leaves when it is killed."""
    single = cluster.adopt(Node(cluster.work, "single", SERVER_FLAGS))
    single.start()
    single.wait_ready()
    importing.fill(single, BACKLOG)
    # A shutdown stores the last acks.
    single.drain()
    single.start()
    single.wait_ready()
    single.call("POST", "/pelton/backup", {"path": str(cluster.work / "backup")})
    kill_all([single])
    assert any(cluster.work.glob("backup/shard-*/pack-*")), "the backup has no pack"
    pack("server", single.data, cluster.work / "backup")


def old_directory(release: str, cluster: Cluster) -> None:
    unpack(release, "server", cluster)
    for name in ("backup", "single"):
        node = cluster.adopt(Node(cluster.work, name, SERVER_FLAGS))
        verified = pelton("log", "verify", node.data)
        assert verified.returncode == 0, verified
        node.start()
        node.wait_ready()
        importing.verify([node], BACKLOG)
        node.drain()


def freeze_cluster_backup(cluster: Cluster) -> None:
    with renamed(cluster):
        cluster.start()
        importing.fill(cluster.nodes[0], BACKLOG)
        # A shutdown stores the last acks.
        for node in cluster.nodes:
            node.drain()
        run(cluster, "backup")
    assert any(cluster.work.glob("backup/pack-*")), "the backup has no pack"
    pack("cluster", cluster.work / "backup")


def old_cluster_backup(release: str, cluster: Cluster) -> None:
    unpack(release, "cluster", cluster)
    with renamed(cluster):
        run(cluster, "restore")
        cluster.start()
        importing.verify(cluster.nodes, BACKLOG)


def run(cluster: Cluster, command: str) -> None:
    done = pelton("cluster", command, cluster.work / "backup", *cluster.flags(), env=cluster.infra.s3.client_env)
    assert done.returncode == 0, done


def pack(kind: str, *folders: Path) -> None:
    path = ROOT / f"target/tmp/frozen-{kind}.tar.xz"
    path.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(path, "w:xz") as archive:
        for folder in folders:
            archive.add(folder, folder.name)
    print("     wrote", path)


def unpack(release: str, kind: str, cluster: Cluster) -> None:
    with tarfile.open(ROOT / f"tests/cluster/frozen/{release}-{kind}.tar.xz") as archive:
        archive.extractall(cluster.work, filter="data")


GENERATORS = (freeze_directory, freeze_cluster_backup)
SCENARIOS = {f"old_directory_{it}": partial(old_directory, it) for it in RELEASES}
# 0.2.0 could not back up a cluster.
SCENARIOS |= {f"old_cluster_backup_{it}": partial(old_cluster_backup, it) for it in RELEASES[1:]}

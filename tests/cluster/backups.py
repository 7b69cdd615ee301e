"""A backup of a cluster under load, and its restore into empty stores."""

import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import importing
from clients import connect, read, same, send, subscribe
from cluster import SHARDS
from node import pelton, topic_path
from processes import kill_all
from proxy import Link
from seaweed import KEY
from trial import Trial
from waiting import until


def run(cluster, command, path, *flags, env=None):
    """`flags` override the cluster's own."""
    words = [*cluster.flags(), *flags]
    words = itertools.chain(*dict(zip(words[::2], words[1::2])).items())
    return pelton("cluster", command, path, *words, env=cluster.infra.s3.client_env | (env or {}))


def refused(cluster, expected, *arguments):
    done = run(cluster, *arguments)
    assert done.returncode == 1 and expected in done.stderr, f"expected {expected!r}: {done}"


def send_chain(cluster, topics, started, stop):
    """Sends each number to the next logical shard after the receipt of the last, so no instant has a gap."""
    with connect(cluster.nodes) as client:
        for topic in topics:
            subscribe(client, topic).close()
            cluster.nodes[0].call("POST", f"{topic_path(topic)}/deduplicationEnabled", True)
        producers = [client.create_producer(topic, send_timeout_millis=0) for topic in topics]
        for number, producer in enumerate(itertools.cycle(producers)):
            producer.send(b"%d" % number)
            started.set()
            if stop.is_set():
                return number


def back_up_while_deleting(cluster, trial, path, doomed):
    """Stalls the backup's downloads, and meanwhile deletes a topic whose packs it needs."""
    link = cluster.links["backup"] = Link([cluster.infra.s3.port])
    link.bytes_per_s = 100e3
    with ThreadPoolExecutor() as pool:
        done = pool.submit(run, cluster, "backup", path, env={"AWS_ENDPOINT": f"http://127.0.0.1:{link.ports[0]}"})
        until("the first log is copied", lambda: done.done() or (path.with_suffix(".partial") / "log-0").exists())
        packs = trial.objects()
        cluster.nodes[0].call("DELETE", topic_path(doomed))
        trial.wait_receipts(time.monotonic() + 3)
        assert not done.done(), done.result()
        # The remaining downloads are refused for a while.
        link.bytes_per_s, link.rewrite = None, (KEY.encode(), KEY.upper().encode())
        trial.wait_receipts(time.monotonic() + 2)
        assert not done.done(), done.result()
        link.rewrite = None
        assert done.result().returncode == 0, done.result()
    print("    ", done.result().stdout.strip())
    until("the topic's packs are deleted after all", lambda: packs - trial.objects())


def backup(cluster):
    trial, path = Trial(cluster), cluster.work / "backup"
    importing.fill(cluster.nodes[0])
    chain, doomed = [cluster.topic_on(shard, "chain") for shard in range(SHARDS)], cluster.topic_on(SHARDS - 1, "doomed")
    with connect(cluster.nodes) as client:
        subscribe(client, doomed).close()
        send(client, doomed, importing.BACKLOG)
    trial.confirm_acks()
    started, stop = threading.Event(), threading.Event()
    with ThreadPoolExecutor() as pool:
        last = pool.submit(send_chain, cluster, chain, started, stop)
        try:
            until("the chain has begun", started.is_set)
            began = time.monotonic()
            back_up_while_deleting(cluster, trial, path, doomed)
        finally:
            stop.set()
    trial.stop_load()
    kill_all(cluster.nodes)
    check_refusals(cluster, path)

    restored = run(cluster, "restore", path)
    assert restored.returncode == 0, restored
    for node in cluster.nodes:
        node.wipe()
    cluster.start_nodes()
    cluster.wait_shards("all shards are served", bool)
    importing.verify(cluster.nodes)
    with connect(cluster.nodes) as client:
        same(read(client, doomed), importing.BACKLOG)
        found = sorted(int(payload) for topic in chain for payload in read(client, topic))
    same(found, list(range(len(found))))
    assert 0 < len(found) < last.result()

    # A message that had no receipt when the backup began may be missing. All rules hold for the others.
    since = time.monotonic()
    trial.start_load("second", "produce,consume", cluster.nodes, trial.topics)
    trial.wait_receipts(since, producer="second")
    trial.stop_load()

    def select(events):
        due = (e for e in events if e.kind == "read" or (e.kind == "receipted" and not began < e.time < since))
        due = {(e.topic, e.message) for e in due}
        return [e for e in events if e.number is None or (e.topic, e.message) in due]

    trial.check(select)


def check_refusals(cluster, path):
    """Leaves both stores empty."""
    jetstream, other = cluster.infra.jetstream, cluster.work / "other"
    refused(cluster, "exists; name a new directory", "backup", path)
    refused(cluster, "does not exist", "backup", other, "--cluster-name", "mistyped")
    assert not list(cluster.work.glob("other*"))
    shutil.copytree(path, other)

    refused(cluster, "exists, with stream", "restore", path)
    for bucket in ("leases", "catalog"):
        jetstream.delete_streams(f"{cluster.name}-{bucket}")
    refused(cluster, f"exists, with stream {cluster.name}-log-", "restore", path)
    jetstream.delete_streams(f"{cluster.name}-")
    refused(cluster, "holds its data in folder", "restore", path)
    cluster.infra.reset(cluster.name)

    refused(cluster, "has 6 logical shards, not 7", "restore", path, "--cluster-shards", "7")
    pack = max(other.glob("pack-*"))
    pack.write_bytes(pack.read_bytes()[:-1])
    refused(cluster, f"{pack.name}: wrong checksum", "restore", other)
    for name in (pack.name, "index"):
        (other / name).unlink()
        refused(cluster, f"{name}: No such file", "restore", other)
    assert not jetstream.call("STREAM.NAMES")["streams"] and not cluster.infra.s3.objects(cluster.name)

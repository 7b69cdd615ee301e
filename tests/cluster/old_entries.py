"""Reads of entries that only the object store has."""

import random

from clients import connect, read, receive, same, send, subscribe
from node import SMALL_SIZES, TINY_SIZES, topic_path
from waiting import until

TOPIC = "persistent://public/default/old"
# More than twice what a log can hold with these sizes, so the last receipt shows that the first entries have left it.
MESSAGES, MESSAGE_BYTES = 200, 64 << 10


def read_s3_away(cluster):
    """A read that begins without the object store waits, holds up no send, and then skips and repeats nothing."""
    # With one node no shard moves, which would deliver messages again.
    node = cluster.start_alone(*SMALL_SIZES)
    payloads = [b"%d " % number + random.randbytes(MESSAGE_BYTES) for number in range(MESSAGES)]
    with connect([node]) as client:
        subscribe(client, TOPIC).close()
        send(client, TOPIC, payloads)
    cluster.restart_wiped()
    cluster.infra.s3.kill()

    def failed_reads():
        node.assert_running()
        return sum("object_store_delayed" in line and "GET" in line for line in node.output().splitlines())

    with connect([node]) as client:
        before = failed_reads()
        consumer = client.subscribe(TOPIC, "s")
        until("a read of the object store fails", lambda: failed_reads() > before)
        send(client, TOPIC, [b"end"])
        cluster.infra.start()
        for payload in [*payloads, b"end"]:
            same(receive(consumer).data(), payload)


def many_packs(cluster):
    """The directories of old packs are bundled, all entries survive a takeover, and the bundle goes with its packs."""
    node = cluster.start_alone(*TINY_SIZES)
    payloads = []

    def bundles():
        return [name for name in cluster.infra.s3.objects(cluster.name) if "/directories." in name]

    def has_bundle():
        more = [b"%d " % (len(payloads) + number) + random.randbytes(16 << 10) for number in range(100)]
        send(client, TOPIC, more)
        payloads.extend(more)
        return bundles()

    with connect([node]) as client:
        subscribe(client, TOPIC).close()
        until("a group of packs is complete", has_bundle)
    cluster.restart_wiped()
    with connect([node]) as client:
        same(read(client, TOPIC), payloads)
    node.call("DELETE", f"{topic_path(TOPIC)}?force=true")
    until("the bundle is deleted", lambda: not bundles())

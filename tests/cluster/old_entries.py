"""Reads of entries that only the object store has."""

import random

from clients import connect, receive, same, send, subscribe
from node import SMALL_SIZES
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

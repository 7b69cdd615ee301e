"""Today's nodes serve what an earlier release has stored. See crates/cluster/tests/README.md."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import archive
import pulsar
from clients import backlog, connect, numbers, read, receive, same, send, subscribe
from cluster import SHARDS, Cluster
from node import TINY_SIZES, Node, topic_path
from processes import kill_all
from waiting import until

ROOT = Path(__file__).resolve().parents[2]
NAME = "frozen"

TENANT, SHOP = "/admin/v2/tenants/acme", "/admin/v2/namespaces/acme/shop"
UNACKED = "maxUnackedMessagesPerBroker"
# One on each logical shard.
PLAIN = [f"persistent://acme/shop/plain-{index}" for index in (7, 2, 28, 1, 0, 4)]
PARTED, TYPED, NUMBERED, DELAYED, PACKED = (
    f"persistent://acme/shop/{name}" for name in ("parted", "typed", "numbered", "delayed", "packed")
)
PARTITIONS = [f"{PARTED}-partition-{index}" for index in range(3)]
LOGS = [*PLAIN, *PARTITIONS, TYPED, NUMBERED, DELAYED, PACKED]
RETRIED = "persistent://public/default/retried"
SCHEMAS = "/admin/v2/schemas/acme/shop/typed"
# Within the TTL, or the message would be refused.
YEAR_2085_MS = 3_629_145_600_000

# Paths, and the values that were posted to them.
POLICIES = {
    f"{SHOP}/messageTTL": 2_000_000_000,
    f"{SHOP}/maxProducersPerTopic": 5,
    f"{SHOP}/schemaCompatibilityStrategy": "BACKWARD",
    f"{SHOP}/publishRate": {"publishThrottlingRateInMsg": 100_000, "publishThrottlingRateInByte": -1},
    f"{topic_path(PARTED)}/retention": {"retentionTimeInMinutes": -1, "retentionSizeInMB": 7},
    f"{topic_path(PARTITIONS[1])}/maxUnackedMessagesOnConsumer": 77,
    f"{topic_path(NUMBERED)}/deduplicationEnabled": True,
}


def definition(*fields: str) -> str:
    return json.dumps(
        {"type": "record", "name": "Order", "fields": [{"name": it, "type": "int", "default": 0} for it in fields]}
    )


DEFINITIONS = [definition("id"), definition("id", "price")]


def packed(number: int) -> bytes:
    """Large enough for the log to compress it."""
    return b"%07d " % number * 2_048


@contextlib.contextmanager
def renamed(cluster: Cluster) -> Iterator[None]:
    """The names of streams and objects contain that of the cluster."""
    cluster.name = NAME
    try:
        yield
    finally:
        kill_all(cluster.nodes)
        cluster.infra.jetstream.delete_streams(f"{NAME}-")


def freeze(cluster: Cluster) -> None:
    """Writes a fixture. One node leaves halfway, and the others are killed at the end."""
    with renamed(cluster):
        cluster.start(sizes=TINY_SIZES)
        same([cluster.shard_of(topic)["shard"] for topic in PLAIN], list(range(SHARDS)))
        node, _, leaving = cluster.nodes
        write_catalog(node)
        leaving.drain()
        cluster.wait_shards("two nodes serve all", lambda now: all(it["owner"] != leaving.name for it in now))
        with connect([node]) as client:
            count = write_messages(cluster, client)
            notes = {"packed_messages": count, "last_ids": {topic: last_id(node, topic) for topic in LOGS}}
        kill_all(cluster.nodes)
        files = archive.dump(cluster.infra, NAME) | {"notes.json": json.dumps(notes).encode()}
    path = ROOT / "target/tmp/frozen-cluster.tar.gz"
    path.parent.mkdir(parents=True, exist_ok=True)
    archive.pack(files, path)
    print("     wrote", path)


def write_catalog(node: Node) -> None:
    node.call("PUT", TENANT, {"adminRoles": ["boss"], "allowedClusters": [NAME]})
    for namespace in ("shop", "empty", "gone"):
        node.call("PUT", f"/admin/v2/namespaces/acme/{namespace}")
    node.call("DELETE", "/admin/v2/namespaces/acme/gone")
    node.call("POST", f"/admin/v2/brokers/configuration/{UNACKED}/90000")
    node.call("PUT", f"{topic_path(PARTED)}/partitions", {"partitions": 3, "properties": {"tier": "1"}})
    node.call("PUT", topic_path(TYPED), {"owner": "sales"})
    for topic in LOGS:
        node.call("PUT", f"{topic_path(topic)}/subscription/s")
    for topic in PLAIN:
        node.call("PUT", f"{topic_path(topic)}/subscription/untouched")
    node.call("POST", f"{SHOP}/permissions/app", ["produce"])
    node.call("POST", f"{topic_path(TYPED)}/permissions/clerk", ["consume"])
    for path, value in POLICIES.items():
        node.call("POST", path, value)
    for text in DEFINITIONS:
        node.call("POST", f"{SCHEMAS}/schema", {"type": "AVRO", "schema": text, "properties": {"by": "sales"}})


def write_messages(cluster: Cluster, client: pulsar.Client) -> int:
    """Returns how many messages it took to fill a group of packs."""
    node = cluster.nodes[0]

    def ack_all_but(topic: str, count: int, kept: list[bytes]) -> None:
        consumer = client.subscribe(topic, "s")
        for _ in range(count):
            if (message := receive(consumer)).data() not in kept:
                consumer.acknowledge(message)
        until(f"the acks in {topic} arrive", lambda: backlog(node, topic) == len(kept))
        consumer.close()

    count = 0
    while not any("/directories." in name for name in cluster.infra.s3.objects(NAME)):
        assert count < 10_000, "no bundle is stored"
        send(client, PACKED, map(packed, range(count, count + 100)))
        count += 100
    ack_all_but(PACKED, count, packed_backlog(count))
    for topic in PLAIN:
        send(client, topic, numbers(*range(10)))
        ack_all_but(topic, 10, numbers(3, 4, 6, 7, 9))
    for index, topic in enumerate(PARTITIONS):
        send(client, topic, numbers(index, index + 10))
    send(client, TYPED, [b"\x02\x04"])
    send_numbered(client, -1, range(5))
    producer = client.create_producer(DELAYED)
    producer.send(b"delayed", deliver_at=YEAR_2085_MS)
    producer.send(b"keyed", partition_key="key", properties={"a": "b"}, event_timestamp=1_234)
    producer.close()
    fail_twice(node, client)
    # These commits follow those of the acks.
    for topic in PLAIN:
        send(client, topic, [topic.encode()])
    return count


def fail_twice(node: Node, client: pulsar.Client) -> None:
    """Leaves a job with two failed attempts, which a cluster stores from format 4 on."""
    consumer = subscribe(client, RETRIED)
    node.call("POST", f"{topic_path(RETRIED)}/deadLetter", {"maxRedeliverCount": 5})
    send(client, RETRIED, [b"job"])
    for _ in range(2):
        consumer.negative_acknowledge(receive(consumer))
    same(receive(consumer).redelivery_count(), 2)
    consumer.close()


def packed_backlog(count: int) -> list[bytes]:
    return [packed(number) for number in range(count) if number % 100 not in (0, 1, 50)]


def send_numbered(client: pulsar.Client, last_known: int, sequences: range) -> None:
    producer = client.create_producer(NUMBERED, producer_name="p")
    same(producer.last_sequence_id(), last_known)
    for sequence in sequences:
        producer.send(b"%d" % sequence, sequence_id=sequence)
    producer.close()


def last_id(node: Node, topic: str) -> list[int]:
    found = node.get(f"{topic_path(topic)}/lastMessageId")
    return [found["ledgerId"], found["entryId"]]


def compat_spread(cluster: Cluster) -> None:
    compat(cluster, "format-3", partition_shards=len(PARTITIONS))


def compat_attempts(cluster: Cluster) -> None:
    compat(cluster, "61cbf71a", partition_shards=len(PARTITIONS), has_attempts=True)


def compat_format_5(cluster: Cluster) -> None:
    compat(cluster, "format-5", partition_shards=len(PARTITIONS), has_attempts=True)


def compat(cluster: Cluster, fixture: str = "72dcd2d", partition_shards: int = 1, has_attempts: bool = False) -> None:
    """Starts on the streams, buckets and objects of a fixture."""
    files = archive.unpack(ROOT / f"crates/cluster/tests/{fixture}.tar.gz")
    notes = json.loads(files["notes.json"])
    leases = archive.below(files, f"streams/KV_{NAME}-leases/")
    epochs = {int(name.split(".")[-1]): json.loads(it)["epoch"] for name, it in leases.items() if ".shard." in name}
    with renamed(cluster):
        archive.load(cluster.infra, files)
        cluster.start(sizes=TINY_SIZES)
        # The dead nodes have the names of the new ones, and count as alive for a moment.
        cluster.wait_new_epochs([{"epoch": epochs[shard]} for shard in sorted(epochs)])
        cluster.wait_even()
        for node in cluster.nodes:
            verify_catalog(node)
        same(len({cluster.shard_of(name)["shard"] for name in PARTITIONS}), partition_shards)
        same({topic: last_id(cluster.nodes[0], topic) for topic in LOGS}, notes["last_ids"])
        with connect(cluster.nodes) as client:
            same(read(client, PACKED), packed_backlog(notes["packed_messages"]))
            verify_messages(cluster.nodes[0], client)
            if has_attempts:
                job = receive(subscribe(client, RETRIED))
                same((job.data(), job.redelivery_count()), (b"job", 2))


def verify_catalog(node: Node) -> None:
    values: dict[str, Any] = POLICIES | {
        "/admin/v2/tenants": ["acme", "public"],
        TENANT: {"adminRoles": ["boss"], "allowedClusters": [NAME]},
        "/admin/v2/namespaces/acme": ["acme/empty", "acme/shop"],
        "/admin/v2/brokers/configuration/values": {UNACKED: "90000"},
        "/admin/v2/persistent/acme/shop/partitioned": [PARTED],
        f"{SHOP}/permissions": {"app": ["produce"]},
        f"{topic_path(TYPED)}/permissions": {"app": ["produce"], "clerk": ["consume"]},
        f"{topic_path(TYPED)}/properties": {"owner": "sales"},
        f"{topic_path(PARTED)}/partitions": {"partitions": 3, "properties": {"tier": "1"}},
        f"{topic_path(PACKED)}/messageTTL?applied=true": 2_000_000_000,
    }
    for path, value in values.items():
        same((path, node.get(path)), (path, value))
    same(sorted(node.get("/admin/v2/persistent/acme/shop")), sorted(LOGS))
    for topic in LOGS:
        same(sorted(node.get(f"{topic_path(topic)}/subscriptions")), ["s", "untouched"] if topic in PLAIN else ["s"])
    for version, text in enumerate(DEFINITIONS):
        found = node.get(f"{SCHEMAS}/schema/{version}")
        same((found["type"], found["data"], found["properties"]), ("AVRO", text, {"by": "sales"}))
    same(node.get(f"{SCHEMAS}/schema")["version"], 1)
    same(node.ask("POST", f"{SCHEMAS}/schema", {"type": "STRING"}).status, 409)


def verify_messages(node: Node, client: pulsar.Client) -> None:
    for topic in PLAIN:
        same(read(client, topic), [*numbers(3, 4, 6, 7, 9), topic.encode()])
        same(read(client, topic, "untouched"), [*numbers(*range(10)), topic.encode()])
    for index, topic in enumerate(PARTITIONS):
        same(read(client, topic), numbers(index, index + 10))
    same(read(client, TYPED), [b"\x02\x04"])
    send_numbered(client, 4, range(3, 8))
    same(read(client, NUMBERED), numbers(*range(8)))

    same(backlog(node, DELAYED), 2)
    consumer = subscribe(client, DELAYED)
    keyed = receive(consumer)
    found = (keyed.data(), keyed.partition_key(), keyed.properties(), keyed.event_timestamp())
    same(found, (b"keyed", "key", {"a": "b"}, 1_234))
    consumer.close()
    # An Exclusive subscription does not wait.
    same(read(client, DELAYED), [b"delayed", b"keyed"])

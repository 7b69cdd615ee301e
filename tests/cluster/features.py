"""What is cluster-wide, and what survives a takeover, on nodes with the default sizes."""

import functools
import json
import random
import re
import time

import pulsar
from clients import (
    ack_only,
    backlog,
    connect,
    numbers,
    read,
    receive,
    same,
    send,
    subscribe,
)
from cluster import SHARDS
from node import pelton, topic_path
from waiting import until
from web import request

DEFAULT = "persistent://public/default"
DELAY_S = 12


def features(cluster):
    """Each check is a generator: it prepares until its `yield`, and continues after the takeover."""
    cluster.start(sizes=[])
    for check in (operator_view, redirects, deleted_namespace, appends_at_leader):
        check(cluster)
    shards = cluster.shards()
    # Every check puts its topic on this shard.
    shard = random.randrange(SHARDS)
    checks = [partitions, namespace, schema, listing, cursor, deduplication, large_message, dead_letter, delay]
    with connect(cluster.nodes) as client:
        started = [check(cluster, client, cluster.topic_on(shard, check.__name__)) for check in checks]
        for check in started:
            next(check)
        flushed = cluster.topic_on(shard, "flush")
        send(client, flushed, [b"its commit follows that of the acks"])
        victim = cluster.owner(flushed)
        victim.kill()
        cluster.wait_taken_from(victim, shards)
        victim.wipe()
        cluster.start_nodes()
        cluster.wait_even()
        for check in reversed(started):
            next(check, None)
    operator_view(cluster)


def appends_at_leader(cluster):
    """Each log is written through the NATS server that leads it."""
    jetstream, payloads = cluster.infra.jetstream, [random.randbytes(10_000) for _ in range(10)]

    def received_bytes(server):
        return sum(it["in_bytes"] for it in request("GET", f"{server.monitor_url}/connz").json()["connections"])

    def is_direct(client, shard, topic):
        leader = jetstream.leader(f"{cluster.name}-log-{shard}")
        before = received_bytes(leader)
        send(client, topic, payloads)
        return received_bytes(leader) - before >= sum(map(len, payloads))

    with connect(cluster.nodes) as client:
        for shard in range(SHARDS):
            topic = cluster.topic_on(shard, "direct")
            until(f"shard {shard} appends at its leader", functools.partial(is_direct, client, shard, topic))


def deleted_namespace(cluster):
    """A schema without a topic is in a logical shard, and must go with its namespace."""
    path, schema_path = "/admin/v2/namespaces/public/gone", "/admin/v2/schemas/public/gone/t/schema"
    first, second, _ = cluster.nodes
    first.call("PUT", path)
    second.call("POST", schema_path, {"type": "STRING", "schema": "", "properties": {}})
    first.call("PUT", "/admin/v2/persistent/public/gone/other")
    same(second.ask("DELETE", path).status, 409)
    same(first.get(schema_path)["type"], "STRING")
    second.call("DELETE", f"{path}?force=true")
    same(first.ask("GET", schema_path).status, 404)


def everywhere(cluster, path, holds):
    for node in cluster.nodes:

        def is_seen(node=node):
            answer = node.ask("GET", path)
            return answer.status == 200 and holds(answer.json())

        until(f"{node.name} has the right answer to GET {path}", is_seen)


def operator_view(cluster):
    owners = [shard["owner"] for shard in cluster.shards()]
    for node in cluster.nodes:
        for path in ("health", "ready"):
            node.call("GET", f"/admin/v2/brokers/{path}")

        printed = pelton("cluster", "status", "--url", node.admin_url, "--json")
        assert printed.returncode == 0, printed
        status = json.loads(printed.stdout)
        same((status["name"], status["node"]), (cluster.name, node.name))
        same([shard["owner"] for shard in status["shards"]], owners)
        members = {n["name"]: (n["admin_url"], n["is_live"], n["is_draining"]) for n in status["nodes"]}
        same(members, {n.name: (n.admin_url, True, False) for n in cluster.nodes})
        table = pelton("cluster", "status", "--url", node.admin_url)
        assert table.returncode == 0 and all(name in table.stdout for name in members), table

        metrics = node.call("GET", "/metrics").text
        owned = {shard for shard, owner in enumerate(owners) if owner == node.name}
        same({shard for shard, value in series(metrics, "pelton_cluster_shard_owned").items() if value == 1}, owned)
        lags = series(metrics, "pelton_cluster_replication_lag_seconds")
        assert owned <= lags.keys() and min(lags.values()) >= 0, lags


def series(metrics, name):
    found = re.findall(rf'^{name}{{(?:[^}}]*,)?shard="(\d+)"[^}}]*}} (\S+)', metrics, re.MULTILINE)
    return {int(shard): float(value) for shard, value in found}


def redirects(cluster):
    topic = f"{DEFAULT}/redirected"
    owner, path = cluster.owner(topic), f"{topic_path(topic)}/stats?getPreciseBacklog=true"
    cluster.others(owner)[0].call("PUT", topic_path(topic))
    same(request("GET", owner.admin_url + path).status, 200)
    for node in cluster.others(owner):
        answer = request("GET", node.admin_url + path)
        same((answer.status, answer.location), (307, owner.admin_url + path))


def partitions(cluster, client, topic):
    path = f"{topic_path(topic)}/partitions"
    names = [f"{topic}-partition-{index}" for index in range(4)]
    cluster.nodes[0].call("PUT", path, 3)
    cluster.nodes[1].call("POST", path, 4)
    home = cluster.shard_of(topic)["shard"]
    same([cluster.shard_of(name)["shard"] for name in names], [(home + index) % SHARDS for index in range(4)])

    def is_known():
        everywhere(cluster, path, lambda found: found["partitions"] == 4)
        for node in cluster.nodes:
            with connect([node]) as local:
                until(
                    f"clients of {node.name} see 4 partitions",
                    lambda local=local: local.get_topic_partitions(topic) == names,
                )

    is_known()
    subscribe(client, topic).close()
    send(client, topic, numbers(*range(20)))
    yield
    is_known()
    found = [read(client, name) for name in names]
    assert all(found), found
    same(sorted(int(payload) for part in found for payload in part), list(range(20)))


def namespace(cluster, _client, _topic):
    path = "/admin/v2/namespaces/acme/prod"
    first, second, third = cluster.nodes
    first.call("PUT", "/admin/v2/tenants/acme", {"adminRoles": ["boss"], "allowedClusters": [cluster.name]})
    # At different nodes without a pause, so that one change could overwrite the other.
    second.call("POST", f"{path}/messageTTL", 3600)
    third.call("POST", f"{path}/maxUnackedMessagesOnConsumer", 77)
    first.call("POST", f"{path}/permissions/writer", ["produce"])
    topics = [cluster.topic_on(shard, "policy", "acme/prod") for shard in range(SHARDS)]
    for topic in topics:
        first.call("PUT", topic_path(topic))

    def is_known():
        everywhere(cluster, "/admin/v2/tenants/acme", lambda found: found["adminRoles"] == ["boss"])
        everywhere(cluster, f"{path}/messageTTL", lambda found: found == 3600)
        everywhere(cluster, f"{path}/maxUnackedMessagesOnConsumer", lambda found: found == 77)
        everywhere(cluster, f"{path}/permissions", lambda found: found == {"writer": ["produce"]})
        for topic in topics:
            everywhere(cluster, f"{topic_path(topic)}/messageTTL?applied=true", lambda found: found == 3600)

    is_known()
    yield
    is_known()


def schema(cluster, client, topic):
    path = f"/admin/v2/schemas/{topic.split('://')[1]}/schema"
    client.create_producer(topic, schema=pulsar.schema.StringSchema()).close()
    everywhere(cluster, path, lambda found: (found["type"], found["version"]) == ("STRING", 0))
    yield
    everywhere(cluster, path, lambda found: (found["type"], found["version"]) == ("STRING", 0))


def listing(cluster, client, _topic):
    topics = {cluster.topic_on(shard, "listed") for shard in range(SHARDS)}
    for topic in topics:
        send(client, topic, [topic.encode()])
        subscribe(client, topic, "keep").close()

    def is_listed(subscription):
        for path in ("/admin/v2/persistent/public/default", "/admin/v2/namespaces/public/default/topics"):
            everywhere(
                cluster, path, lambda found: sorted(name for name in found if "/listed-" in name) == sorted(topics)
            )
        for node in cluster.nodes:
            with connect([node]) as local:
                consumer = subscribe(local, re.compile(f"{DEFAULT}/listed-.*"), f"{subscription}-{node.name}")
                same({receive(consumer).data().decode() for _ in topics}, topics)

    is_listed("before")
    yield
    is_listed("after")


def cursor(cluster, client, topic):
    subscribe(client, topic).close()
    send(client, topic, numbers(*range(10)))
    ack_only(client, cluster.nodes[0], topic, 10, numbers(0, 1, 2, 5, 8))
    before = cluster.owner(topic).get(f"{topic_path(topic)}/stats?getEarliestTimeInBacklog=true")
    yield
    owner = cluster.owner(topic)
    after = owner.get(f"{topic_path(topic)}/stats?getEarliestTimeInBacklog=true")
    for field in ("topicCreationTimeStamp", "earliestMsgPublishTimeInBacklogs", "lastPublishTimeStamp"):
        assert after[field] == before[field] > 0, (field, before[field], after[field])
    same(f"pulsar://{after['ownerBroker']}", owner.url)
    same(read(client, topic), numbers(3, 4, 6, 7, 9))


def deduplication(cluster, client, topic):
    subscribe(client, topic).close()
    cluster.nodes[0].call("POST", f"{topic_path(topic)}/deduplicationEnabled", True)

    def send_numbered(last_known, sequences):
        producer = client.create_producer(topic, producer_name="p")
        same(producer.last_sequence_id(), last_known)
        for sequence in sequences:
            producer.send(b"%d" % sequence, sequence_id=sequence)
        producer.close()

    send_numbered(-1, range(5))
    yield
    send_numbered(4, range(3, 8))
    same(read(client, topic), numbers(*range(8)))


def large_message(_cluster, client, topic):
    """Larger than a NATS message."""
    payload = random.randbytes(3 << 20)
    subscribe(client, topic).close()
    send(client, topic, [payload])
    yield
    same(read(client, topic), [payload])


def dead_letter(cluster, client, topic):
    node, owner = cluster.nodes[0], cluster.owner(topic)
    letters = cluster.topic_on(next(s["shard"] for s in cluster.shards() if s["owner"] != owner.name), "letters")
    subscribe(client, topic).close()
    subscribe(client, letters).close()
    node.call("POST", f"{topic_path(topic)}/deadLetter", {"maxRedeliverCount": 1, "topic": letters})

    def reject(payload):
        send(client, topic, [payload])
        consumer = subscribe(client, topic)

        def is_gone():
            try:
                consumer.negative_acknowledge(consumer.receive(200))
            except pulsar.Timeout:
                pass
            return backlog(node, topic) == 0

        until(f"{payload} is dead-lettered", is_gone)
        consumer.close()

    reject(b"before")
    yield
    reject(b"after")
    same(read(client, letters), [b"before", b"after"])
    same(read(client, topic), [])
    source = f"{topic_path(topic)}/subscription/s"
    same([it["payload"] for it in node.get(f"{source}/deadLetters")[0]["messages"]], ["before", "after"])
    same(node.call("POST", f"{source}/returnDeadLetters").json(), {"returned": 2})
    # The marker of the last read has not been acked.
    consumer = client.subscribe(topic, "s")
    same([receive(consumer).data() for _ in range(3)], [b"end", b"before", b"after"])
    consumer.close()


def delay(_cluster, client, topic):
    subscribe(client, topic).close()
    due_ms = int((time.time() + DELAY_S) * 1000)
    producer = client.create_producer(topic)
    producer.send(b"delayed", deliver_at=due_ms)
    producer.close()
    yield
    if time.time() * 1000 > due_ms:
        print("     the takeover outlasted the delay, so an early delivery would not show")
    consumer = subscribe(client, topic)
    same(receive(consumer).data(), b"delayed")
    assert time.time() * 1000 >= due_ms, f"delivered {due_ms - time.time() * 1000:.0f} ms early"
    consumer.close()

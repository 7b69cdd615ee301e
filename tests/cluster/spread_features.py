"""Every operation on a partitioned topic reaches the partitions in other logical shards."""

import contextlib
import re

import pulsar
from clients import backlog, connect, numbers, read, receive, same, send, subscribe
from node import topic_path
from spread import (
    DEFAULT,
    across_nodes,
    begin,
    create,
    listed,
    partitions_of,
    shards_of,
)
from waiting import until
from web import request

# More than there are logical shards.
COUNT = 8


def spread_features(cluster):
    cluster.start(sizes=[])
    checks = [reports, cursors, policies, limits, schemas, deletion, one_partition, compaction, termination, dead_letters, expiry]
    with connect(cluster.nodes) as client:
        for check in checks:
            topic = f"{DEFAULT}/{check.__name__}"
            create(cluster.nodes[0], topic, COUNT)
            check(cluster.nodes[1], client, topic, partitions_of(topic, COUNT))
        for check in (namespace, topic_limit, namesake, non_persistent, schema_redirect, mutual_calls, takeover):
            check(cluster, client)


def send_each(client, names, *values):
    for name in names:
        send(client, name, numbers(*values))


def each(node, names, route):
    return [node.get(f"{topic_path(name)}/{route}") for name in names]


def refuses(error, action):
    with contextlib.suppress(error):
        action()
        raise AssertionError(f"no {error.__name__}")


def reports(node, client, topic, names):
    path = topic_path(topic)
    send_each(client, names, 1)
    stats = node.get(f"{path}/partitioned-stats")
    same((stats["msgInCounter"], stats["subscriptions"]["s"]["msgBacklog"]), (COUNT, COUNT))
    shards = [stats["partitions"][name]["pelton"]["shard"] for name in names]
    same(shards, [(shards[0] + index) % 6 for index in range(COUNT)])
    for route in ("partitioned-internalStats", "internal-info"):
        same(sorted(node.get(f"{path}/{route}")["partitions"]), names)
    same(listed(node, topic), names)
    same(node.get(f"{topic_path(DEFAULT)}/partitioned"), [topic])
    explained = node.get(f"/pelton/explain?topic={topic}&subscription=s")
    same((sorted(it["topic"] for it in explained["waiting"]), len(explained["logicalShards"])), (names, 6))
    consumer = subscribe(client, re.compile(f"{topic}.*"))
    same(sorted(receive(consumer).topic_name() for _ in names), names)
    (total,) = node.get(f"{path}/partitioned-stats")["subscriptions"]["s"]["consumers"]
    same(total["msgOutCounter"], COUNT)
    consumer.close()
    with contextlib.closing(pulsar.Client(node.admin_url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))) as http:
        send(http, names[1], numbers(2))
    same(backlog(node, names[1]), 2)


def cursors(node, client, topic, names):
    path = topic_path(topic)
    node.call("PUT", f"{path}/subscription/keep")
    same(node.ask("PUT", f"{path}/subscription/keep").status, 409)
    send_each(client, names, 1, 2)
    for route, left in [("skip_all", 0), ("resetcursor/0", 2), ("expireMessages/3600", 2), ("expireMessages/0", 0)]:
        node.call("POST", f"{path}/subscription/s/{route}")
        same((route, [backlog(node, name) for name in names]), (route, [left] * COUNT))
    node.call("POST", f"{path}/subscription/s/pause")
    same({it["subscriptions"]["s"]["pelton"]["paused"] for it in each(node, names, "stats")}, {True})
    node.call("DELETE", f"{path}/truncate")
    same(node.get(f"{path}/partitioned-stats")["subscriptions"]["keep"]["msgBacklog"], 0)

    far, rate = f"{path}/subscription/far", {"dispatchThrottlingRateInMsg": 5}
    same(node.ask("POST", f"{far}/pause").status, 404)
    node.call("PUT", f"{topic_path(names[1])}/subscription/far")
    same(node.get(f"{path}/subscriptions"), ["far", "keep", "s"])
    node.call("PUT", f"{far}/properties", {"a": "b"})
    same(node.get(f"{far}/properties"), {"a": "b"})
    node.call("POST", f"{far}/dispatchRate", rate)
    same(node.ask("POST", f"{far}/dispatchRate", rate | {"wholeTopic": True}).status, 412)
    same(node.get(f"{far}/dispatchRate")["dispatchThrottlingRateInMsg"], 5)


def policies(node, client, topic, names):
    path = topic_path(topic)
    node.call("POST", f"{path}/messageTTL", 600)
    node.call("POST", f"{topic_path(names[1])}/messageTTL", 60)
    same(node.ask("POST", f"{path}/messageTTL", "soon").status, 412)
    node.call("POST", f"{path}/maxProducersPerTopic", 1)
    with contextlib.closing(client.create_producer(names[2])):
        refuses(pulsar.ProducerBusy, lambda: client.create_producer(names[2]))
    node.call("POST", f"{path}/dispatchRate", {"dispatchThrottlingRateInMsg": 900, "wholeTopic": True})
    node.call("POST", f"{path}/permissions/clerk", ["consume"])
    node.call("PUT", f"{path}/subscription/s/properties", {"k": "v"})
    node.call("POST", f"{path}/subscription/s/pause")
    node.call("POST", f"{path}/partitions", 9)
    names = partitions_of(topic, 9)
    # This one is alone in its shard.
    node.call("DELETE", topic_path(names[4]))
    same([it["subscriptions"]["s"]["pelton"]["paused"] for it in each(node, names, "stats")], [True] * 9)
    same(each(node, names, "subscription/s/properties"), [{"k": "v"}] * 9)
    same(each(node, names, "messageTTL?applied=true"), [600, 60, *[600] * 7])
    rates = [it["dispatchThrottlingRateInMsg"] for it in each(node, names[:6], "dispatchRate?applied=true")]
    same(rates, [200, 200, 200, 100, 100, 100])
    same(each(node, names, "permissions"), [{"clerk": ["consume"]}] * 9)
    node.call("DELETE", f"{path}/messageTTL")
    same(each(node, names[:3], "messageTTL?applied=true"), [0, 60, 0])

    node.call("POST", f"{topic_path(names[1])}/permissions/own", ["produce"])
    node.call("PUT", f"{topic_path(names[1])}/properties", {"a": "b"})
    node.call("DELETE", f"{path}/partitions")
    create(node, topic, 2)
    for route in ("policies", "permissions", "properties"):
        same(each(node, names[:2], route), [{}, {}])
    same(each(node, names[:2], "maxProducersPerTopic?applied=true"), [0, 0])


def limits(node, client, topic, names):
    path = topic_path(topic)
    for copies, acks, status in [(3, 2, 204), (3, 3, 400), (4, 2, 400)]:
        policy = {"bookkeeperEnsemble": copies, "bookkeeperWriteQuorum": copies, "bookkeeperAckQuorum": acks}
        for scope in (path, "/admin/v2/namespaces/public/copies"):
            same(node.ask("POST", f"{scope}/persistence", policy).status, status)
    node.call("POST", f"{path}/maxConsumers", 1)
    with contextlib.closing(subscribe(client, names[2])):
        refuses(pulsar.ConsumerBusy, lambda: client.subscribe(names[2], "other"))
    node.call("POST", f"{path}/maxSubscriptionsPerTopic", 2)
    with contextlib.closing(client.create_reader(names[2], pulsar.MessageId.earliest)):
        same(node.ask("PUT", f"{path}/subscription/second").status, 409)
    node.call("PUT", f"{topic_path(names[2])}/subscription/second")
    same([node.ask("PUT", f"{topic_path(it)}/subscription/third").status for it in (topic, names[2])], [409] * 2)
    send(client, names[2], numbers(1, 2))
    node.call("POST", f"{path}/trim")
    same(node.call("POST", f"{topic_path(names[2])}/subscription/s/analyzeBacklog").json()["messages"], 2)


class Order(pulsar.schema.Record):
    number = pulsar.schema.Integer()


def schema_path(topic):
    return f"/admin/v2/schemas/{topic.split('://')[1]}/schema"


def schemas(node, client, topic, names):
    text, order = pulsar.schema.StringSchema(), pulsar.schema.JsonSchema(Order)
    send(client, names[3], [b"untyped"])
    refuses(pulsar.IncompatibleSchema, lambda: client.subscribe(names[1], "s", schema=text))
    node.call("POST", f"{topic_path(names[4])}/terminate")
    refuses(pulsar.TopicTerminated, lambda: client.create_producer(names[4], schema=order))
    same(node.ask("GET", schema_path(topic)).status, 404)
    with contextlib.closing(client.create_producer(names[1], schema=text)) as producer:
        producer.send("typed")
    same([node.get(schema_path(it))["type"] for it in (topic, names[2])], ["STRING"] * 2)
    refuses(pulsar.IncompatibleSchema, lambda: client.create_producer(names[2], schema=order))
    node.call("POST", f"{topic_path(topic)}/schemaValidationEnforced", True)
    refuses(pulsar.IncompatibleSchema, lambda: client.create_producer(names[2]))
    with contextlib.closing(client.subscribe(names[1], "s", schema=text)) as consumer:
        same(receive(consumer).value(), "typed")
    node.call("DELETE", f"{topic_path(topic)}/partitions")
    same(node.ask("GET", schema_path(topic)).status, 404)


def deletion(node, client, topic, names):
    path, consumer = topic_path(topic), subscribe(client, names[1])
    for route in ("partitions", "subscription/s"):
        same(node.ask("DELETE", f"{path}/{route}").status, 412)
    # The fences are lifted.
    send_each(client, names, 1)
    same(read(client, names[2]), numbers(1))
    node.call("DELETE", f"{path}/subscription/s?force=true")
    same(each(node, [names[0], *names[2:]], "subscriptions"), [[]] * (COUNT - 1))
    with contextlib.closing(subscribe(client, names[2])), contextlib.closing(client.create_producer(names[2])):
        node.call("DELETE", f"{path}/partitions?force=true")
        same(listed(node, topic), [])
    consumer.close()
    refuses(pulsar.TopicNotFound, lambda: client.create_producer(names[1]))


def one_partition(node, client, topic, names):
    """It is alone in its shard, and comes back with the subscriptions of the others."""
    send(client, names[3], numbers(1))
    node.call("DELETE", topic_path(names[3]))
    same(backlog(node, names[3]), 0)
    node.call("POST", f"{topic_path(topic)}/createMissedPartitions")
    refuses(pulsar.TopicNotFound, lambda: client.create_producer(f"{topic}-partition-{COUNT}"))
    same(listed(node, topic), names)


def compaction(node, client, topic, names):
    path = f"{topic_path(topic)}/compaction"
    with contextlib.closing(client.create_producer(names[1])) as producer:
        for value in numbers(1, 2):
            producer.send(value, partition_key="key")
    node.call("PUT", path)
    until("the compaction ends", lambda: node.get(path)["status"] == "SUCCESS")
    same({it["status"] for it in each(node, names, "compaction")}, {"SUCCESS"})
    with contextlib.closing(client.create_reader(names[1], pulsar.MessageId.earliest, is_read_compacted=True)) as reader:
        same(reader.read_next(60_000).data(), b"2")


def termination(node, _client, topic, names):
    same(sorted(map(int, node.call("POST", f"{topic_path(topic)}/terminate/partitions").json())), list(range(COUNT)))
    same({it["state"] for it in each(node, names, "internalStats")}, {"Terminated"})


def dead_letters(node, client, topic, names):
    """To the default topic with the schema from the home, and from the home to a partition."""
    text, letters = pulsar.schema.StringSchema(), f"{topic}-s-DLQ"
    node.call("PUT", f"{topic_path(letters)}/subscription/s")
    node.call("POST", f"{topic_path(topic)}/deadLetter", {"maxRedeliverCount": 1})
    node.call("POST", f"{topic_path(names[0])}/deadLetter", {"maxRedeliverCount": 1, "topic": names[2]})
    for source, target in [(names[1], letters), (names[0], names[2])]:
        with contextlib.closing(client.create_producer(source, schema=text)) as producer:
            producer.send("bad")
        with contextlib.closing(subscribe(client, source)) as consumer:

            def has_arrived(consumer=consumer, target=target):
                with contextlib.suppress(pulsar.Timeout):
                    consumer.negative_acknowledge(consumer.receive(200))
                return backlog(node, target) == 1

            until(f"{target} has the letter", has_arrived)
    same((node.get(schema_path(letters))["type"], listed(node, topic)), ("STRING", names))


def expiry(node, client, topic, names):
    """A producer in another shard keeps the topic for longer than one with a longer timeout and no client."""
    witness = f"{topic}_witness"
    create(node, witness, 2)
    with contextlib.closing(client.create_producer(names[1])):
        for name, seconds in [(topic, 0), (witness, 3)]:
            node.call("POST", f"{topic_path(name)}/subscriptionExpirationTime", 0.001)
            policy = {"deleteWhileInactive": True, "maxInactiveDurationSeconds": seconds}
            node.call("POST", f"{topic_path(name)}/inactiveTopicPolicies", policy)
        until("the unused topic is deleted", lambda: not listed(node, witness))
        until("the subscriptions expire", lambda: node.get(f"{topic_path(topic)}/subscriptions") == [])
        same(listed(node, topic), names)
    until("the topic is deleted", lambda: node.ask("GET", f"{topic_path(topic)}/partitions").status == 404)
    same(listed(node, topic), [])


def namespace(cluster, client):
    node, path, topic = cluster.nodes[0], "/admin/v2/namespaces/public/auto", "persistent://public/auto/t"
    policy = {"allowAutoTopicCreation": True, "topicType": "partitioned", "defaultNumPartitions": 4}
    node.call("POST", f"{path}/autoTopicCreation", policy)
    # The home has the policy once it has answered an admin request.
    same(node.ask("GET", f"{topic_path(topic)}/partitions").status, 404)
    subscribe(client, topic).close()
    names = partitions_of(topic, 4)
    same(len(set(shards_of(cluster, names))), 4)
    node.call("POST", f"{path}/messageTTL", 600)
    same(each(node, names, "messageTTL?applied=true"), [600] * 4)
    send_each(client, names, 1)
    node.call("POST", f"{path}/clearBacklog")
    same([backlog(node, name) for name in names], [0] * 4)
    same(node.ask("DELETE", path).status, 409)
    node.call("DELETE", f"{path}?force=true")
    same((listed(node, topic), node.ask("GET", path).status), ([], 404))


def topic_limit(cluster, client):
    node, names = cluster.nodes[0], [f"persistent://public/few/t{index}" for index in range(6)]
    node.call("POST", "/admin/v2/namespaces/public/few/maxTopicsPerNamespace", 5)
    create(node, names[0], 4)
    same([node.ask("PUT", topic_path(it)).status for it in names[1:]], [204, 409, 409, 409, 409])
    refuses(pulsar.NotAllowedError, lambda: client.create_producer(names[2]))
    node.call("DELETE", topic_path(names[1]))
    client.create_producer(names[2]).close()


def namesake(cluster, client):
    """A topic that becomes a partition keeps its messages, so its parent is not spread."""
    node, topic = cluster.nodes[0], f"{DEFAULT}/namesake"
    names = partitions_of(topic, 3)
    node.call("PUT", topic_path(names[1]))
    node.call("PUT", f"{topic_path(names[1])}/subscription/s")
    send(client, names[1], numbers(1))
    create(node, topic, 3)
    same((len(set(shards_of(cluster, names))), read(client, names[1])), (1, numbers(1)))


def non_persistent(cluster, client):
    topic = "non-persistent://public/default/fleeting"
    cluster.nodes[0].call("PUT", f"{topic_path(topic)}/partitions", 3)
    names = partitions_of(topic, 3)
    same(len(set(shards_of(cluster, names))), 3)
    client.create_producer(topic, schema=pulsar.schema.StringSchema()).close()
    same({node.get(schema_path(topic))["type"] for node in cluster.nodes}, {"STRING"})
    with contextlib.closing(subscribe(client, topic)) as consumer:
        send_each(client, names, 1)
        same(sorted(receive(consumer).topic_name() for _ in names), names)


def schema_redirect(cluster, _client):
    """The request goes to the home of the non-persistent topic, not to that of the persistent name."""
    topic = "non-persistent://public/default/fleeting"
    owner = cluster.owner(topic)
    other = next(node for node in cluster.nodes if node is not owner)
    redirect = request("GET", other.admin_url + schema_path(topic))
    same((redirect.status, request("GET", redirect.location).json()["type"]), (307, "STRING"))


def mutual_calls(cluster, _client):
    """Every shard is a home that waits for all others, in one namespace."""
    node, topics = cluster.nodes[0], [cluster.topic_on(shard, "mutual") for shard in range(6)]
    for method, count in [("PUT", 6), ("POST", 70), ("DELETE", 0)]:
        statuses = [begin(node, method, topic, count) for topic in topics]
        same([it.result() for it in statuses], [204] * 6)
        same([len(listed(node, topic)) for topic in topics], [count] * 6)


def takeover(cluster, client):
    topic, home, _ = across_nodes(cluster, "takeover")
    names = partitions_of(topic, COUNT)
    create(home, topic, COUNT)
    home.call("POST", f"{topic_path(topic)}/maxProducersPerTopic", 7)
    send_each(client, names, 1)
    cluster.restart_wiped()
    cluster.wait_even()
    same(listed(home, topic), names)
    same(len(listed(home, "non-persistent://public/default/fleeting")), 3)
    same(each(home, names, "maxProducersPerTopic?applied=true"), [7] * COUNT)
    same([read(client, name) for name in names], [numbers(1)] * COUNT)

"""The Python client in the harness's own process, for scenarios without load."""

import contextlib

import pulsar
from cluster import service_url
from node import topic_path
from waiting import PATIENCE_S, until


def connect(nodes):
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    return contextlib.closing(pulsar.Client(service_url(nodes), operation_timeout_seconds=PATIENCE_S, logger=logger))


def subscribe(client, topic, name="s"):
    return client.subscribe(
        topic,
        name,
        pulsar.ConsumerType.Shared,
        initial_position=pulsar.InitialPosition.Earliest,
        negative_ack_redelivery_delay_ms=100,
    )


def send(client, topic, payloads):
    producer = client.create_producer(topic, send_timeout_millis=PATIENCE_S * 1000)
    for payload in payloads:
        producer.send(payload)
    producer.close()


def receive(consumer):
    return consumer.receive(PATIENCE_S * 1000)


def read(client, topic, name="s"):
    """The backlog of a subscription to an unpartitioned topic, up to a marker that is sent behind it."""
    consumer = client.subscribe(topic, name, initial_position=pulsar.InitialPosition.Earliest)
    send(client, topic, [b"end"])
    found = {}
    # By id, since a shard that moves sends unacked messages again.
    while (message := receive(consumer)).data() != b"end":
        found[str(message.message_id())] = message.data()
    consumer.close()
    return list(found.values())


def ack_only(client, node, topic, count, acked):
    """Receives `count` messages on the subscription `s`, and returns once the owner has the acks of those in `acked`."""
    consumer = subscribe(client, topic)
    for _ in range(count):
        if (message := receive(consumer)).data() in acked:
            consumer.acknowledge(message)
    until(f"the acks in {topic} arrive", lambda: backlog(node, topic) == count - len(acked))
    consumer.close()


def backlog(node, topic):
    return node.get(f"{topic_path(topic)}/stats")["subscriptions"]["s"]["msgBacklog"]


def numbers(*values):
    return [b"%d" % value for value in values]


def same(found, expected):
    assert found == expected, f"found {found!r:.300}, expected {expected!r:.300}"

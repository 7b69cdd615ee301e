"""Seeks, readers and table views of the Python client.

    seeks.py URL [SCENARIO...]
"""
import sys
import time
from itertools import pairwise

from pulsar import MessageId
from pulsar.schema import BytesSchema
from scenarios import data, name, receive, run


def seek_to_a_publish_timestamp(client):
    topic = name("time")
    consumer = client.subscribe(topic, "s")
    client.subscribe(topic, "keeper")
    # Batching holds each message back, so it is stored well after its publish time.
    producer = client.create_producer(topic, batching_enabled=True, batching_max_publish_delay_ms=60_000)
    for i in range(10):
        producer.send_async(b"%d" % i, lambda *_: None)
        time.sleep(0.01)
        producer.flush()
    messages = receive(consumer, 10, ack=False)
    for before, message in pairwise(messages):
        for ms in (message.publish_timestamp(), before.publish_timestamp() + 1):
            consumer.seek(ms)
            got = data(receive(consumer, 1, ack=False))
            assert got == [message.data()], f"{got} instead of {message.data()}"


def seek_back_without_retention(client):
    topic = name("tail")
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    sent = [b"%d" % i for i in range(10)]
    ids = [producer.send(payload) for payload in sent]
    consumer.seek(ids[8])
    consumer.seek(MessageId.earliest)
    for payload in sent:
        assert data(receive(consumer, 1)) == [payload]


def nothing_is_available_once_all_is_acked(client):
    topic = name("acked")
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    for i in range(3):
        producer.send(b"old", partition_key=f"k{i}")
    receive(consumer, 3)
    consumer.close()
    reader = client.create_reader(topic, MessageId.earliest)
    assert not reader.has_message_available()
    assert len(client.create_table_view(topic, schema=BytesSchema())) == 0
    producer.send(b"new", partition_key="k")
    assert reader.has_message_available()
    assert reader.read_next(60_000).data() == b"new"
    assert not reader.has_message_available()


run([seek_to_a_publish_timestamp, seek_back_without_retention, nothing_is_available_once_all_is_acked],
    sys.argv[1], sys.argv[2:])

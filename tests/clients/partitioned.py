"""Topics with partitions, made over HTTP and by asking for them, as the Python client uses them.

    partitioned.py URL ADMIN before|after

The server makes topics that are asked for with 3 partitions: --default-partitions 3. `after` is run on what
`before` has left, after a restart.
"""
import json
import re
import sys
import urllib.error
import urllib.request

from pulsar import ConsumerType, InitialPosition

from scenarios import Client, data, name, nothing_more, receive, run, spread

URL, ADMIN, WHEN = sys.argv[1:4]


def ask(method, topic, body=None):
    """Status and answer of a request about the partitions of a topic."""
    url = f"{ADMIN}/admin/v2/persistent/public/default/{topic}/partitions"
    request = urllib.request.Request(url, None if body is None else body.encode(), method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            text = answer.read().decode()
            return answer.status, json.loads(text) if text else None
    except urllib.error.HTTPError as error:
        return error.code, None


def operators(client):
    topic = name("made")
    assert ask("PUT", topic, "4") == (204, None)
    assert ask("PUT", topic, "4")[0] == 409
    assert ask("GET", topic) == (200, {"partitions": 4})
    assert len(client.get_topic_partitions(topic)) == 4
    assert ask("POST", topic, '"6"') == (204, None)
    assert ask("POST", topic, "2")[0] == 412
    assert len(client.get_topic_partitions(topic)) == 6
    producer = client.create_producer(topic)
    assert ask("DELETE", topic)[0] == 412
    producer.close()
    assert ask("DELETE", topic) == (204, None)
    # The client can ask for a topic's partitions once more after the close, which creates it again.
    unseen = name("made")
    assert ask("PUT", unseen, "4") == (204, None)
    assert ask("DELETE", unseen) == (204, None)
    assert ask("DELETE", unseen)[0] == 404


def round_robin(client):
    topic = name("parted")
    consumer = client.subscribe(topic, "s", ConsumerType.Shared)
    producer = client.create_producer(topic)
    ids = [producer.send(b"%d" % i) for i in range(30)]
    assert {i.partition() for i in ids} == {0, 1, 2}
    got = receive(consumer, 30)
    assert sorted(map(int, data(got))) == list(range(30))
    assert sorted(map(str, (m.message_id() for m in got))) == sorted(map(str, ids))
    assert {m.topic_name()[-1] for m in got} == {"0", "1", "2"}


def keys(client):
    """What has one key is in one partition, in order."""
    topic = name("keyed")
    consumer = client.subscribe(topic, "s", ConsumerType.KeyShared)
    producer = client.create_producer(topic)
    for i in range(60):
        producer.send(b"%d" % i, partition_key=f"k{i % 7}")
    of_key, where = {}, {}
    for message in receive(consumer, 60):
        of_key.setdefault(message.partition_key(), []).append(int(message.data()))
        where.setdefault(message.partition_key(), set()).add(message.message_id().partition())
    assert all(of_key[key] == sorted(of_key[key]) for key in of_key) and len(of_key) == 7
    assert all(len(partitions) == 1 for partitions in where.values())


def failover(client):
    """Each partition has its own active consumer, once nobody has come or gone for a while."""
    topic = name("failover")
    consumers = [client.subscribe(topic, "s", ConsumerType.Failover, consumer_name=n) for n in "abc"]
    producer = client.create_producer(topic)
    got, sent = [[], [], []], 0
    while not all(got):
        assert sent < 90, got
        for _ in range(3):
            producer.send(b"%d" % sent)
            sent += 1
        while missing := set(range(sent)).difference(*got):
            for mine, more in zip(got, spread(consumers, len(missing))):
                mine += map(int, data(more))
    # Until here a late ack has a message come twice, as its partition changes hands; from here on none does.
    for number in range(sent, sent + 9):
        producer.send(b"%d" % number)
    for consumer, mine in zip(consumers, got):
        mine.clear()
        while len(mine) < 3:
            mine += [number for number in map(int, data(receive(consumer, 1))) if number >= sent]
        nothing_more(consumer)
    assert sorted(sum(got, [])) == list(range(sent, sent + 9)), got


def one_partition(client):
    topic = name("one")
    producer = client.create_producer(topic)
    consumer = client.subscribe(topic + "-partition-1", "s", initial_position=InitialPosition.Earliest)
    ids = [producer.send(b"%d" % i) for i in range(9)]
    expected = [b"%d" % i for i in range(9) if ids[i].partition() == 1]
    assert data(receive(consumer, len(expected))) == expected


def regex(client):
    stem = name("re")
    producers = [client.create_producer(f"{stem}-{i}") for i in range(2)]
    consumer = client.subscribe(re.compile(f"persistent://public/default/{stem}-.*"), "s")
    for i in range(6):
        for number, producer in enumerate(producers):
            producer.send(b"%d" % (10 * number + i))
    assert sorted(map(int, data(receive(consumer, 12)))) == [*range(6), *range(10, 16)]


def raised(client):
    """A subscription receives what is sent to partitions that were added while it had no consumer."""
    topic = name("raised")
    assert ask("PUT", topic, "1") == (204, None)
    client.subscribe(topic, "s").close()
    assert ask("POST", topic, "4") == (204, None)
    producer = client.create_producer(topic)
    assert {producer.send(b"%d" % i).partition() for i in range(100)} == {0, 1, 2, 3}
    assert sorted(map(int, data(receive(client.subscribe(topic, "s"), 100)))) == list(range(100))


def unused_partitions_match_patterns(client):
    """With lookups over the binary protocol and over HTTP."""
    topic = name("unused")
    assert ask("PUT", topic, "4") == (204, None)
    over_http = Client(ADMIN)
    pattern = re.compile(f"persistent://public/default/{topic}.*")
    consumers = [over_http.subscribe(pattern, "http"), client.subscribe(pattern, "binary")]
    producer = client.create_producer(topic)
    for i in range(12):
        producer.send(b"%d" % i)
    for consumer in consumers:
        assert sorted(map(int, data(receive(consumer, 12)))) == list(range(12))
    over_http.close()


def kept(client):
    consumer = client.subscribe("kept", "s", ConsumerType.Shared)
    if WHEN == "before":
        producer = client.create_producer("kept")
        for i in range(30):
            producer.send(b"%d" % i)
    else:
        assert ask("GET", "kept") == (200, {"partitions": 3})
        assert sorted(map(int, data(receive(consumer, 30)))) == list(range(30))
    consumer.close()


BEFORE = [operators, round_robin, keys, failover, one_partition, regex, raised, unused_partitions_match_patterns, kept]

run(BEFORE if WHEN == "before" else [kept], URL, sys.argv[4:])

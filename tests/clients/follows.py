"""Sends and receives while its topic moves: nothing is lost, doubled or out of order, and after each move
producer and consumers are on the port of the new owner.

    follows.py URL ADMIN MOVES [SCENARIO...]
"""
import json
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pulsar
from pulsar import ConsumerType

from scenarios import name, nothing_more, run

URL, ADMIN, MOVES = sys.argv[1], sys.argv[2], int(sys.argv[3])
UNDER_WAY = 1_000


def move(topic, consumers):
    """Moves it again and again, each time when all its clients have followed."""
    path = f"{ADMIN}/admin/v2/persistent/public/default/{topic}"
    sent = 0
    for _ in range(MOVES):
        urllib.request.urlopen(urllib.request.Request(f"{path}/unload", method="PUT"))
        until = time.monotonic() + 60
        while True:
            stats = json.load(urllib.request.urlopen(f"{path}/stats"))
            there = len(stats["publishers"]), len(stats["subscriptions"]["s"]["consumers"]), stats["pelton"]["clientsThroughMesh"]
            if there == (1, consumers, 0) and stats["msgInCounter"] > sent + UNDER_WAY:
                break
            assert time.monotonic() < until, f"they do not follow: {stats}"
            time.sleep(0.01)
        sent = stats["msgInCounter"]


def follow(client, kind, consumers, keys, **options):
    topic, room, got, results = name("follows"), threading.Semaphore(UNDER_WAY), [], set()

    def take(consumer, message):
        got.append(int(message.data()))
        consumer.acknowledge(message)
        room.release()

    listeners = [client.subscribe(topic, "s", consumer_type=kind, message_listener=take) for _ in range(consumers)]
    producer = client.create_producer(topic, block_if_queue_full=True, **options)
    mover, sent = ThreadPoolExecutor().submit(move, topic, consumers), 0
    while not mover.done():
        assert room.acquire(timeout=60), f"{len(got)} of {sent} have come"
        producer.send_async(b"%d" % sent, lambda result, _id: results.add(result), partition_key=str(sent % keys))
        sent += 1
    mover.result()
    for _ in range(UNDER_WAY):
        assert room.acquire(timeout=60), f"{len(got)} of {sent} have come"
    for listener in listeners:
        listener.close()
    nothing_more(client.subscribe(topic, "s"))
    assert results == {pulsar.Result.Ok}, results
    assert sorted(got) == list(range(sent)), f"{sent - len(set(got))} lost, {len(got) - len(set(got))} doubled"
    for key in range(keys):
        assert [n for n in got if n % keys == key] == list(range(key, sent, keys)), "out of order"
    print(f"     {MOVES} moves followed, {sent} messages: 0 lost, 0 doubled, order kept")


def exclusive(client):
    follow(client, ConsumerType.Exclusive, 1, 1)


def batches(client):
    follow(client, ConsumerType.Exclusive, 1, 1, batching_enabled=True, batching_max_messages=20)


def key_shared(client):
    follow(client, ConsumerType.KeyShared, 3, 16)


run([exclusive, batches, key_shared], URL, sys.argv[4:])

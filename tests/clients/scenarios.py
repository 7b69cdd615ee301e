"""What the scenarios share: names, receiving, and a run of all of them.

The client's own wheel may abort at the end of the interpreter, so the process leaves by os._exit.
"""
import os
import sys
import time
import uuid

import pulsar


def name(kind):
    return f"{kind}-{uuid.uuid4().hex[:8]}"


def receive(consumer, count, ack=True):
    got = []
    for _ in range(count):
        message = consumer.receive(60_000)
        got.append(message)
        if ack:
            consumer.acknowledge(message)
    return got


def arrived(consumer):
    """Acknowledges and yields what comes, until nothing does for half a second."""
    while True:
        try:
            message = consumer.receive(500)
        except pulsar.Timeout:
            return
        consumer.acknowledge(message)
        yield message


def spread(consumers, count):
    """What each of them gets, once they have `count` messages together; with whatever comes on top."""
    got, until = [[] for _ in consumers], time.monotonic() + 60
    while sum(map(len, got)) < count:
        assert time.monotonic() < until, f"{sum(map(len, got))} of {count} have come"
        for mine, consumer in zip(got, consumers):
            mine += arrived(consumer)
    return got


def nothing_more(consumer, ms=300):
    try:
        message = consumer.receive(ms)
    except pulsar.Timeout:
        return
    raise AssertionError(f"got {message.data()!r} too")


def data(messages):
    return [message.data() for message in messages]


def run(scenarios, url, wanted=()):
    """Prints one line per scenario and ends with 1 if any did not hold."""
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    client = pulsar.Client(url, operation_timeout_seconds=60, logger=logger)
    failed = 0
    for scenario in scenarios:
        if wanted and scenario.__name__ not in wanted:
            continue
        try:
            scenario(client)
            print("ok  ", scenario.__name__, flush=True)
        except Exception as error:
            failed += 1
            print("FAIL", scenario.__name__, type(error).__name__, error, flush=True)
    client.close()
    sys.stdout.flush()
    os._exit(1 if failed else 0)

"""What the scenarios share: a client, names, receiving, and a run of all of them.

The client's own wheel may abort at the end of the interpreter, so the process leaves by os._exit.
"""
import faulthandler
import os
import signal
import sys
import time
import uuid

import pulsar

# A script that hangs is ended with this signal, and then prints where each of its threads is.
faulthandler.register(signal.SIGTERM, chain=True)


class Client(pulsar.Client):
    """Logs only errors. Its timeouts are long enough for an overloaded host, and only end a hang."""

    def __init__(self, url, operation_timeout_seconds=60, **options):
        logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
        super().__init__(url, operation_timeout_seconds=operation_timeout_seconds, connection_timeout_ms=60_000,
                         logger=logger, **options)

    def create_producer(self, topic, send_timeout_millis=60_000, **options):
        return super().create_producer(topic, send_timeout_millis=send_timeout_millis, **options)


def until(what, holds, sleep=time.sleep):
    """Calls `holds` until its result is true, and returns that."""
    deadline = time.monotonic() + 60
    while not (result := holds()):
        assert time.monotonic() < deadline, f"not so after 60 s: {what}"
        sleep(0.05)
    return result


def name(kind):
    return f"{kind}-{uuid.uuid4().hex[:8]}"


def receive(consumer, count, ack=True):
    got = []
    for _ in range(count):
        # Without a timeout, the client overlooks a message that arrives just as the call begins, and waits for the next.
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
    got, deadline = [[] for _ in consumers], time.monotonic() + 60
    while sum(map(len, got)) < count:
        assert time.monotonic() < deadline, f"{sum(map(len, got))} of {count} have come"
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
    client = Client(url)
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

"""The unmodified Python client, in a process of its own, which records what it sees.

    load.py HISTORY URL NAME ROLES TOPIC...

ROLES is a comma-separated list of `fill` (begin with a backlog), `produce` (as NAME, until SIGTERM), `consume` and `read`.
With `slow`, it produces one message a second. Every second topic gets batches, or with `batched`, every topic.
"""

import contextlib
import itertools
import os
import random
import signal
import sys
import threading
import time
import traceback

import pulsar
from history import History

LIVE, AUDIT = "live", "audit"
FILL_MESSAGES, SMALL_BYTES, LARGE_BYTES = 100, 100, 32 << 10
INTERVAL_S, WINDOW = 0.02, 200
END = b"end"


def payload(topic, producer, number, size):
    head = f"{producer} {number} "
    return head.encode() + random.Random(topic + head).randbytes(size)


class Load:
    def __init__(self, history, url):
        self._history = history
        self._client = pulsar.Client(
            url, operation_timeout_seconds=90, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Info)
        )
        self.stopping = threading.Event()

    def produce(self, topic, name, fill, interval_s, is_batched):
        producer = self._client.create_producer(
            topic,
            producer_name=name,
            send_timeout_millis=0,
            batching_enabled=is_batched,
            batching_max_publish_delay_ms=50,
        )
        window = threading.Semaphore(WINDOW)

        def answered(number, result, message_id):
            if result == pulsar.Result.Ok:
                self._history.record("receipted", topic, name, number, id_of(message_id))
            else:
                print(f"{topic}: send {number} failed: {result}", flush=True)
                self._history.record("refused", topic, name, number)
            window.release()

        for number in itertools.count():
            window.acquire()
            if self.stopping.wait(0 if number < fill else interval_s):
                break
            size = LARGE_BYTES if number < fill or number % 10 == 0 else SMALL_BYTES
            self._history.record("sent", topic, name, number)
            producer.send_async(
                payload(topic, name, number, size),
                lambda *answer, number=number: answered(number, *answer),
                sequence_id=number,
            )
        self._history.record("stopped", topic, name)
        # A producer that is dropped fails its pending sends.
        threading.Event().wait()

    def consume(self, topic):
        consumer = self._client.subscribe(topic, LIVE)
        while True:
            message = _receive(consumer)
            self._record("delivered", topic, message)
            consumer.acknowledge(message)

    def read(self, topic, name):
        """Reads the untouched subscription, up to a marker that is sent behind everything else."""
        consumer = self._client.subscribe(topic, AUDIT)
        self._client.create_producer(topic, producer_name=name, send_timeout_millis=0).send(END)
        while (message := _receive(consumer)).data() != END:
            self._record("read", topic, message)
        self._history.record("ended", topic)

    def _record(self, kind, topic, message):
        try:
            producer, number, rest = message.data().split(b" ", 2)
            producer, number = producer.decode(), int(number)
            is_whole = len(rest) in (SMALL_BYTES, LARGE_BYTES) and message.data() == payload(
                topic, producer, number, len(rest)
            )
        except ValueError:
            is_whole = False
        if is_whole:
            self._history.record(kind, topic, producer, number, id_of(message.message_id()))
        else:
            self._history.record("damaged", topic, id=id_of(message.message_id()))


def _receive(consumer):
    """Without a timeout the client receives asynchronously, and then sometimes swaps two messages of one batch."""
    while True:
        with contextlib.suppress(pulsar.Timeout):
            return consumer.receive(1_000)


def id_of(message_id):
    if message_id.entry_id() < 0:
        return None
    return message_id.ledger_id(), message_id.entry_id(), message_id.batch_index()


def _crash(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main(path, url, name, roles, *topics):
    threading.excepthook = _crash
    load, roles = Load(History(path), url), roles.split(",")
    signal.signal(signal.SIGTERM, lambda *_: load.stopping.set())
    interval_s = 1 if "slow" in roles else INTERVAL_S
    for index, topic in enumerate(topics):
        is_batched = "batched" in roles or index % 2 == 1
        jobs = {
            "produce": (load.produce, topic, name, FILL_MESSAGES if "fill" in roles else 0, interval_s, is_batched),
            "consume": (load.consume, topic),
            "read": (load.read, topic, name),
        }
        for role, (job, *arguments) in jobs.items():
            if role in roles:
                threading.Thread(target=job, args=arguments).start()
    while True:
        time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])

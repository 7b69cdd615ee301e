"""Every receipted message arrives, whatever the Python client resends.

    resends.py PELTON [SCENARIO...]

Starts its own server behind a proxy. The proxy drops a chosen receipt and cuts the connection, so the
client resends exactly the chunks under test.
"""
import contextlib
import itertools
import json
import os
import queue
import socket
import subprocess
import sys
import tempfile
import threading
import traceback
import urllib.request
from datetime import timedelta

import pulsar
from scenarios import Client, data, name, nothing_more, receive, until

SEND, SEND_RECEIPT = 6, 7
CHUNK_BYTES = 4096
CHUNKS = 4


class Server:
    def __init__(self, directory, message_bytes=CHUNK_BYTES, flags=""):
        self.directory, self.message_bytes, self.flags = directory, message_bytes, flags
        self.running = threading.Event()
        self.start()

    def start(self):
        flags = "--listen 127.0.0.1:0 --admin 127.0.0.1:0 --shard-port-base 0"
        flags += f" --max-message-bytes {self.message_bytes} {self.flags}"
        command = [sys.argv[1], "serve", "--data", self.directory, "--shards", "2", "--balance=false", *flags.split()]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        _, *self.urls, self.admin = self.process.stdout.readline().split()
        self.running.set()

    def kill(self):
        self.running.clear()
        self.process.kill()
        self.process.wait()

    def request(self, method, path, body=None):
        url = f"{self.admin}/admin/v2/persistent/public/default/{path}"
        body = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(urllib.request.Request(url, body, method=method), timeout=60) as response:
            return response.read()

    def topic(self, deduplication):
        topic = name("resends")
        self.request("PUT", topic)
        self.request("PUT", f"{topic}/subscription/s")
        self.request("POST", f"{topic}/deduplicationEnabled", deduplication)
        return topic


def frames(sock):
    """Yields the command type and the bytes of each frame."""
    with contextlib.suppress(OSError), sock.makefile("rb") as stream:
        while len(size := stream.read(4)) == 4:
            frame = size + stream.read(int.from_bytes(size, "big"))
            yield frame[9], frame


class Proxy:
    """Its first producing connection forwards `stored` SENDs and `receipted` receipts, runs `fault` and ends."""

    def __init__(self, server, stored, receipted, fault):
        self.server, self.stored, self.receipted, self.fault = server, stored, receipted, fault
        self.cut = threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"pulsar://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            self.server.running.wait()
            server = socket.create_connection(("127.0.0.1", int(self.server.urls[0].rsplit(":", 1)[1])))
            for direction in (self.upstream, self.downstream):
                threading.Thread(target=direction, args=(client, server, self.cut.is_set()), daemon=True).start()

    def upstream(self, client, server, is_transparent):
        sends = 0
        with contextlib.suppress(OSError):
            for kind, frame in frames(client):
                sends += kind == SEND
                if is_transparent or sends <= self.stored:
                    server.sendall(frame)

    def downstream(self, client, server, is_transparent):
        receipts = 0
        for kind, frame in frames(server):
            receipts += kind == SEND_RECEIPT
            if is_transparent or receipts <= self.receipted:
                for url in self.server.urls:
                    assert len(url) == len(self.url), "lookup answers are rewritten in place"
                    frame = frame.replace(url.encode(), self.url.encode())
                client.sendall(frame)
            elif receipts == self.stored:
                server.shutdown(socket.SHUT_RDWR)
                self.fault()
                self.cut.set()
                break
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)


def connect(url):
    return contextlib.closing(Client(url))


def chunking_producer(client, topic):
    return client.create_producer(topic, producer_name="p", chunking_enabled=True)


def large(seed):
    return bytes((seed + i) % 251 for i in range(CHUNK_BYTES * (CHUNKS - 1) + 100))


def expect(server, topic, messages):
    with connect(server.urls[0]) as client:
        consumer = client.subscribe(topic, "s", consumer_type=pulsar.ConsumerType.Shared)
        client.create_producer(topic).send(b"end")
        got = list(iter(lambda: receive(consumer, 1)[0].data(), b"end"))
        assert got == messages, f"{len(got)} of {len(messages)} messages arrived"


def interrupted(server, fault):
    for deduplication in (True, False):
        for stored, receipted in [(2, 1), (1, 0), (3, 0), (4, 2), (6, 3)]:
            topic, sent, results = server.topic(deduplication), [large(0), large(1)], queue.Queue()
            proxy = Proxy(server, stored, receipted, lambda topic=topic: fault(topic))
            with connect(proxy.url) as client:
                producer = chunking_producer(client, topic)
                for message in sent:
                    producer.send_async(message, lambda result, _, results=results: results.put(result))
                assert [results.get(timeout=90) for _ in sent] == [pulsar.Result.Ok] * 2
            assert proxy.cut.is_set()
            expect(server, topic, sent)


def reconnect(server):
    interrupted(server, lambda _: None)


def kill(server):
    interrupted(server, lambda _: (server.kill(), server.start()))


def move_and_kill(server):
    interrupted(server, lambda topic: (server.request("PUT", f"{topic}/unload"), server.kill(), server.start()))


def reused_sequence(server):
    """A producer dies within a message. Its successor sends another one with the same sequence id."""
    topic, abandoned = server.topic(True), threading.Event()
    proxy = Proxy(server, 2, 1, lambda: (abandoned.set(), threading.Event().wait()))
    old = Client(proxy.url)
    producer = chunking_producer(old, topic)
    producer.send_async(large(0), None)
    assert abandoned.wait(60)
    old.shutdown()
    until("the producer's name is free", lambda: not json.loads(server.request("GET", f"{topic}/stats"))["publishers"])
    proxy = Proxy(server, 3, 1, lambda: (server.kill(), server.start()))
    with connect(proxy.url) as client:
        chunking_producer(client, topic).send(large(1) * 2)
    expect(server, topic, [large(1) * 2])


def permanent_refusal(server):
    """Only the refused message fails, even without a send timeout."""
    limits = [("delayedDelivery", {"active": True, "maxDeliveryDelayInMillis": 1000}), ("messageTTL", 600)]
    for deduplication, (policy, limit) in itertools.product((True, False), limits):
        topic, results = server.topic(deduplication), queue.Queue()
        server.request("POST", f"{topic}/{policy}", limit)
        with connect(server.urls[0]) as client:
            consumer = client.subscribe(topic, "s")
            producer = client.create_producer(topic, send_timeout_millis=0)
            for message, delay in [(b"a", None), (b"late", timedelta(hours=1)), (b"b", None)]:
                producer.send_async(message, lambda result, _, to=results: to.put(result), deliver_after=delay)
            assert [results.get(timeout=60) == pulsar.Result.Ok for _ in range(3)] == [True, False, True]
            assert data(receive(consumer, 2)) == [b"a", b"b"]
            nothing_more(consumer)


def full_log(_):
    """A send times out while the log cannot grow, and the producer recovers afterwards."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        server, results = Server(directory, 5 << 20), queue.Queue()
        cleanup.callback(server.kill)
        client = cleanup.enter_context(connect(server.urls[0]))
        producer = client.create_producer(server.topic(True), send_timeout_millis=3000)

        def send(size=3 << 20):
            producer.send_async(bytes(size), lambda result, _: results.put(result))
            return results.get(timeout=90)

        # On a slow host, any send can exceed this producer's timeout.
        until("a first send succeeds", lambda: send(5) == pulsar.Result.Ok)
        # A folder with the name of a future segment makes the creation of that segment fail.
        segments = [f"{directory}/shard-{shard}/seg-{n:016x}.log" for shard in range(2) for n in range(256)]
        obstacles = []
        for path in segments:
            # The server may be creating spare segments right now.
            with contextlib.suppress(FileExistsError):
                os.mkdir(path)
                obstacles.append(path)
        assert any(send() == pulsar.Result.Timeout for _ in range(100))
        for path in obstacles:
            os.rmdir(path)
        assert any(send() == pulsar.Result.Ok for _ in range(30))


def own_backlog(_: Server) -> None:
    """One connection fills a memory topic, and its acks are behind the sends that wait for them."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        server, results = Server(directory, 1 << 20, "--durability memory --memory-limit 128MiB"), queue.Queue()
        cleanup.callback(server.kill)
        client = cleanup.enter_context(connect(server.urls[0]))
        topic, count = server.topic(False), 1000
        consumer, producer = client.subscribe(topic, "s", receiver_queue_size=10), client.create_producer(topic)
        for number in range(count):
            producer.send_async(b"%05d" % number * 20_000, lambda result, _: results.put(result))
        for number in range(count):
            message = receive(consumer, 1)[0]
            assert int(message.data()[:5]) == number
            consumer.acknowledge(message)
        assert {results.get(timeout=60) for _ in range(count)} == {pulsar.Result.Ok}


def partly_duplicate(server: Server) -> None:
    """The client states only the first id of a batch. A longer batch with that start fails, and the next one is stored."""
    topic, results = server.topic(True), queue.Queue()
    with connect(server.urls[0]) as client:
        for numbers, is_accepted in [((1, 2), True), ((1, 2), True), ((1, 2, 3), False), ((3, 4), True)]:
            producer = client.create_producer(topic, producer_name="p", batching_enabled=True, batching_max_messages=len(numbers),
                                              batching_max_publish_delay_ms=600_000)
            for number in numbers:
                producer.send_async(b"%d" % number, lambda result, _: results.put(result), sequence_id=number)
            assert {results.get(timeout=60) == pulsar.Result.Ok for _ in numbers} == {is_accepted}, numbers
            producer.close()
    expect(server, topic, [b"1", b"2", b"3", b"4"])


def main():
    failed = False
    with tempfile.TemporaryDirectory() as directory:
        server = Server(directory)
        try:
            for scenario in [reconnect, kill, move_and_kill, reused_sequence, permanent_refusal, full_log, own_backlog, partly_duplicate]:
                if sys.argv[2:] and scenario.__name__ not in sys.argv[2:]:
                    continue
                try:
                    scenario(server)
                    print("ok  ", scenario.__name__, flush=True)
                except Exception:  # noqa: BLE001 (report it and run the other scenarios)
                    failed = True
                    print("FAIL", scenario.__name__, traceback.format_exc(limit=-1), flush=True)
        finally:
            server.kill()
    # The client library may abort while the interpreter exits.
    os._exit(failed)


main()

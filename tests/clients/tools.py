"""`pelton consume` and `produce` with the Python client, and `pelton top` in tmux.

tools.py PELTON URL ADMIN
"""

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time

import pulsar

PELTON, URL, ADMIN = sys.argv[1:]
os.environ.update(PELTON_URL=URL, PELTON_ADMIN_URL=ADMIN)
# tmux detaches from this process, so only the `finally` below can end it.
signal.signal(signal.SIGTERM, signal.default_int_handler)
client = pulsar.Client(URL, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))


def pelton(*args):
    return subprocess.run([PELTON, *args], capture_output=True, check=True, timeout=60).stdout


def compressed_batches_are_consumed_in_parts():
    for name in "LZ4", "ZLib", "ZSTD", "SNAPPY":
        producer = client.create_producer(
            name,
            compression_type=getattr(pulsar.CompressionType, name),
            batching_enabled=True,
            batching_max_publish_delay_ms=60_000,
        )
        for number in range(100):
            producer.send_async(b"%d" % number, lambda *_: None)
        producer.flush()
        printed = b"".join(pelton("consume", name, "-s", "s", "-n", count) for count in ("70", "30"))
        assert printed.split() == [b"%d" % number for number in range(100)], printed
        assert json.loads(pelton("subscriptions", "list", name, "--json"))["s"]["msgBacklog"] == 0


def chunks_are_joined():
    payload = os.urandom(6 << 20)
    client.create_producer("chunks", chunking_enabled=True).send(payload)
    assert pelton("consume", "chunks", "-s", "s", "-n", "1") == payload + b"\n"
    assert json.loads(pelton("subscriptions", "list", "chunks", "--json"))["s"]["msgBacklog"] == 0


def the_client_reads_what_produce_sent():
    consumer = client.subscribe("produced", "s")
    pelton("produce", "produced", "é", "--key", "k", "--property", "a=b=c")
    message = consumer.receive(30_000)
    assert (message.data().decode(), message.partition_key(), message.properties()) == ("é", "k", {"a": "b=c"})
    consumer.acknowledge(message)
    consumer.close()


def top_works_in_a_terminal(socket):
    def tmux(*args):
        return subprocess.run(["tmux", "-u", "-S", socket, *args], capture_output=True, text=True, check=True).stdout

    def screen_with(*texts, without="\0"):
        deadline = time.monotonic() + 60
        while True:
            screen = tmux("capture-pane", "-p")
            if all(text in screen for text in texts) and without not in screen:
                return screen
            assert time.monotonic() < deadline, (texts, screen)
            time.sleep(0.05)

    pelton("topics", "create", "late\u202e")
    pelton("subscriptions", "create", "late\u202e", "billing")
    pelton("produce", "late\u202e", "\x1b]0;title\x07", "two")
    script = f'{shlex.quote(PELTON)} top; echo "exit $?"; {shlex.quote(PELTON)} consume "$0" -n 1; sleep 600'
    tmux("new-session", "-d", "-x", "100", "-y", "30", "sh", "-c", script, "late\u202e")
    try:
        screen = screen_with("STUCK", "TURN P99", "chunks", "no consumer")
        first = screen.split("WAITS FOR")[1].splitlines()[1].split()
        assert first[:2] == [r"late\u{202e}", "billing"] and first[5] == "2", screen
        tmux("send-keys", "/", "c", "h", "u", "Enter")
        screen_with("default/chunks: shard", "1 of 1 topic", without="billing")
        tmux("send-keys", "Escape")
        screen_with("billing")
        tmux("resize-window", "-x", "20", "-y", "5")
        tmux("resize-window", "-x", "80", "-y", "24")
        tmux("send-keys", "End")
        screen_with("SYNC P99", "q quit", without="billing: ")
        tmux("send-keys", "q")
        screen_with("exit 0", r"\u{1b}]0;title\u{7}", without="WAITS FOR")
    finally:
        tmux("kill-server")


for test in compressed_batches_are_consumed_in_parts, chunks_are_joined, the_client_reads_what_produce_sent:
    test()
    print("ok  ", test.__name__)
with tempfile.TemporaryDirectory() as directory:
    top_works_in_a_terminal(f"{directory}/tmux")
print("ok   top_works_in_a_terminal")
client.close()

"""Serves the directory of examples/cpp to a Pulsar client, from a host that does not ignore SIGPIPE.

Usage: serving.py JOB_SERVICE
"""

import signal
import socket
import subprocess
import sys
from ctypes import byref, c_char_p, c_size_t, string_at
from pathlib import Path

import pulsar
from service import stop_cleanly
from with_ctypes import FOREVER, Message, call, lib, opened

INVALID, NOT_FOUND, BUSY, UNSUPPORTED = 4, 5, 6, 10


def option_list(*options):
    return (c_char_p * (len(options) + 1))(*options)


def start(*options):
    return opened(lib.pelton_server_start, engine, option_list(*options))


def address(listener):
    return string_at(opened(lib.pelton_server_address, server, listener)).decode()


def receive_many():
    messages, count = (Message * 4)(), c_size_t()
    call(lib.pelton_recv_many, consumer, FOREVER, messages, c_size_t(4), byref(count))
    payloads = [string_at(it.data, it.size) for it in messages[: count.value]]
    call(lib.pelton_ack_many, messages, count)
    return payloads


def fails(status, cause, function, *arguments):
    try:
        function(*arguments)
    except RuntimeError as error:
        return error.args[0] == status and cause in error.args[1]
    return False


jobs = stop_cleanly(sys.argv[1])
engine = opened(lib.pelton_engine_open, b"data", None)
topic = opened(lib.pelton_topic_open, engine, b"jobs", None)
call(lib.pelton_topic_update_policy, topic, b'{"dispatchRate": null}')

assert fails(INVALID, "unknown option", start, b"port", b"0")
server = start(b"pulsar", b"127.0.0.1:0", b"admin", b"127.0.0.1:0")
assert fails(BUSY, "server", start, b"admin", b"127.0.0.1:0")
assert fails(NOT_FOUND, "pulsar_tls", address, b"pulsar_tls")
assert fails(INVALID, "`listener` is null", address, None)
call(lib.pelton_server_reload, server)

client = pulsar.Client(address(b"pulsar"), logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
remote = client.subscribe("jobs", "workers")
seen = Path("done").read_text().split()
while jobs[-1] not in seen[-1:]:
    seen.append(remote.receive(60_000).data().decode())
assert [job for job in seen if job != "unread"] == jobs
remote.close()

consumer = opened(lib.pelton_consumer_open, topic, b"local", option_list(b"initial", b"latest"))
for command in ("genrsa -traditional -out private.pem", "rsa -in private.pem -pubout -out public.pem"):
    subprocess.run(["openssl", *command.split()], check=True, capture_output=True)
keys = pulsar.CryptoKeyReader("public.pem", "private.pem")
client.create_producer("jobs").send(b"before")
client.create_producer("jobs", encryption_key="key", crypto_key_reader=keys).send(b"secret")
client.create_producer("jobs").send(b"after")
# The library cannot decode the second message. Its error must neither replace the first nor be lost.
assert receive_many() == [b"before"]
assert fails(UNSUPPORTED, "encrypted", receive_many)
assert receive_many() == [b"after"]
client.close()

# Each client leaves while the server has more to write.
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
for _ in range(20):
    with socket.create_connection(address(b"admin").split(":")) as http:
        http.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * 20)
        assert http.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 200"

lib.pelton_engine_close(engine)
lib.pelton_server_close(server)

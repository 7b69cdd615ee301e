"""TLS, tokens, passwords and rights, as the unmodified client knows them.

    security.py PELTON URL TLS_URL ADMIN DIR [certificates]

DIR has authority.pem, client.pem, client.key, the secret of the tokens, and the tokens root and writer.
"""
import base64
import json
import os
import pathlib
import subprocess
import sys
import time
import urllib.request

import pulsar

from scenarios import Client, data, name, receive

PELTON, URL, TLS_URL, ADMIN, DIR = sys.argv[1:6]
DIR = pathlib.Path(DIR)
TRUST = dict(tls_trust_certs_file_path=str(DIR / "authority.pem"), tls_validate_hostname=True)
ROOT, WRITER = ((DIR / role).read_text().strip() for role in ("root", "writer"))


def client(url, authentication, **more):
    return Client(url, authentication=authentication, **more)


def works(client, count=20):
    """Through all shards: topics have owners of their own."""
    for _ in range(4):
        topic = name("secured")
        consumer, producer = client.subscribe(topic, "s"), client.create_producer(topic)
        sent = [b"%d" % i for i in range(count)]
        for message in sent:
            producer.send(message)
        assert data(receive(consumer, count)) == sent
    client.close()


def refused(what, error):
    try:
        what()
    except error:
        return
    raise AssertionError(f"no {error}")


def tokens():
    works(client(URL, pulsar.AuthenticationToken(ROOT)))
    works(client(TLS_URL, pulsar.AuthenticationToken(ROOT), **TRUST))
    # It asks for the way over HTTP, and for messages over TCP.
    works(client(ADMIN, pulsar.AuthenticationToken(ROOT)))


def large_messages():
    over = client(TLS_URL, pulsar.AuthenticationToken(ROOT), **TRUST)
    topic = name("large")
    consumer, producer = over.subscribe(topic, "s"), over.create_producer(topic)
    sent = [bytes([i]) * (1_000_000 + i) for i in range(8)]
    for message in sent:
        producer.send(message)
    assert data(receive(consumer, 8)) == sent
    over.close()


def passwords():
    works(client(TLS_URL, pulsar.AuthenticationBasic("root", "secret"), **TRUST))


def certificates():
    own = pulsar.AuthenticationTLS(str(DIR / "client.pem"), str(DIR / "client.key"))
    works(client(TLS_URL, own, **TRUST))


def strangers():
    # This client takes an answer before CONNECTED for none, and tries until its time is up.
    for bad in (pulsar.AuthenticationToken(ROOT + "x"), pulsar.AuthenticationBasic("root", "wrong"), None):
        stranger = client(URL, bad, operation_timeout_seconds=5)
        refused(lambda: stranger.create_producer(name("never")), pulsar.PulsarException)


def rights():
    writer = client(URL, pulsar.AuthenticationToken(WRITER))
    topic = name("granted")
    refused(lambda: writer.create_producer(topic), pulsar.AuthorizationError)
    url = f"{ADMIN}/admin/v2/namespaces/public/default/permissions/writer"
    body, headers = json.dumps(["produce"]).encode(), {"Authorization": f"Bearer {ROOT}"}
    urllib.request.urlopen(urllib.request.Request(url, body, headers, method="POST"), timeout=60)
    producer = writer.create_producer(topic, send_timeout_millis=3000)
    producer.send(b"granted")
    refused(lambda: writer.subscribe(topic, "s"), pulsar.AuthorizationError)
    urllib.request.urlopen(urllib.request.Request(url, None, headers, method="DELETE"), timeout=60)
    refused(lambda: producer.send(b"revoked"), pulsar.PulsarException)
    writer.close()


def renewal():
    """A token that expires is asked for again on the same connection."""
    assert any(renews(seconds) for seconds in (3, 10, 30, 60)), "each token expired before the producer was open"


def renews(seconds):
    """Returns False if the token expires before the producer is open, which would prove nothing."""
    create = [PELTON, "token", "create", "--secret", DIR / "secret", "--role", "root", "--seconds", str(seconds)]
    short = subprocess.check_output(create, text=True).strip()
    expires = json.loads(base64.urlsafe_b64decode(short.split(".")[1] + "=="))["exp"]
    late = []

    def supply():
        if time.time() < expires:
            return short
        late.append(time.time())
        return ROOT

    renewed = client(URL, pulsar.AuthenticationToken(supply))
    producer = renewed.create_producer(name("renewed"))
    if late:
        renewed.close()
        return False
    while not late:
        assert time.time() < expires + 60, "it was never asked again"
        producer.send(b"still here")
        time.sleep(0.05)
    for _ in range(20):
        producer.send(b"and still")
    renewed.close()
    return True


failed = 0
for scenario in [certificates] if "certificates" in sys.argv[6:] else [
    renewal, tokens, large_messages, passwords, rights, strangers,
]:
    try:
        scenario()
        print("ok  ", scenario.__name__, flush=True)
    except Exception as error:
        failed += 1
        print("FAIL", scenario.__name__, type(error).__name__, error, flush=True)
os._exit(1 if failed else 0)

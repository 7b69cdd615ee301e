"""Credentials and TLS for NATS and S3."""

import contextlib
import json
import shutil
import subprocess
import textwrap

from accounts import Operator, new_user
from clients import connect, numbers, read, same, send, subscribe
from jetstream import JetStream
from processes import free_port
from proxy import TlsProxy
from refusals import refused

TOPIC = "persistent://public/default/secret"
PASSWORD = "p@ss/word"


def start_nats(cluster, extra):
    jetstream = JetStream(cluster.infra.jetstream.binary, cluster.work, extra)
    for server in jetstream.servers:
        cluster.adopt(server).start()
    jetstream.wait_healthy()
    return jetstream


def serves(cluster, *flags, env=None):
    node = cluster.start_alone(*flags, env=env)
    with connect([node]) as client:
        subscribe(client, TOPIC).close()
        send(client, TOPIC, numbers(1, 2))
        same(read(client, TOPIC), numbers(1, 2))
    node.drain()
    return node


def starts_with_variants(node, *paths):
    """The same files as PowerShell saves them, indented and without the last line end."""
    for path in paths:
        path.write_text(textwrap.indent(path.read_text(), "  ").rstrip(), encoding="utf-16", newline="\r\n")
    node.start()
    node.wait_ready()


def credentials(cluster):
    """NATS trusts an operator, and admits the users of its accounts."""
    operator = Operator()
    account = operator.new_account()
    user, stranger, expired = new_user(account), new_user(Operator().new_account()), new_user(account, exp=1)
    urls = ["--cluster", start_nats(cluster, operator.server_config()).urls]
    path = cluster.work / "user.creds"
    flags = [*urls, "--cluster-credentials", path]

    def assert_no_secret(text):
        # Pieces, since a damaged file holds only a part of each.
        for secret in (*user, *stranger, *expired):
            assert not any(secret[at : at + 16] in text for at in range(len(secret) - 15)), text

    refused(cluster, "authorization violation (check the user and password", *urls)
    refused(cluster, f"cannot use {path}", *flags)
    for expected, text in [
        (f"authorization violation (check that the user in {path}", stranger.creds()),
        ("authorization violation", expired.creds()),
        ("authorization violation", user._replace(seed=stranger.seed).creds()),
        ("authorization violation", user._replace(jwt=user.jwt[:-8]).creds()),
        (f"cannot use {path}", user._replace(seed=user.seed[:-8]).creds()),
        (f"cannot use {path}", user.creds().partition("\n\n")[0]),
        (f"cannot use {path}", user.seed),
    ]:
        path.write_text(text)
        assert_no_secret(refused(cluster, expected, *flags))
    path.write_text(user.creds())
    node = serves(cluster, *flags)
    assert_no_secret(node.output())
    starts_with_variants(node, path)


def secured(cluster):
    """NATS requires a client certificate and a password, and S3 is behind TLS."""
    ca, cert, key = certificates(cluster.work)
    extra = f"""
        tls {{ cert_file: "{cert}", key_file: "{key}", ca_file: "{ca}", verify: true }}
        authorization {{ user: pelton, password: {json.dumps(PASSWORD)} }}
    """
    jetstream = start_nats(cluster, extra)
    with contextlib.closing(TlsProxy(cluster.infra.s3.port, cert, key)) as s3:
        env = {"AWS_ENDPOINT": f"https://127.0.0.1:{s3.port}", "AWS_ALLOW_HTTP": "false", "SSL_CERT_FILE": str(ca)}
        trust, identity = ["--cluster-tls-ca", ca], ["--cluster-tls-cert", cert, "--cluster-tls-key", key]

        def urls(password):
            return ["--cluster", ",".join(f"tls://pelton:{password}@127.0.0.1:{it.port}" for it in jetstream.servers)]

        good = urls("p%40ss%2Fword")
        error = refused(cluster, "authorization violation", *urls("hunter2"), *trust, *identity, env=env)
        assert "hunter2" not in error, error
        refused(cluster, "cannot connect", *good, *trust, env=env)
        refused(cluster, "UnknownIssuer", *good, *trust, *identity, env=env | {"SSL_CERT_FILE": str(cert)})
        # A server that is down must not hide why the others refuse.
        with_dead = ["--cluster", f"{good[1]},tls://127.0.0.1:{free_port()}"]
        assert "Connection refused" in refused(cluster, "UnknownIssuer", *with_dead, "--cluster-tls-ca", cert, env=env)
        truncated, missing = cluster.work / "truncated.pem", cluster.work / "missing.pem"
        truncated.write_text(cert.read_text()[:200])
        for flag, path, cause in [
            ("--cluster-tls-ca", missing, "No such file"),
            ("--cluster-tls-ca", key, "it contains no certificate"),
            ("--cluster-tls-cert", truncated, "the PEM section that starts on line 1 is malformed"),
            ("--cluster-tls-key", cert, "it contains no unencrypted private key"),
            ("--cluster-tls-key", cluster.work / "ca.key", f"it is not a key of {cert}"),
        ]:
            refused(cluster, f"cannot use {path}: {cause}", *good, *trust, *identity, flag, path, env=env)
        # The servers keep reading the originals.
        own = [shutil.copy(path, path.with_stem(f"own-{path.stem}")) for path in (ca, cert, key)]
        files = ["--cluster-tls-ca", own[0], "--cluster-tls-cert", own[1], "--cluster-tls-key", own[2]]
        node = serves(cluster, *good, *files, env=env)
        starts_with_variants(node, *own)
        node.kill()


def certificates(work):
    """A CA, and a certificate for 127.0.0.1 that serves both as a server's and a client's."""
    ca, ca_key, cert, key = (work / name for name in ("ca.pem", "ca.key", "cert.pem", "cert.key"))
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1"]
    leaf = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:false"]
    for command in (
        [*new, "-subj", "/CN=ca", "-out", ca, "-keyout", ca_key],
        [*new, "-subj", "/CN=node", "-out", cert, "-keyout", key, "-CA", ca, "-CAkey", ca_key, *leaf],
    ):
        subprocess.run(command, check=True, capture_output=True)
    return ca, cert, key

"""A cluster comes back with its data, or says why it cannot."""

import random
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from clients import connect, read, same, send, subscribe
from faults import report
from processes import kill_all
from proxy import Link
from refusals import refused
from trial import Trial


def slow_replay(cluster):
    """At 100 Mbit/s, most reads of a replay wait for longer than one attempt."""
    link = cluster.links["n1"] = Link([server.port for server in cluster.infra.jetstream.servers])
    urls = ",".join(f"nats://127.0.0.1:{port}" for port in link.ports)
    node = cluster.start_alone("--cluster", urls, "--log-bytes", "32MiB")
    topic = cluster.topic_on(0, "large")
    payloads = [random.Random(index).randbytes(1 << 20) for index in range(22)]
    with connect([node]) as client:
        subscribe(client, topic).close()
        send(client, topic, payloads)
    link.bytes_per_s, since = 100e6 / 8, time.monotonic()
    cluster.restart_wiped()
    report("all shards are served after the kill", time.monotonic() - since)
    with connect([node]) as client:
        same(read(client, topic), payloads)


class Denial(BaseHTTPRequestHandler):
    """An S3 server that denies listings, and has every object."""

    def do_GET(self):
        body = b"<Error><Code>AccessDenied</Code></Error>"
        self.send_response(403 if "list-type" in self.path else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def lost_stores(cluster):
    """Refuses keys that cannot list, and a NATS that has lost the cluster."""
    trial = Trial(cluster)
    with HTTPServer(("127.0.0.1", 0), Denial) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        refused(cluster, "s3:ListBucket", env={"AWS_ENDPOINT": f"http://127.0.0.1:{server.server_port}"})
        server.shutdown()
    trial.finish()
    kill_all(cluster.nodes)
    cluster.infra.jetstream.delete_streams(f"{cluster.name}-")
    # The first refusal must leave nothing that lets the second pass.
    for _ in range(2):
        refused(cluster, "NATS has no record of cluster")
    cluster.nodes.clear()
    cluster.start_alone("--cluster-name", f"{cluster.name}-new")


SCENARIOS = [slow_replay, lost_stores]

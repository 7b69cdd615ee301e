"""A cluster comes back with its data, or says why it cannot."""

import random
import shutil
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from clients import connect, read, same, send, subscribe
from faults import report, wait_share
from node import SMALL_SIZES, Node
from processes import kill_all
from proxy import Link
from refusals import refused
from seaweed import KEY
from trial import Trial
from waiting import until
from web import request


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
    assert 22 << 20 < link.throttled_bytes < 26 << 20, f"the log was not read once: {link.throttled_bytes >> 20} MiB"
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


def s3_denies_one(cluster):
    """A node whose keys are revoked gives way, and returns once they work."""
    trial, s3 = Trial(cluster), cluster.infra.s3
    link = cluster.links["n4"] = Link([s3.port])
    env = s3.client_env | {"AWS_ENDPOINT": f"http://127.0.0.1:{link.ports[0]}"}
    node = cluster.adopt(Node(cluster.work, "n4", [*cluster.flags(), "--node-name", "n4", *SMALL_SIZES], env))
    cluster.nodes.append(node)
    cluster.start_nodes()
    wait_share(cluster, node)
    before, since = cluster.shards(), time.monotonic()
    link.rewrite = KEY.encode(), KEY.upper().encode()
    trial.start_load("second", "fill,produce", cluster.nodes, trial.topics)
    cluster.wait_taken_from(node, before)
    report("others serve the shards of n4", time.monotonic() - since)
    trial.wait_receipts(time.monotonic())

    def health():
        return request("GET", f"{node.admin_url}/admin/v2/brokers/health")

    until("health names the cause", lambda: health().status == 503 and "object store" in str(health()))
    assert "403" in next(it["error"] for it in cluster.status()["nodes"] if it["name"] == "n4")
    assert "pelton_cluster_object_store_failing 1" in str(node.call("GET", "/metrics"))
    link.rewrite = None
    until("the node is healthy", lambda: health().status == 200)
    wait_share(cluster, node)
    trial.finish()


def replace_nats(cluster):
    """Each NATS server in turn comes back with its name and an empty disk."""
    trial, jetstream = Trial(cluster), cluster.infra.jetstream
    for server in jetstream.servers:
        server.kill()
        shutil.rmtree(cluster.infra.work / server.name)
        trial.wait_receipts(time.monotonic())
        server.start()
        jetstream.wait_healthy()
        for stream in jetstream.call("STREAM.NAMES")["streams"]:

            def is_current(stream=stream):
                replicas = jetstream.call(f"STREAM.INFO.{stream}")["cluster"].get("replicas", [])
                return sum(it["current"] for it in replicas) == 2

            until(f"all replicas of {stream} are current", is_current)
    trial.finish()


SCENARIOS = [replace_nats, slow_replay, s3_denies_one, lost_stores]

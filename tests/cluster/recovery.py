"""A cluster comes back with its data, or says why it cannot."""

import base64
import contextlib
import json
import random
import re
import shutil
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

from backups import backup
from clients import backlog, connect, numbers, read, receive, same, send, subscribe
from cluster import SHARDS, Cluster
from faults import report, wait_share
from jetstream import JetStream
from node import SMALL_SIZES, Node, pelton, topic_path
from processes import kill_all
from proxy import Link
from refusals import refused
from seaweed import KEY
from trial import Trial
from waiting import PATIENCE_S, until
from web import request

# More than a trial and the ballast need, and less than their logs grow to without the object store.
FULL_BYTES = 32 << 20


def health(node):
    return request("GET", f"{node.admin_url}/admin/v2/brokers/health")


def check_ready(node):
    """A busy host can hold up a shard for a second, which fails the probe too. So only that reason is waited out."""

    def probe():
        answer = request("GET", f"{node.admin_url}/admin/v2/brokers/ready")
        return "unresponsive" not in answer.text and answer

    answer = until(f"the shards of {node.name} respond", probe)
    assert answer.status == 200, answer


def metric(nodes, name):
    """The sum over these nodes and all labels."""
    pages = "".join(node.call("GET", "/metrics").text for node in nodes)
    return sum(map(int, re.findall(rf"^pelton_cluster_{name}(?:{{.*}})? (\d+)$", pages, re.MULTILINE)))


def stream_bytes(cluster):
    streams = (f"STREAM.INFO.{cluster.name}-log-{shard}" for shard in range(SHARDS))
    return sum(cluster.infra.jetstream.call(stream)["state"]["bytes"] for stream in streams)


def slow_replay(cluster):
    """At 100 Mbit/s, most reads of a replay wait for longer than one attempt. At 12 Mbit/s, some would time out."""
    trial = Trial(cluster)
    trial.stop_load()
    kill_all(cluster.nodes)
    cluster.nodes.clear()
    link = cluster.links["n1"] = Link([server.port for server in cluster.infra.jetstream.servers])
    urls = ",".join(f"nats://127.0.0.1:{port}" for port in link.ports)
    node = cluster.start_alone("--cluster", urls, "--log-bytes", "32MiB")
    cluster.wait_shards("the node has all shards", lambda now: all(shard["is_local"] for shard in now))
    topic = cluster.topic_on(0, "large")
    payloads = [random.Random(index).randbytes(1 << 20) for index in range(22)]
    with connect([node]) as client:
        subscribe(client, topic).close()
        send(client, topic, payloads)
    for mbit_per_s, reads_max in ((100, 1), (12, 2)):
        stored = stream_bytes(cluster)
        link.bytes_per_s, link.throttled_bytes, since = mbit_per_s * 1e6 / 8, 0, time.monotonic()
        cluster.restart_wiped()
        traffic = f"{link.throttled_bytes >> 20} MiB were read for {stored >> 20} MiB of logs"
        report(f"all shards are served at {mbit_per_s} Mbit/s; {traffic}", time.monotonic() - since)
        assert 22 << 20 < link.throttled_bytes < reads_max * stored + (4 << 20), traffic
    link.bytes_per_s = None
    with connect([node]) as client:
        same(read(client, topic), payloads)
    trial.check()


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
    until("health names the cause", lambda: health(node).status == 503 and "object store" in health(node).text)
    assert "403" in pelton("cluster", "status", "--url", cluster.nodes[0].admin_url).stderr
    assert 0 < metric([node], "object_store_failures_total") < metric([node], "object_store_requests_total")
    assert "403" in next(it["error"] for it in cluster.status()["nodes"] if it["name"] == "n4")
    assert "pelton_cluster_object_store_failing 1" in str(node.call("GET", "/metrics"))
    link.rewrite = None
    until("the node is healthy", lambda: health(node).status == 200)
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


@contextlib.contextmanager
def own_nats(cluster, **options):
    """Replaces the NATS servers that scenarios share."""
    shared = cluster.infra.jetstream
    own = cluster.infra.jetstream = JetStream(shared.binary, cluster.work, **options)
    cluster.links |= own.links
    try:
        for server in own.servers:
            cluster.adopt(server).start()
        own.wait_ready()
        yield own
    finally:
        cluster.infra.jetstream = shared


def cut_nats_leader(cluster):
    """Nodes leave a server that is cut off from its peers while it still answers as the leader of JetStream."""
    with own_nats(cluster, has_proxies=True) as jetstream:
        trial = Trial(cluster)

        def leads(server):
            return server.report("jsz")["meta_cluster"].get("leader") == server.name

        def dependents():
            """Each node has one connection to every server, and two that it can move."""
            return sum(it.get("name", "").startswith("pelton") for it in leader.report("connz")["connections"]) - 3

        leader = until("JetStream has a leader", lambda: next(filter(leads, jetstream.servers), None))
        while not dependents():
            cluster.restart_wiped()
        routes = [link for pair, link in jetstream.links.items() if pair.count(leader.name) == 1]
        count, since = dependents(), time.monotonic()
        for link in routes:
            link.cut()
        other = next(it for it in jetstream.servers if it is not leader)
        subjects = [f"$KV.{cluster.name}-leases.probe", *(f"{cluster.name}.log.{shard}" for shard in range(SHARDS))]
        answers = ThreadPoolExecutor(len(subjects)).map(lambda it: other.wait_for_leader(it) or time.monotonic(), subjects)
        until("the nodes leave it", lambda: not dependents())
        report(f"{count} connections have left {leader.name}", time.monotonic() - since)
        assert leads(leader), "the nodes have waited for it to step down"
        report("a plain NATS client at another server reaches all streams", max(answers) - since)
        trial.wait_receipts(time.monotonic())
        report("longest pause of receipts, with the elections of its streams", trial.longest_pause_s(since))
        for link in routes:
            link.heal()
        jetstream.wait_healthy()
        trial.finish()


def set_limit(jetstream, limit):
    kill_all(jetstream.servers)
    for server in jetstream.servers:
        server.configure(limit)
        server.start()
        until(f"{server.name} is ready", lambda server=server: "Server is ready" in server.output())


def fill_up(cluster, trial):
    """Fills JetStream with logs that cannot shrink, and leaves the object store paused."""
    cluster.infra.s3.signal(signal.SIGSTOP)
    trial.start_load("second", "fill,produce", cluster.nodes, trial.topics)
    for node in cluster.nodes:
        until("health names the cause", lambda node=node: "JetStream is full" in health(node).text)
        assert health(node).status == 503 and "lease" not in health(node).text, health(node)


def change_once(cluster, method, topic, route=""):
    return request(method, cluster.owner(topic).admin_url + topic_path(topic) + route, timeout_s=PATIENCE_S)


def change_when_free(cluster, *change):
    """Repeats only after the refusal that follows a long wait."""

    def attempt():
        answer = change_once(cluster, *change)
        return "JetStream is full, so nothing was changed" not in answer.text and answer

    return until("JetStream has space", attempt)


def survive_full(cluster, trial):
    """Acks, a skip and a deletion are sent while JetStream is full."""
    node, s3 = cluster.nodes[0], cluster.infra.s3
    acked, skipped, deleted = (cluster.topic_on(shard, "old") for shard in range(3))
    with connect(cluster.nodes) as client, ThreadPoolExecutor() as pool:
        for topic in (acked, skipped, deleted):
            subscribe(client, topic).close()
            send(client, topic, numbers(1, 2))
        consumer = subscribe(client, acked)
        messages = [receive(consumer), receive(consumer)]
        fill_up(cluster, trial)
        same(metric(cluster.nodes, "jetstream_full"), 3)
        status = pelton("cluster", "status", "--url", node.admin_url)
        assert status.returncode == 1 and "JetStream is full" in status.stderr, status
        for message in messages:
            consumer.acknowledge(message)
        changes = [("POST", skipped, "/subscription/s/skip_all"), ("DELETE", deleted, "")]
        answers = [pool.submit(change_when_free, cluster, *it) for it in changes]
        s3.signal(signal.SIGCONT)
        since = time.monotonic()
        until("all nodes are healthy", lambda: all(health(each).status == 200 for each in cluster.nodes))
        report("all nodes are healthy", time.monotonic() - since)
        assert spills(cluster)
        for answer in answers:
            assert answer.result().status == 204, answer.result()
        until("the acks have arrived", lambda: backlog(node, acked) == 0)
    trial.stop_load()
    same((backlog(node, skipped), node.ask("GET", f"{topic_path(deleted)}/stats").status), (0, 404))
    until("metrics have the streams' size", lambda: metric(cluster.nodes, "stream_bytes") == stream_bytes(cluster))
    assert metric(cluster.nodes, "pack_bytes") and metric([node], "jetstream_refusals_total")


def spills(cluster):
    return {name for name in cluster.infra.s3.objects(cluster.name) if "/log-" in name}


def full_servers(cluster):
    """NATS servers at their limit have no leaders. Space returns under load, and for new nodes without any traffic."""
    with own_nats(cluster, limit=FULL_BYTES) as jetstream:
        trial = Trial(cluster)
        survive_full(cluster, trial)
        trial.start_load("third", "fill,produce,consume", cluster.nodes, trial.topics)
        first = spills(cluster)
        until("trims delete the spills", lambda: not first & spills(cluster))
        trial.stop_load()

        before, used = cluster.shards(), jetstream.servers[0].report("jsz")["storage"]
        kill_all(cluster.nodes)
        set_limit(jetstream, used - (1 << 20))
        cluster.start_nodes()
        cluster.wait_new_epochs(before)
        assert all("JetStream is full" in node.output() for node in cluster.nodes)
        trial.check()


def full_account(cluster):
    """An account at its limit keeps its leaders, and refuses every write."""
    limits = f"jetstream: {{ max_file: {3 * FULL_BYTES} }}"
    account = f"accounts {{ A {{ {limits}, users: [{{ user: a, password: a }}] }} }}\nno_auth_user: a"
    with own_nats(cluster, extra=account):
        trial = Trial(cluster)
        survive_full(cluster, trial)
        cluster.restart_wiped()
        trial.check()


def full_without_s3(cluster):
    """A higher limit ends the wait, although no log can move."""
    with own_nats(cluster, limit=FULL_BYTES) as jetstream:
        trial = Trial(cluster)
        fill_up(cluster, trial)
        # The checker would miss the messages if this had any effect.
        answer = change_once(cluster, "DELETE", trial.topics[0], "?force=true")
        assert answer.status == 503 and "JetStream is full, so nothing was changed" in answer.text, answer
        until("health names both causes", lambda: "full and the object store fails" in health(cluster.nodes[0]).text)
        set_limit(jetstream, None)
        until("writes resume", lambda: not metric(cluster.nodes, "jetstream_full"))
        cluster.nodes[0].call("PUT", topic_path(cluster.topic_on(0, "new")))
        cluster.infra.s3.signal(signal.SIGCONT)
        trial.finish()


def full_before_upgrade(cluster: Cluster) -> None:
    """Logs stay in JetStream while an earlier release may have to read them. Once it has left, the format rises."""
    with own_nats(cluster, limit=FULL_BYTES) as jetstream:
        trial, bucket = Trial(cluster), f"{cluster.name}-leases"

        def settings() -> dict[str, object]:
            stored = jetstream.call(f"STREAM.MSG.GET.KV_{bucket}", {"last_by_subj": f"$KV.{bucket}.cluster"})
            return json.loads(base64.b64decode(stored["message"]["data"]))

        def put(key: str, record: dict[str, object]) -> None:
            jetstream.publish(f"$KV.{bucket}.{key}", json.dumps(record).encode(), f"{key}-{time.monotonic()}")

        def old_heartbeat(phase: str) -> None:
            sent = {"secs": int(time.monotonic()), "nanos": 0}
            fields = {"name": "old", "endpoints": {}, "authenticates": False, "shards": {}}
            put("node.old", fields | {"phase": phase, "sent": sent})

        newest = settings()["format"]
        # A silent node counts for a minute, and one that drains gets no shards.
        old_heartbeat("Draining")
        put("cluster", settings() | {"format": 2})
        fill_up(cluster, trial)
        cluster.infra.s3.signal(signal.SIGCONT)
        set_limit(jetstream, None)
        seen = set()
        until("writes resume", lambda: seen.update(spills(cluster)) or not metric(cluster.nodes, "jetstream_full"))
        same((seen, settings()["format"]), (set(), 2))
        old_heartbeat("Left")
        until("the format rises", lambda: settings()["format"] == newest)
        trial.finish()


def ballast_regrows(cluster):
    """A ballast that does not fit shrinks, and a node that starts with more space restores it."""
    with own_nats(cluster, limit=7 << 20) as jetstream:

        def is_whole(sizes):
            info = jetstream.call(f"STREAM.INFO.{cluster.name}-reserve")
            return info["state"]["messages"] == info["config"]["max_msgs"] in sizes

        node = cluster.start_alone()
        until("a smaller ballast", lambda: is_whole(range(1, 7)) and health(node).status == 200)
        node.kill()
        set_limit(jetstream, None)
        cluster.start_nodes()
        until("the usual ballast", lambda: is_whole([SHARDS + 2]))


def rival_changes(cluster):
    """A change that meets another in flight has lost to it, which is no failure of NATS."""
    cluster.start()

    def change(node, first):
        url = f"{node.admin_url}/admin/v2/namespaces/public/default/messageTTL"
        return [request("POST", url, seconds) for seconds in range(first, first + 30)]

    with ThreadPoolExecutor() as pool:
        answers = [answer for own in pool.map(change, cluster.nodes, (100, 200, 300)) for answer in own]
    lost = [answer.text for answer in answers if answer.status >= 300]
    assert lost and all("another node has just changed it" in text for text in lost), set(lost)


SCENARIOS = [
    replace_nats,
    slow_replay,
    s3_denies_one,
    lost_stores,
    cut_nats_leader,
    full_servers,
    full_account,
    full_without_s3,
    full_before_upgrade,
    ballast_regrows,
    rival_changes,
    backup,
]

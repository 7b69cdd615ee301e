"""A store refuses only some requests. That raises an alert and loses nothing, and the cluster recovers by itself."""

import contextlib
import json
import time

import pulsar
from alerts import Alert
from clients import backlog, connect, read, same, send, subscribe
from cluster import Cluster
from faults import report, wait_share
from node import Node, pelton, topic_path
from recovery import check_ready, health, metric, own_nats
from refusals import refused
from s3_proxy import (
    Refusal,
    Request,
    Rule,
    S3Proxy,
    allow_all,
    limit_bodies,
    limit_writes,
    refuse_all,
    refuse_deletes,
)
from trial import Trial
from waiting import until
from web import request

STORE_ALERT = "PeltonObjectStoreFailing"


def add_proxies(cluster: Cluster, rule: Rule = allow_all) -> tuple[dict[str, str], list[S3Proxy]]:
    """Gives each node a proxy of its own, and returns their addresses by node too."""
    proxies = {name: S3Proxy(cluster.infra.s3.port, rule) for name in ("n1", "n2", "n3")}
    cluster.links |= proxies
    return {name: it.url for name, it in proxies.items()}, list(proxies.values())


def behind_proxies(cluster: Cluster, rule: Rule = allow_all) -> tuple[Trial, list[S3Proxy]]:
    urls, proxies = add_proxies(cluster, rule)
    return Trial(cluster, s3_urls=urls), proxies


def set_rule(proxies: list[S3Proxy], rule: Rule) -> None:
    for proxy in proxies:
        proxy.rule = rule


def wait_failing(nodes: list[Node], request_name: str, cause: str) -> None:
    """Until health names the request and the status its cause. The nodes stay in their load balancer."""
    since = time.monotonic()
    for node in nodes:
        until(f"the health of {node.name} names {request_name}", lambda node=node: request_name in health(node).text)
        check_ready(node)
        same(health(node).status, 503)

    def names_cause() -> bool:
        status = pelton("cluster", "status", "--url", nodes[0].admin_url)
        return status.returncode == 1 and cause in status.stderr

    until(f"the status names {cause}", names_cause)
    report("the nodes are unhealthy", time.monotonic() - since)


def wait_recovered(cluster: Cluster) -> None:
    since, url = time.monotonic(), cluster.nodes[0].admin_url
    until("all nodes are healthy", lambda: all(health(node).status == 200 for node in cluster.nodes))
    until("the status is fine", lambda: pelton("cluster", "status", "--url", url).returncode == 0)
    report("the cluster has recovered", time.monotonic() - since)


def s3_refuses_large(cluster: Cluster) -> None:
    """Shards stay while no node can upload a pack, and leave the last node that cannot."""
    trial, proxies = behind_proxies(cluster)
    alert, victim = Alert(cluster, STORE_ALERT), cluster.nodes[0]
    set_rule(proxies, limit_bodies(64 << 10))
    trial.start_load("second", "fill,produce", cluster.nodes, trial.topics)
    wait_failing(cluster.nodes, "an upload", "413")
    alert.on_fault()
    same(metric(cluster.nodes, "shard_failures_total"), 0)

    before, since = cluster.shards(), time.monotonic()
    set_rule(proxies[1:], allow_all)
    cluster.wait_taken_from(victim, before)
    report(f"others serve the shards of {victim.name}", time.monotonic() - since)
    trial.wait_receipts(time.monotonic())
    assert "not for others" in health(victim).text, health(victim)

    set_rule(proxies, allow_all)
    wait_recovered(cluster)
    wait_share(cluster, victim)
    alert.check()
    trial.finish()


def s3_refuses_letter(cluster: Cluster) -> None:
    """A dead letter that is too large for NATS is the only upload, since the logs are too short for packs."""
    urls, proxies = add_proxies(cluster, limit_bodies(1 << 20))
    cluster.start(sizes=[], s3_urls=urls)
    topic, letters, payload = cluster.topic_on(0, "jobs"), cluster.topic_on(1, "letters"), bytes(2 << 20)
    owner = cluster.owner(topic)
    with connect(cluster.nodes) as client:
        subscribe(client, letters).close()
        consumer = subscribe(client, topic)
        owner.call("POST", f"{topic_path(topic)}/deadLetter", {"maxRedeliverCount": 1, "topic": letters})
        send(client, topic, [payload])

        def is_given_up() -> bool:
            with contextlib.suppress(pulsar.Timeout):
                consumer.negative_acknowledge(consumer.receive(200))
            return "dead_letter_failed" in owner.output()

        until("the letter is refused", is_given_up)
        wait_failing([owner], "an upload", "413")
        set_rule(proxies, allow_all)
        wait_recovered(cluster)
        until("the letter is stored", lambda: backlog(owner, topic) == 0)
        same(read(client, letters), [payload])


def s3_refuses_deletes(cluster: Cluster) -> None:
    """Sends go on, no node starts, and the packs of a deleted topic go once they can."""
    trial, proxies = behind_proxies(cluster)
    alert, topic = Alert(cluster, STORE_ALERT), cluster.topic_on(0, "doomed")
    with connect(cluster.nodes) as client:
        subscribe(client, topic).close()
        send(client, topic, [bytes(128 << 10)] * 64)
    wanted: set[str] = set()

    def refuse(asked: Request) -> Refusal | None:
        wanted.update(key.split("/", 2)[2] for key in asked.deleted_keys() if "/shard-" in key)
        return refuse_deletes(asked)

    set_rule(proxies, refuse)
    cluster.nodes[0].call("DELETE", f"{topic_path(topic)}?force=true")
    wait_failing(cluster.nodes, "a delete", "s3:DeleteObject")
    alert.on_fault()
    trial.wait_receipts(time.monotonic())
    refused(cluster, "s3:DeleteObject", env={"AWS_ENDPOINT": proxies[0].url})
    assert wanted and wanted <= trial.objects(), wanted

    set_rule(proxies, allow_all)
    wait_recovered(cluster)
    until("the packs are deleted", lambda: not wanted & trial.objects())
    alert.check()
    trial.finish()


def s3_limits_writes(cluster: Cluster) -> None:
    """A store that allows one write a second to a key has an outage, which the probes must not keep alive."""
    limit = limit_writes()
    trial, proxies = behind_proxies(cluster, limit)
    unsigned = [request("PUT", f"{proxy.url}/pelton/key").status for proxy in proxies]
    assert 429 in unsigned, unsigned
    alert = Alert(cluster, STORE_ALERT)
    set_rule(proxies, refuse_all)
    trial.start_load("second", "fill,produce", cluster.nodes, trial.topics)
    wait_failing(cluster.nodes, "the object store", "503")
    alert.on_fault()
    set_rule(proxies, limit)
    wait_recovered(cluster)
    same(metric(cluster.nodes, "shard_failures_total"), 0)
    alert.check()
    trial.finish()


def nats_lowers_payload(cluster: Cluster) -> None:
    """After a reload, NATS refuses the appends in flight. Their shards open again, with smaller messages."""
    trial, jetstream = Trial(cluster), cluster.infra.jetstream
    alert = Alert(cluster, "PeltonShardFailed")
    try:
        since = time.monotonic()
        jetstream.reload("max_payload: 16KB")
        until("a shard fails", lambda: metric(cluster.nodes, "shard_failures_total"))
        assert any("max_payload was lowered" in node.output() for node in cluster.nodes)
        # Every tenth message is larger than the limit.
        trial.wait_receipts(time.monotonic() + 1)
        report("longest pause of receipts", trial.longest_pause_s(since))
        alert.on_fault()
    finally:
        jetstream.reload("")
    wait_recovered(cluster)
    alert.check()
    trial.finish()


def users(*denied: str) -> str:
    """Returns the settings of NATS under which no client may publish to `denied`."""
    permissions = json.dumps({"publish": {"deny": ["nothing", *denied]}})
    return f"authorization {{ users: [{{ user: a, password: a, permissions: {permissions} }}] }}\nno_auth_user: a"


def nats_denies(cluster: Cluster) -> None:
    """After a reload, the nodes may neither purge any log nor append to one of them. They keep their leases."""
    with own_nats(cluster, extra=users()) as jetstream:
        trial = Trial(cluster)
        alert, owner = Alert(cluster, "PeltonNatsFailing"), cluster.owner(trial.topics[0])
        jetstream.reload(users("$JS.API.STREAM.PURGE.>", f"{cluster.name}.log.0"))
        trial.start_load("second", "fill,produce", cluster.nodes, trial.topics[1:])
        wait_failing([owner], "an append", f"{cluster.name}-log-0")
        wait_failing(cluster.others(owner), "a trim", "cannot purge")
        alert.on_fault()
        until(f"{owner.name} gives the shard up", lambda: cluster.shard_of(trial.topics[0])["owner"] != owner.name)
        jetstream.reload(users())
        trial.wait_receipts(time.monotonic())
        wait_recovered(cluster)
        alert.check()
        trial.finish()


def nats_denies_trims(cluster: Cluster) -> None:
    """Only one node's trims fail, so its shard moves. The failure that it remembers does not fail the status."""
    with own_nats(cluster, extra=users()) as jetstream:
        trial = Trial(cluster)
        topic = trial.topics[0]
        owner = cluster.owner(topic)
        jetstream.reload(users(f"$JS.API.STREAM.PURGE.{cluster.name}-log-0"))
        trial.start_load("second", "fill,produce", cluster.nodes, [topic])
        wait_failing([owner], "a trim", "cannot purge")
        until(f"{owner.name} gives the shard up", lambda: cluster.shard_of(topic)["owner"] != owner.name)
        jetstream.reload(users())
        wait_recovered(cluster)
        status = pelton("cluster", "status", "--url", owner.admin_url)
        assert f"{owner.name}, on which a shard has recently failed" in status.stderr, status.stderr
        trial.finish()


SCENARIOS = [
    s3_refuses_large,
    s3_refuses_letter,
    s3_refuses_deletes,
    s3_limits_writes,
    nats_lowers_payload,
    nats_denies,
    nats_denies_trims,
]

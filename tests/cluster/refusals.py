"""The setups that a node must refuse."""

from jetstream import NatsServer
from node import Node, pelton
from processes import free_port
from proxy import Link
from waiting import until
from web import request


def refused(cluster, expected, *flags, env=None):
    """Later flags override the cluster's own."""
    ports = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--shard-port-base", "0"]
    own = ["--data", cluster.work / "refused", *ports, *cluster.flags()]
    done = pelton("serve", *own, *flags, env=cluster.infra.s3.client_env | (env or {}))
    assert done.returncode != 0 and expected in done.stderr, f"expected {expected!r}: {done}"
    return done.stderr


def refusals(cluster):
    jetstream = cluster.infra.jetstream
    node = cluster.start_alone()
    until("the node says what it cannot check", lambda: "nats_sync_assumed" in node.output())
    refused(cluster, "has 6 logical shards, not 7", "--cluster-shards", "7")
    refused(cluster, "use the store that it was created with", "--object-store", cluster.infra.s3.url("other"))
    refused(cluster, "403", env={"AWS_SECRET_ACCESS_KEY": "wrong"})
    refused(cluster, "cannot connect to 127.0.0.1", "--cluster", f"nats://127.0.0.1:{free_port()}")
    refused(cluster, "--shards cannot be used", "--shards", "2")
    refused(cluster, "expected https://", env={"AWS_ENDPOINT": "127.0.0.1:1"})
    refused(cluster, "AWS_ENDPOINT_URL_S3 is", env={"AWS_ENDPOINT_URL_S3": "127.0.0.1:1"})
    refused(cluster, "AWS_ALLOW_HTTP=true", env={"AWS_ALLOW_HTTP": "false"})
    refused(cluster, "cannot listen on", "--shard-port-base", node.address.split(":")[1])
    # The second would be refused for its number of shards if the first had created the cluster.
    new = ["--cluster-name", f"{cluster.name}-new", "--memory-limit", "100MiB", "--max-owned-shards", "6"]
    refused(cluster, "for 6 shard(s)", *new)
    refused(cluster, "for 5 shard(s)", *new, "--cluster-shards", "5")
    printed = pelton("serve", "--cluster", "nats://user:hunter2@a:1", "--print-config").stdout
    assert '"nats://REDACTED@a:1"' in printed, printed
    (cluster.work / "old/shard-0").mkdir(parents=True)
    refused(cluster, "pelton cluster import", "--data", cluster.work / "old")

    single = cluster.adopt(NatsServer(jetstream.binary, cluster.work, "single"))
    single.start()
    until("a single server is ready", lambda: "Server is ready" in single.output())
    refused(cluster, "is not one of a cluster", "--cluster", single.url)

    secret = cluster.work / "secret"
    secret.write_bytes(bytes(range(32)))
    guard = ["--token-secret", secret, "--superuser-roles", "root"]
    guarded = cluster.adopt(Node(cluster.work, "n2", [*cluster.flags(), *guard], cluster.infra.s3.client_env))
    guarded.start()
    until("the second node has joined", lambda: len(cluster.status()["nodes"]) == 2)
    refused(cluster, "authenticate clients and this one would not")
    guarded.drain()

    # An operator's mistakes: limits on two logs, one log deleted and one replaced.
    node.drain()
    config = jetstream.call(f"STREAM.INFO.{cluster.name}-log-0")["config"]
    jetstream.call(f"STREAM.UPDATE.{cluster.name}-log-0", config | {"max_msgs": 10**9})
    jetstream.call(f"STREAM.DELETE.{cluster.name}-log-1")
    config = jetstream.call(f"STREAM.INFO.{cluster.name}-log-2")["config"]
    jetstream.call(f"STREAM.UPDATE.{cluster.name}-log-2", config | {"max_msg_size": 1024})
    config = jetstream.call(f"STREAM.INFO.{cluster.name}-log-3")["config"]
    jetstream.call(f"STREAM.DELETE.{cluster.name}-log-3")
    jetstream.call(f"STREAM.CREATE.{cluster.name}-log-3", config)
    node.start()
    node.wait_ready()
    causes = [
        "must have no maximum number of messages",
        "is missing but had reached",
        "must have no maximum message size",
        "ends at 0 but had reached",
    ]
    for shard, expected in enumerate(causes):
        until(expected, lambda shard=shard, expected=expected: expected in (cluster.shards()[shard]["error"] or ""))
        assert not cluster.shards()[shard]["is_serving"]
    assert f"{cluster.name}-log-1" not in jetstream.call("STREAM.NAMES")["streams"]
    status = pelton("cluster", "status", "--url", node.admin_url)
    assert status.returncode == 1 and "failed: " in status.stdout, status


def isolated_nats(cluster):
    """A node leaves a NATS server that accepts connections but reaches none of its peers."""
    alone = f'cluster {{ name: test, listen: 127.0.0.1:{free_port()}, routes: ["nats://127.0.0.1:{free_port()}"] }}'
    isolated = cluster.adopt(NatsServer(cluster.infra.jetstream.binary, cluster.work, "isolated", alone))
    isolated.start()
    until("the isolated server is ready", lambda: "Server is ready" in isolated.output())
    link = cluster.links["n1"] = Link([cluster.infra.jetstream.servers[0].port])
    link.cut()
    flags = cluster.flags(f"{isolated.url},nats://127.0.0.1:{link.ports[0]}")
    node = cluster.adopt(Node(cluster.work, "n1", flags, cluster.infra.s3.client_env))
    node.start()
    until(
        "both connections are on the isolated server",
        lambda: request("GET", f"{isolated.monitor_url}/connz").json()["num_connections"] == 2,
    )
    link.heal()
    node.wait_ready()
    cluster.nodes.append(node)
    cluster.wait_shards("all shards are served", bool)

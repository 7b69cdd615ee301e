"""Three nodes of one cluster, and who owns what."""

import itertools
import shutil

from node import SMALL_SIZES, Node, unsafe_binary
from processes import kill_all
from proxy import NatsLink
from waiting import until

SHARDS = 6


def service_url(nodes):
    return "pulsar://" + ",".join(node.address for node in nodes)


class Cluster:
    def __init__(self, infra, name):
        self.infra, self.name = infra, name
        self.shard_count = SHARDS
        self.work = infra.work / name
        self.work.mkdir()
        self.nodes, self.links = [], {}
        self._adopted = []

    def flags(self, nats_urls=None):
        return [
            *("--cluster", nats_urls or self.infra.jetstream.urls),
            *("--object-store", self.infra.s3.url(self.name)),
            *("--cluster-shards", str(self.shard_count)),
            *("--cluster-name", self.name),
        ]

    def start(self, sizes=SMALL_SIZES, has_proxies=False, disable=None, program=None, s3_urls=None):
        """Returns once each node serves its share. `disable` names the safeguards to turn off.

        `s3_urls` has another address of the object store for each node.
        """
        env = self.infra.s3.client_env | ({"PELTON_CLUSTER_DISABLE": disable} if disable else {})
        program = unsafe_binary() if disable else program
        for name in ("n1", "n2", "n3"):
            urls = None
            if has_proxies:
                self.links[name] = NatsLink([server.port for server in self.infra.jetstream.servers])
                urls = ",".join(f"nats://127.0.0.1:{port}" for port in self.links[name].ports)
            self.add_node(name, sizes, urls, env | ({"AWS_ENDPOINT": s3_urls[name]} if s3_urls else {}), program)
        self.start_nodes()
        self.wait_even()
        for node, safeguard in itertools.product(self.nodes, disable.split(",") if disable else []):
            line = f"the {safeguard} is turned off"
            until(f"{node.name} logs that {line}", lambda node=node, line=line: line in node.output())

    def add_node(self, name, sizes=SMALL_SIZES, urls=None, env=None, program=None):
        """`start_nodes` starts it."""
        flags = [*self.flags(urls), "--node-name", name, *sizes]
        self.nodes.append(self.adopt(Node(self.work, name, flags, env or self.infra.s3.client_env, program)))
        return self.nodes[-1]

    def start_alone(self, *flags, env=None):
        """Returns the only node, once it serves all shards. Later flags override the cluster's own."""
        node = Node(self.work, "n1", [*self.flags(), *flags], self.infra.s3.client_env | (env or {}))
        self.nodes.append(self.adopt(node))
        self.start_nodes()
        self.wait_shards("all shards are served", bool)
        return node

    def adopt(self, process):
        """The process ends with the cluster."""
        self._adopted.append(process)
        return process

    def close(self):
        kill_all(self._adopted)
        for link in self.links.values():
            link.close()
        for node in self.nodes:
            shutil.rmtree(node.data, ignore_errors=True)

    def renew(self):
        """Discards everything, so that the cluster can be started once more."""
        self.close()
        self.infra.reset(self.name)
        shutil.rmtree(self.work.with_suffix(".earlier"), ignore_errors=True)
        self.work.rename(self.work.with_suffix(".earlier"))
        self.work.mkdir()
        self.nodes, self.links, self._adopted = [], {}, []

    def start_nodes(self):
        for node in self.nodes:
            if not node.is_started():
                node.start()
        for node in self.nodes:
            node.wait_ready()

    def restart_wiped(self):
        """Whatever is served after this comes from JetStream and the object store."""
        before = self.shards()
        for node in self.running():
            node.assert_running()
        kill_all(self.nodes)
        for node in self.nodes:
            node.wipe()
        self.start_nodes()
        self.wait_new_epochs(before)

    def running(self):
        return [node for node in self.nodes if node.is_started()]

    def others(self, node):
        return [other for other in self.nodes if other is not node]

    def status(self, via=None):
        return (via or self.running()[0]).get("/pelton/cluster")

    def shards(self, via=None):
        return sorted(self.status(via)["shards"], key=lambda shard: shard["shard"])

    def shard_of(self, topic):
        return self.running()[0].get(f"/pelton/cluster?topic={topic}")

    def owner(self, topic):
        name = until(f"{topic} has an owner", lambda: self.shard_of(topic)["owner"])
        return next(node for node in self.nodes if node.name == name)

    def topic_on(self, shard, stem, namespace="public/default"):
        """A name that belongs to this logical shard."""
        names = (f"persistent://{namespace}/{stem}-{number}" for number in itertools.count())
        return next(name for name in names if self.shard_of(name)["shard"] == shard)

    def wait_shards(self, what, holds, via=None):
        """Until all logical shards are served and `holds` is true of their list."""
        seen = []

        def probe():
            seen[:] = self.shards(via)
            return len(seen) == self.shard_count and all(shard["is_serving"] for shard in seen) and holds(seen)

        try:
            until(what, probe)
        except AssertionError as error:
            raise AssertionError(f"{error}; the shards: {seen}") from error
        return seen

    def wait_even(self):
        share = sorted(node.name for node in self.nodes for _ in range(self.shard_count // len(self.nodes)))
        for node in self.nodes:
            self.wait_shards("each node has its share", lambda now: sorted(s["owner"] for s in now) == share, node)

    def wait_new_epochs(self, before):
        self.wait_shards(
            "all shards are taken anew", lambda now: all(a["epoch"] > b["epoch"] for a, b in zip(now, before))
        )

    def wait_taken_from(self, node, before):
        """Until other nodes serve what this one had, under higher epochs."""
        lost = [shard for shard in before if shard["owner"] == node.name]
        assert lost, f"{node.name} owned nothing: {before}"

        def taken(now):
            is_gone = all(shard["owner"] != node.name for shard in now)
            return is_gone and all(now[shard["shard"]]["epoch"] > shard["epoch"] for shard in lost)

        for other in self.others(node):
            self.wait_shards(f"others serve the shards of {node.name}", taken, other)

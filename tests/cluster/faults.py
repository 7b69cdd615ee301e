"""Faults under load. Each scenario shows that its fault took effect, and prints times without asserting them."""

import contextlib
import random
import signal
import time

from checker import SPLIT_LOG, summary
from cluster import SHARDS
from processes import kill_all
from trial import Trial
from waiting import until

S3_AWAY_S = 30
BALANCER_ROUND_S = 2
# For a cluster that has been broken on purpose, and may never do what is awaited.
SHORT_PATIENCE_S = 10


class Victim:
    """The owner of a random topic, and what it has just before the fault."""

    def __init__(self, trial):
        self._cluster = trial.cluster
        self._shards = self._cluster.wait_shards("all shards are served", bool)
        name = random.choice(self._shards)["owner"]
        self.node = next(node for node in self._cluster.nodes if node.name == name)
        self.topics = [trial.topics[shard["shard"]] for shard in self._shards if shard["owner"] == name]
        self.since = time.monotonic()

    def wait_replaced(self):
        self._cluster.wait_taken_from(self.node, self._shards)
        report(f"others serve the shards of {self.node.name}", time.monotonic() - self.since)


def report(what, seconds):
    print(f"     {seconds:5.2f} s  {what}")


def wait_share(cluster, node):
    share = SHARDS // len(cluster.nodes)
    cluster.wait_shards(f"{node.name} has its share", lambda now: sum(s["owner"] == node.name for s in now) >= share)


def kill_owner(cluster, is_wiped=False):
    trial = Trial(cluster)
    victim = Victim(trial)
    victim.node.kill()
    victim.wait_replaced()
    report("first new receipt", trial.wait_receipts(victim.since, victim.topics))
    trial.confirm_acks()
    # Without the wipe, it returns with a local log that is out of date.
    if is_wiped:
        victim.node.wipe()
    cluster.start_nodes()
    wait_share(cluster, victim.node)
    trial.finish()


def wipe_owner(cluster):
    kill_owner(cluster, is_wiped=True)


@contextlib.contextmanager
def stopped(_cluster, node):
    node.signal(signal.SIGSTOP)
    yield
    node.signal(signal.SIGCONT)


@contextlib.contextmanager
def cut_off(cluster, node):
    link = cluster.links[node.name]
    link.cut()
    yield
    assert link.has_held, f"{node.name} does not reach NATS through its proxies"
    link.heal()


def depose(cluster, fault, disable):
    """An owner is replaced while it has clients and writes in flight, and comes back once its successors have written."""
    trial = Trial(cluster, has_proxies=fault is cut_off, disable=disable)
    victim = Victim(trial)
    with fault(cluster, victim.node):
        victim.wait_replaced()
        # The first client may still hang on to the old owner.
        trial.start_load("second", "produce", cluster.others(victim.node), victim.topics)
        report("first receipt of a new client", trial.wait_receipts(victim.since, victim.topics, "second"))
        trial.wait_receipts(time.monotonic() + 0.5, victim.topics, "second")
    return trial, victim


def survive_deposed(cluster, fault, disable=None):
    trial, victim = depose(cluster, fault, disable)
    report("from its return to a new receipt of the old client", trial.wait_receipts(time.monotonic(), victim.topics))
    if not disable:
        since = time.monotonic()
        wait_share(cluster, victim.node)
        report(f"from then until {victim.node.name} has its share", time.monotonic() - since)
    trial.finish()


def stop_owner(cluster):
    survive_deposed(cluster, stopped)


def partition(cluster):
    survive_deposed(cluster, cut_off)


def stop_owner_lease_off(cluster):
    survive_deposed(cluster, stopped, "lease")


def partition_lease_off(cluster):
    survive_deposed(cluster, cut_off, "lease")


def fence_off(cluster):
    """The checker must notice two owners of one log."""
    # The log splits only if the old owner writes again before it notices the new one. On a busy host it often notices first.
    for fault in (cut_off, stopped) * 3:
        trial, victim = depose(cluster, fault, "lease,fence")
        # Nodes may crash or hang from here on, but only the history counts.
        with contextlib.suppress(AssertionError):
            trial.wait_receipts(time.monotonic(), victim.topics, patience_s=SHORT_PATIENCE_S)
        if not split_log(trial):
            with contextlib.suppress(AssertionError):
                trial.stop_load(SHORT_PATIENCE_S)
            victim.node.kill()
            with contextlib.suppress(AssertionError):
                trial.read(cluster.others(victim.node), SHORT_PATIENCE_S)
        if found := split_log(trial):
            print(
                f"     with an owner {fault.__name__.replace('_', ' ')}, the checker finds: {summary(found).splitlines()[0]}"
            )
            return
        cluster.renew()
    raise AssertionError("the checker finds no split log although fencing is off")


def split_log(trial):
    return [violation for violation in trial.violations() if violation.rule in SPLIT_LOG]


def kill_leader(cluster, stream):
    trial, jetstream = Trial(cluster), cluster.infra.jetstream
    leader, since = jetstream.leader(stream), time.monotonic()
    leader.kill()
    successor = jetstream.leader(stream)
    report(f"{successor.name} leads {stream} in place of {leader.name}", time.monotonic() - since)
    trial.wait_receipts(time.monotonic())
    report("longest pause of receipts", trial.longest_pause_s(since))
    cluster.infra.start()
    trial.finish()


def kill_log_leader(cluster):
    kill_leader(cluster, f"{cluster.name}-log-{random.randrange(SHARDS)}")


def kill_lease_leader(cluster):
    kill_leader(cluster, f"KV_{cluster.name}-leases")


def kill_machine(cluster):
    """An owner dies together with the NATS server that leads the leases."""
    trial = Trial(cluster)
    leader, victim = cluster.infra.jetstream.leader(f"KV_{cluster.name}-leases"), Victim(trial)
    kill_all([leader, victim.node])
    victim.wait_replaced()
    report("first new receipt", trial.wait_receipts(victim.since, victim.topics))
    cluster.infra.start()
    trial.finish()


def s3_away(cluster):
    """Requests hang for the first half of the time, and are refused for the second."""
    trial, s3 = Trial(cluster), cluster.infra.s3
    before, since = trial.objects(), time.monotonic()
    s3.signal(signal.SIGSTOP)
    time.sleep(S3_AWAY_S / 2)
    s3.kill()
    time.sleep(S3_AWAY_S / 2)
    receipts = sum(event.time > since for event in trial.history.events("receipted"))
    cluster.infra.start()
    # Some may have been stored between the listing and the fault.
    before |= trial.objects()
    until("uploads resume", lambda: trial.objects() - before)
    trial.wait_receipts(time.monotonic())
    report(f"longest pause of receipts; {receipts} came while S3 was away", trial.longest_pause_s(since))
    trial.finish()


def kill_everything(cluster):
    trial = Trial(cluster)
    before, since = cluster.shards(), time.monotonic()
    kill_all([*cluster.nodes, *cluster.infra.processes])
    cluster.infra.start()
    report("NATS and S3 are back", time.monotonic() - since)
    cluster.start_nodes()
    cluster.wait_new_epochs(before)
    report("all shards are served", time.monotonic() - since)
    report("first new receipt", trial.wait_receipts(since))
    trial.finish()


def drain_and_rejoin(cluster):
    trial = Trial(cluster)
    victim = Victim(trial)
    victim.node.signal(signal.SIGTERM)
    victim.wait_replaced()
    victim.node.wait_drained()
    trial.wait_receipts(time.monotonic())
    report("longest pause of receipts in the drain", trial.longest_pause_s(victim.since))
    trial.confirm_acks()

    since, taken = time.monotonic(), set()

    def keeps_what_it_took(now):
        owned = {shard["shard"] for shard in now if shard["owner"] == victim.node.name}
        assert taken <= owned, f"shards {taken - owned} have left {victim.node.name} again"
        taken.update(owned)
        return len(owned) >= SHARDS // len(cluster.nodes)

    cluster.start_nodes()
    cluster.wait_shards(f"{victim.node.name} has its share", keeps_what_it_took)
    report(f"{victim.node.name} has started and serves its share", time.monotonic() - since)
    end = time.monotonic() + 3 * BALANCER_ROUND_S
    cluster.wait_shards("three rounds have passed", lambda now: keeps_what_it_took(now) and time.monotonic() > end)
    report("longest pause of receipts in the join", trial.longest_pause_s(since))
    trial.finish()


def drain_cut_off(cluster):
    """A node that cannot hand its shards over must not report a clean exit."""
    trial = Trial(cluster, has_proxies=True)
    victim = Victim(trial)
    with cut_off(cluster, victim.node):
        victim.node.signal(signal.SIGTERM)
        status, output = victim.node.wait(), victim.node.output()
        report(f"{victim.node.name} has ended", time.monotonic() - victim.since)
        assert status == 1, f"{victim.node.name} ended with status {status}:\n{output[-1500:]}"
        assert "NATS: cannot release all logical shards" in output.splitlines()[-1], output[-1500:]
        victim.wait_replaced()
        trial.wait_receipts(time.monotonic(), victim.topics)
    # Its last writes reach NATS only now, behind those of its successors.
    trial.finish()


SCENARIOS = [
    kill_owner,
    wipe_owner,
    stop_owner,
    partition,
    kill_log_leader,
    kill_lease_leader,
    kill_machine,
    s3_away,
    kill_everything,
    drain_and_rejoin,
    drain_cut_off,
    stop_owner_lease_off,
    partition_lease_off,
    fence_off,
]

"""Kills at each step of the operations on a spread topic, and a backup at some.

A step is a write or a call in which a node names the topic. A proxy holds a dozen operations at steps of their own, so
that one fault meets them all.
"""

import collections
import itertools
import math
import os
import random
import statistics
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import backups
from clients import connect, read, same, send, subscribe
from node import topic_path
from processes import kill_all
from spread import (
    DEFAULT,
    SlowTrial,
    begin,
    change,
    create,
    partitions_of,
    shards_of,
)
from waiting import until

# A held write stops its shard. The victim has every fourth, so no two operations need the same one.
STRIDE, SLOTS = 4, 12
# Each restart replays the writes of all earlier attempts.
KILLS_PER_CLUSTER = 15


class Operation(NamedTuple):
    method: str
    route: str
    before: int
    after: int
    # The partitions whose shards are killed. The first is at the home.
    victims: tuple = (0, 1)


CREATE = Operation("PUT", "partitions", 0, 3)
RAISE = Operation("POST", "partitions", 2, 4, (0, 1, 2))
DELETE = Operation("DELETE", "partitions", 3, 0)
UNSUBSCRIBE = Operation("DELETE", "subscription/gone", 3, 3)


class Case(NamedTuple):
    operation: Operation
    partition: int
    # Counts from 0. Nothing is held without one.
    step: int | None = None


class Attempt:
    """A case on a topic of its own."""

    def __init__(self, cluster, client, case, topic):
        self.case, self.steps, self.sprung, self.status = case, [], threading.Event(), None
        self._cluster, self._node, self._operation = cluster, cluster.nodes[1], case.operation
        self._topic, self._path, self._stem = topic, topic_path(topic), topic.rpartition("/")[2]
        if count := case.operation.before:
            create(self._node, self._topic, count)
            # The home does not know this one.
            change(self._node, "PUT", f"{self._path}-partition-1/subscription/far")
            if case.operation is UNSUBSCRIBE:
                change(self._node, "PUT", f"{self._path}/subscription/gone")
            for name in partitions_of(self._topic, count):
                send(client, name, [name.encode()])

    def holds(self, message):
        if self._stem.encode() not in message:
            return False
        # An append has headers, and is repeated if it is slow.
        body = message.partition(b"\r\n")[2]
        if not (message.startswith(b"HPUB") and body in self.steps):
            if len(self.steps) == self.case.step:
                self.sprung.set()
            self.steps.append(body)
        return self.sprung.is_set()

    def run(self):
        method, route, _, after, _ = self._operation
        self.status = begin(self._node, method, self._topic, 0 if method == "DELETE" else after, route)
        until("the step, or the end", lambda: self.sprung.is_set() or self.status.done())
        if not self.sprung.is_set():
            same(self.status.result(), 204)

    def state(self, listing):
        """The partition count, and whether the operation has had its effect. None while it is half done."""
        answer = self._node.ask("GET", f"{self._path}/partitions")
        count = 0 if answer.status == 404 else answer.json()["partitions"]
        names = partitions_of(self._topic, count)
        if sorted(it for it in listing if self._stem in it) != names:
            return None
        if self._operation is not UNSUBSCRIBE:
            return count, count == self._operation.after
        is_gone = {"gone" not in self._node.get(f"{topic_path(name)}/subscriptions") for name in names}
        return (count, *is_gone) if len(is_gone) == 1 else None

    def wait_idle(self):
        """A committed operation may not have begun yet. This refused one waits for it."""
        refusal = until("the topic is idle", lambda: self._node.ask("PUT", f"{self._path}/partitions", 0))
        assert refusal.status in (409, 412), refusal

    def check(self, client, count, is_done):
        node, path, before = self._node, self._path, self._operation.before
        same(count, self._operation.after if is_done else before)
        assert is_done or self.status.result() != 204, self.case
        names = partitions_of(self._topic, count or 3)
        if count == 0:
            create(node, self._topic, 3)
            same(node.get(f"{path}/subscriptions"), ["s"])
            same(node.get(f"{path}/partitioned-stats")["pelton"]["entries"], 0)
        elif before == 0:
            change(node, "PUT", f"{path}/subscription/s")
        elif self._operation is UNSUBSCRIBE:
            # No fence is left.
            subscribe(client, self._topic, "gone").close()
        else:
            for name in names[before:]:
                same(node.get(f"{topic_path(name)}/subscriptions"), ["far", "s"])
        same(len(set(shards_of(self._cluster, names))), len(names))
        for name in names[min(before, count) :]:
            send(client, name, [name.encode()])
        for name in names:
            same(set(read(client, name)), {name.encode()})
        return "completed" if is_done else "undone"


def each(function, *lists):
    with ThreadPoolExecutor(SLOTS) as pool:
        return list(pool.map(function, *lists))


def pin_shards(cluster):
    """The victim is n1."""
    owners = ["n1" if shard % STRIDE == 0 else f"n{2 + shard % 2}" for shard in range(cluster.shard_count)]
    pins = [f"/pelton/cluster/shards/{shard}/pin?node={owner}" for shard, owner in enumerate(owners)]
    each(lambda pin: cluster.nodes[1].call("PUT", pin), pins)
    cluster.wait_shards("the pins are met", lambda now: [it["owner"] for it in now] == owners)


_serials, _unused = itertools.count(), collections.defaultdict(list)


def new_topic(cluster, home):
    """Keeps the names that belong to other shards for later, which saves most lookups."""
    while not _unused[home]:
        topic = f"{DEFAULT}/held{next(_serials):06}"
        _unused[cluster.shard_of(topic)["shard"]].append(topic)
    return _unused[home].pop()


def hold(cluster, cases):
    """Returns an attempt for each case, once it is held or has ended."""
    topics = [new_topic(cluster, (slot * STRIDE - it.partition) % cluster.shard_count) for slot, it in enumerate(cases)]
    with connect(cluster.nodes) as client:
        attempts = each(lambda case, topic: Attempt(cluster, client, case, topic), cases, topics)
    cluster.links["n1"].hold(lambda message: any(it.holds(message) for it in attempts))
    each(Attempt.run, attempts)
    return attempts


def find_steps(cluster, operation):
    """Returns a case for each step that an undisturbed operation usually has."""
    cases = [Case(operation, partition) for partition in operation.victims]
    attempts = hold(cluster, cases * (SLOTS // len(cases)))
    cluster.links["n1"].release()
    counts = [statistics.mode(len(it.steps) for it in attempts if it.case == case) for case in cases]
    assert all(counts), counts
    return [case._replace(step=step) for case, count in zip(cases, counts) for step in range(count)]


def check(cluster, attempts):
    """Returns the outcome of each."""

    def final_states():
        listing = cluster.nodes[1].get("/admin/v2/persistent/public/default")
        states = each(lambda it: it.state(listing), attempts)
        return all(states) and states

    until("the operations are complete or undone, without another request", final_states)
    each(Attempt.wait_idle, attempts)
    states = until("the counts match the partitions", final_states)
    with connect(cluster.nodes) as client:
        return each(lambda it, state: it.check(client, *state), attempts, states)


def kill_and_restart(cluster, waits_for_others):
    """The new process takes the shards over as any other node would. The held messages arrive after that."""
    victim = cluster.nodes[0]
    lost = [it for it in cluster.shards() if it["owner"] == victim.name]
    victim.kill()
    cluster.links["n1"].hold(None)
    if waits_for_others:
        cluster.wait_taken_from(victim, lost)
    cluster.start_nodes()

    def is_back(now):
        return all(now[it["shard"]]["epoch"] > it["epoch"] and now[it["shard"]]["owner"] == "n1" for it in lost)

    for node in cluster.nodes:
        cluster.wait_shards("the new process serves the shards", is_back, node)
    cluster.links["n1"].release()


def kill_at_each_step(cluster, operation):
    """After the first kill at each step, the other nodes take over.

    Further kills, at steps that the seed draws, save that second replay.
    """
    cluster.shard_count, dice = STRIDE * SLOTS, random.Random(int(os.environ.get("SEED", "0")))
    trial = SlowTrial(cluster, has_proxies=True)
    pin_shards(cluster)
    steps = find_steps(cluster, operation)
    print(f"     {len(steps)} steps")
    due = steps + dice.choices(steps, k=SLOTS * int(os.environ.get("TIMES", "1")))
    planned, misses, kills = len(due), 0, 0
    outcomes = collections.defaultdict(lambda: collections.defaultdict(list))
    while due:
        if kills and kills % KILLS_PER_CLUSTER == 0:
            trial.finish()
            print(f"     {len(due)} of {planned} attempts are left")
            cluster.renew()
            trial = SlowTrial(cluster, has_proxies=True)
            pin_shards(cluster)
        kills += 1
        attempts, due = hold(cluster, due[:SLOTS]), due[SLOTS:]
        kill_and_restart(cluster, waits_for_others=kills <= math.ceil(len(steps) / SLOTS))
        for attempt, outcome in zip(attempts, check(cluster, attempts)):
            if attempt.sprung.is_set():
                outcomes[attempt.case.partition][outcome].append(attempt.case.step)
            else:
                # Two of its writes have shared an append.
                due.append(attempt.case)
                misses += 1
                assert misses < planned, f"{attempt.case} is not reached"
    for partition, found in outcomes.items():
        print(f"     the steps of the kills of the shard of partition {partition}: {dict(found)}")
        assert len(set(found["completed"])) >= 2, found
    assert outcomes[0]["undone"], outcomes
    trial.finish()


def kill_creating(cluster):
    kill_at_each_step(cluster, CREATE)


def kill_raising(cluster):
    kill_at_each_step(cluster, RAISE)


def kill_deleting(cluster):
    kill_at_each_step(cluster, DELETE)


def kill_unsubscribing(cluster):
    kill_at_each_step(cluster, UNSUBSCRIBE)


def backup_at_steps(cluster):
    """A restored cluster completes or undoes the operations that were under way during its backup."""
    cluster.shard_count, cases, path = STRIDE * SLOTS, [], cluster.work / "backup"
    cluster.start(has_proxies=True)
    pin_shards(cluster)
    for operation in (CREATE, RAISE, DELETE, UNSUBSCRIBE):
        steps = find_steps(cluster, operation)
        cases += [steps[2], steps[len(steps) // 2], steps[-2]]
    attempts = hold(cluster, cases)
    assert all(it.sprung.is_set() for it in attempts)
    backups.run(cluster, "backup", path).check_returncode()
    kill_all(cluster.nodes)
    cluster.links["n1"].hold(None)
    cluster.infra.reset(cluster.name)
    backups.run(cluster, "restore", path).check_returncode()
    cluster.start_nodes()
    cluster.wait_even()
    same(set(check(cluster, attempts)), {"completed", "undone"})


SCENARIOS = [kill_creating, kill_raising, kill_deleting, kill_unsubscribing, backup_at_steps]

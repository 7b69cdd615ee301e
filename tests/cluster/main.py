"""The modes of run.sh."""

import contextlib
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
import unittest
from pathlib import Path

import failing_requests
import faults
import old_backups
import one_port
import placement
import recovery
import spread
import steps
from bench import bench, bench_packs
from cluster import Cluster, service_url
from compat import compat, compat_attempts, compat_format_5, compat_spread, freeze
from embedded import pair, pair_atomic
from features import features
from importing import import_directory
from infra import Infra
from old_entries import many_packs, read_s3_away
from parts import own_part
from refusals import isolated_nats, refusals
from resends import resent_backlog
from security import credentials, secured
from spread_features import spread_features
from upgrades import rolling_upgrade

TESTS = {"import": import_directory, "compat": compat} | {
    s.__name__: s
    for s in (features, pair, refusals, isolated_nats, secured, credentials, read_s3_away, many_packs, *faults.SCENARIOS)
}
TESTS |= {s.__name__: s for s in (pair_atomic, resent_backlog, *recovery.SCENARIOS)}
TESTS |= {s.__name__: s for s in (*failing_requests.SCENARIOS, *placement.SCENARIOS, *one_port.SCENARIOS)}
TESTS |= {s.__name__: s for s in (compat_spread, spread_features, *spread.SCENARIOS, *steps.SCENARIOS)}
TESTS |= {s.__name__: s for s in (compat_attempts, compat_format_5, rolling_upgrade)} | old_backups.SCENARIOS
SCENARIOS = TESTS | {s.__name__: s for s in (bench, bench_packs, freeze, *old_backups.GENERATORS)}


def print_infra(infra):
    print("export", *(f"{key}={value}" for key, value in infra.s3.client_env.items()))
    print("flags: --cluster", infra.jetstream.urls, "--object-store", infra.s3.url("pelton"))
    print("NATS monitoring:", *(server.monitor_url for server in infra.jetstream.servers))


def wait_for_ctrl_c(infra):
    print(f"ready; logs are in {infra.work}; Ctrl-C stops and deletes everything")
    with contextlib.suppress(KeyboardInterrupt):
        signal.pause()


def up(infra):
    with contextlib.closing(Cluster(infra, "pelton")) as cluster:
        cluster.start(sizes=[])
        print_infra(infra)
        for node in cluster.nodes:
            print(f"{node.name}: {node.url} {node.admin_url} (process {node.pid()})")
        print("service URL:", service_url(cluster.nodes))
        wait_for_ctrl_c(infra)


def run(infra, names, repeat):
    """Gives each scenario a new cluster. Returns the failures."""
    failed = []
    for number, name in enumerate(names * repeat, 1):
        if number > 1:
            infra.reset(f"run{number - 1}")
        print(f"---  {name}")
        since = time.monotonic()
        with contextlib.closing(Cluster(infra, f"run{number}")) as cluster:
            try:
                SCENARIOS[name](cluster)
                has_passed = True
            except Exception:  # noqa: BLE001
                traceback.print_exc(file=sys.stdout)
                has_passed = False
        print(f"{'ok  ' if has_passed else 'FAIL'} {name} ({time.monotonic() - since:.0f} s)")
        if not has_passed:
            failed.append(f"{name} ({cluster.work})")
        elif not os.environ.get("KEEP"):
            shutil.rmtree(cluster.work)
    print(f"{len(names) * repeat - len(failed)} passed, {len(failed)} failed", *failed, sep="\n  ")
    return failed


def main(words):
    if words == ["list"]:
        print(*SCENARIOS, sep="\n")
        return 0
    is_test = words not in (["up"], ["infra"])
    if is_test and (unknown := [word for word in words if word not in SCENARIOS]):
        sys.exit(f"no scenario {unknown[0]}; choose from: {' '.join(SCENARIOS)}")
    if words != ["infra"] and not os.access(os.environ.get("PELTON", ""), os.X_OK):
        sys.exit("name the binary: PELTON=target/debug/pelton")
    repeat = os.environ.get("REPEAT", "1")
    if not repeat.isdecimal() or int(repeat) < 1:
        sys.exit(f"REPEAT is {repeat!r}, not a positive number")
    if is_test and not unittest.main("test_checker", argv=["checker", "-q"], exit=False).result.wasSuccessful():
        return 1

    infra, status = Infra(Path(tempfile.mkdtemp(prefix="pelton-cluster-"))), 1
    try:
        infra.start()
        if words == ["infra"]:
            print_infra(infra)
            wait_for_ctrl_c(infra)
        elif words == ["up"]:
            up(infra)
        elif run(infra, words or own_part(list(TESTS)), int(repeat)):
            return 1
        status = 0
    finally:
        infra.close()
        if status or os.environ.get("KEEP"):
            print("logs and histories are in", infra.work)
        else:
            shutil.rmtree(infra.work)
    return status


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        exit_status = main(sys.argv[1:])
    except KeyboardInterrupt:
        exit_status = 130
    # The client's wheel may abort at the end of the interpreter.
    os._exit(exit_status)

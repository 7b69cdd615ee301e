"""Measures this checkout with run.sh, and rewrites the tables of BENCH.md and the README, and the plot.

The output of each run is kept in `results`, in $PEERS_HOME or in target/peers.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import layout
from figures import host

ROOT = Path(__file__).resolve().parents[3]
RESULTS = Path(os.environ.get("PEERS_HOME", ROOT / "target/peers")) / "results"
MEASURING = ROOT / "docs/measuring"

# The labels of each scene, or of each row of --tail.
ARRIVALS = {
    "parked.memory": ("Pelton, memory", "A crossbeam channel"),
    "parked.written": ("Pelton, `Written`", "A `pwrite` for each message, and a channel"),
    "parked.synced": ("Pelton, `Synced`", "A group commit between channels"),
    "parked.pool": ("Pelton, a pool of four", "A channel with four workers"),
    "parked.recipe": ("Pelton, the job recipe", "A channel with four workers and a locked set of ids"),
    "spinning.memory": ("Pelton, memory, spinning", "A crossbeam channel, spinning"),
    "spinning.mapped": ("Pelton, a mapped tail, spinning", "A mapped file and a channel, spinning"),
}
RECIPE = {
    "durable.store_1": ("One thread calls `store`", "Its peer"),
    "durable.store_16": ("16 threads call `store`", "Its peer"),
    "durable.store_busy": ("The same beside busy threads", "Its peer"),
    "durable.paced": ("2,000 calls of `send` a second", "Its peer"),
    "durable.send": ("`send` at full speed, into a growing backlog", "Its peer"),
}
STREAMS = {
    "plain.stream": "A memory topic",
    "written.stream": "`Written`",
    "mapped.stream": "`Written`, with a mapped tail",
    "synced.stream": "`Synced`",
    "rate_limit.stream": "A rate limit that is not reached",
    "deadline.stream": "A deadline on each message",
    "dedup.stream": "Deduplication",
    "quota.stream": "A backlog quota",
    "bursts": "`try_send_each` and `for_each`",
    "four_producers": "Four producers, 64 B",
    "shared.stream": "Two Shared consumers",
    "key_shared.stream": "Two Key_Shared consumers",
    "fanout.stream": "Six subscriptions",
    "topics_500.stream": "500 topics in turn, 64 B",
    "three_stages.stream": "Three stages, 64 B",
    "exactly_once.stream": "The same, exactly once",
    "pool.stream_4": "A pool of 4 workers",
    "pool.stream_32": "A pool of 32 workers",
    "pool.recipe": "The job recipe",
    "keyed.keys_1000": "A keyed pool, 1,000 keys, jobs of 5 us",
    "keyed.keys_4": "The same with 4 keys",
}
BACKLOGS = {
    "backlog.drain": ("One consumer drains it", "A plain read"),
    "backlog.keyed": ("A keyed pool of four drains it, with 10,000 keys", "A read, and a channel for each worker"),
    "backlog.beside": ("10,000 msg/s to a synced topic beside a replay", "A group commit beside a read"),
}
SIZES = {
    f"sizes.{name}_{kib}k": f"{kib} KiB, {label}"
    for name, label in (("memory", "in memory"), ("synced", "`Synced`"))
    for kib in (1, 16, 256)
}
TAIL = {
    "ring": "A bare ring",
    "memory": "Pelton, memory",
    "aeron": "Aeron IPC",
    "mapped+retention": "Pelton, a mapped tail with a retention",
    "archive": "Aeron with its archive",
    "chronicle": "Chronicle Queue",
    "chronicle_pretouch": "The same with a thread that touches its pages ahead",
    "written": "Pelton, `Written`, blocking",
    "written+parked": "The same with `Idle::Park`",
    "synced": "Pelton, `Synced`, blocking",
}
# The wait after a `send` is published only for Pelton and the floor, so the floor's scenes suffice for it.
DURABLE = ["sqlite.written", "fjall.written", "sqlite.synced", "fjall.synced", "okaywal.synced", "apalis.synced"]
LOADS = ["paced_store", "store_1", "store_16", "stream"]
ALTERNATIVES = ["floor", "flume", "tokio", "disruptor", *(f"{name}_{load}" for name in DURABLE for load in LOADS)]

# The arguments of run.sh for each table.
RUNS = {
    "alternatives": ["--scenes", *ALTERNATIVES, "--rounds", "3"],
    "systems": ["--out", str(RESULTS)],
    "arrivals": ["--scenes", *ARRIVALS],
    "recipe": ["--scenes", *RECIPE, "--rounds", "3"],
    "streams": ["--scenes", *STREAMS, "--rounds", "3"],
    "backlogs": ["--scenes", *BACKLOGS, "--rounds", "3"],
    "sizes": ["--scenes", *SIZES, "--rounds", "3"],
    "tail": ["--seconds", "5", "--tail", *TAIL],
}


def render(outputs: dict[str, str]) -> dict[str, str]:
    hosts = {host(it) for it in outputs.values()}
    if len(hosts) > 1:
        sys.exit(f"the results are from several hosts: {'; '.join(sorted(hosts))}")
    return {
        "host": f"Host: {hosts.pop()}",
        "headlines": layout.headlines(outputs["alternatives"], outputs["systems"], outputs["backlogs"], outputs["sizes"]),
        "alternatives": layout.alternatives(outputs["alternatives"]),
        "systems": layout.systems(outputs["systems"]),
        "arrivals": layout.pairs(ARRIVALS, layout.WAITS, outputs["arrivals"]),
        "recipe": layout.pairs(RECIPE, layout.WAITS | {"Jobs a second": "rate"}, outputs["recipe"]),
        "streams": layout.streams(STREAMS, outputs["streams"]),
        "backlogs": layout.pairs(BACKLOGS, {"Messages a second": "rate", "p50 wait": "p50", "p99 wait": "p99"}, outputs["backlogs"]),
        "sizes": layout.streams(SIZES, outputs["sizes"]),
        "tail": layout.tail(TAIL, outputs["tail"]),
    }


def rewrite(page: Path, blocks: dict[str, str]) -> None:
    """Replaces the paragraph that follows each comment `<!-- generated: NAME -->`."""
    pattern = re.compile(r"(<!-- generated: (\w+) -->\n\n)(?:.+\n)+")
    page.write_text(pattern.sub(lambda it: f"{it[1]}{blocks[it[2]]}\n", page.read_text()))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 benches/peers/publish", description=__doc__)
    parser.add_argument("--only", nargs="*", choices=RUNS, help="measures only these, and takes the others from `results`")
    only = parser.parse_args().only
    measured = list(RUNS) if only is None else only
    paths = {name: RESULTS / f"{name}.txt" for name in RUNS}
    if missing := [name for name, path in paths.items() if name not in measured and not path.exists()]:
        parser.error(f"{RESULTS} has no results of {', '.join(missing)}")
    RESULTS.mkdir(parents=True, exist_ok=True)
    for name in measured:
        print(f"measuring {name}", file=sys.stderr)
        run = subprocess.run([ROOT / "benches/peers/run.sh", *RUNS[name]], stdout=subprocess.PIPE, text=True, check=False)
        if run.returncode != 0:
            sys.exit(f"measuring {name} failed, so no page was changed")
        paths[name].write_text(run.stdout)
        if name == "systems":
            # A later run of run.sh by itself overwrites peers.svg.
            shutil.copyfile(RESULTS / "peers.svg", RESULTS / "systems.svg")
    blocks = render({name: path.read_text() for name, path in paths.items()})
    shutil.copyfile(RESULTS / "systems.svg", MEASURING / "peers.svg")
    for page in (MEASURING / "BENCH.md", ROOT / "README.md"):
        rewrite(page, blocks)


main()

"""Compares C through the shared library with Rust. It builds nothing.

Usage: bench.py DIRECTORY [counts] [times]

`run.sh build bench_programs` puts both programs in DIRECTORY. The figures are only printed.
"""

import re
import statistics
import subprocess
import sys
from pathlib import Path

PROGRAMS = [Path(sys.argv[1]).resolve() / name for name in ("bench", "rust_bench")]
ROUNDS = 15
COUNTED_RUNS = 5


def instructions(program, messages=100_000):
    callgrind = ["valgrind", "--tool=callgrind", "--toggle-collect=*counted_burst*"]
    command = [*callgrind, f"--callgrind-out-file={program}.callgrind", program, "cycle", str(messages)]
    log = subprocess.run(command, check=True, capture_output=True, text=True).stderr
    return int(re.search(r"Collected : ([1-9]\d*)", log)[1]) / messages


def counts():
    # Under Valgrind on a busy host, a process can stop trusting the CPU's counter. It then reads the kernel's clock,
    # which adds about ten instructions to each message, so the least of several runs counts.
    c, rust = (min(instructions(program) for _ in range(COUNTED_RUNS)) for program in PROGRAMS)
    print(f"send, receive and ack: C {c:.1f}, Rust {rust:.1f} instructions; ratio {c / rust:.2f}")


def compare(scene, messages, unit, target):
    """The programs take turns, so that a change in the host's state affects both."""
    results = {program: [] for program in PROGRAMS}
    for turn in range(ROUNDS):
        for program in reversed(PROGRAMS) if turn % 2 else PROGRAMS:
            results[program].append(float(subprocess.check_output([program, scene, str(messages)])))
    ratios = [c / rust for c, rust in zip(*results.values(), strict=True)]
    c, rust, ratio = map(statistics.median, [*results.values(), ratios])
    spread = f"{min(ratios):.2f} to {max(ratios):.2f} in {ROUNDS} rounds"
    print(f"{scene}: C {c:,.0f}, Rust {rust:,.0f} {unit}; ratio {ratio:.2f} ({spread}), target {target}")


def times():
    compare("stream", 10_000_000, "msg/s", "at least 0.8")
    compare("round_trip", 100_000, "ns at p50", "at most 1.1")


for part in sys.argv[2:] or ["times", "counts"]:
    {"counts": counts, "times": times}[part]()

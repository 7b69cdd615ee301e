"""The steps of .ci/run, with their order and inputs. Each one runs the shell function of its name."""

from dataclasses import dataclass
from enum import Enum, auto

# Files that only a few steps read. Any other file, such as one in a new folder, is an input of every step that
# uses the engine. A pattern matches a whole path, and its `*` also matches a slash.
MANUAL = ("*.md", "docs/*")
API_TESTS = ("crates/pelton/tests/*",)
SERVER_TESTS = ("crates/cli/tests/*",)
SIMULATOR = ("crates/sim/*",)
CRASH_TESTS = ("tests/crash/*",)
C_TESTS = ("tests/c/*", "examples/cpp/*")
CLIENTS = ("tests/clients/*",)
CLUSTER = ("tests/cluster/*",)
MUTANTS = ("tests/mutants*",)
PACKAGING = ("packaging/*", "tests/packaging.sh")
PEERS = ("benches/peers/*",)
SPECIAL = (
    *(*MANUAL, *API_TESTS, *SERVER_TESTS, *SIMULATOR, *CRASH_TESTS, *C_TESTS, *CLIENTS, *CLUSTER, *MUTANTS, *PACKAGING),
    *(*PEERS, "tests/tidy/*", "fuzz/*", ".github/*"),
)

EVERYTHING = ("*",)
HOUR_S = 60 * 60


class Lane(Enum):
    """How a step uses the CPUs. Each lane runs a limited number of steps at a time."""

    # Tests that compute and wait in turns.
    MIXED = auto()
    # Builds and simulations. No delay changes their results, so they run at a low priority, in the time that others leave idle.
    COMPUTING = auto()


@dataclass(frozen=True)
class Step:
    name: str
    # Steps that must have passed earlier in the same run, because this one uses what they build.
    needs: tuple[str, ...] = ()
    # Patterns of the step's inputs, in addition to the files that are not `SPECIAL`.
    reads: tuple[str, ...] = ()
    # If false, `reads` has all the inputs.
    uses_engine: bool = True
    # Programs of the host whose version can change the result. The Rust and C compilers and Python always count.
    programs: tuple[str, ...] = ()
    lane: Lane = Lane.MIXED
    # The run cannot end before a chain of long steps does. Such a step starts first, and has the normal priority.
    is_urgent: bool = False
    # Names of things that only one step at a time may use.
    holds: tuple[str, ...] = ()
    # No other step runs at the same time.
    alone: bool = False
    # The step checks nothing itself, and runs only for the steps that need it.
    prepares: bool = False
    # The step takes its seeds from PELTON_CI_SEED.
    is_seeded: bool = False
    # Even a plain `.ci/run` skips the step if it has passed with the same inputs. Only for deterministic steps.
    skips_unchanged: bool = False
    limit_s: float = 2 * HOUR_S


COMPUTING = Lane.COMPUTING
BUILD = ("build",)
OPTIMIZED = ("build_campaigns",)
RELEASE = ("build_release",)
CLUSTER_NEEDS = (*BUILD, *OPTIMIZED, "cluster_tools", "build_old_release")
# Cargo locks the directory that it builds in. A second step would only wait there, and keep its place in a lane.
LINT_DIR, CAMPAIGN_DIR, RELEASE_DIR, C_DIR = ("target/lint",), ("target/campaign",), ("target/release",), ("target/libpelton",)
RUST_CLIENTS = ("the workspace of tests/clients/rust.sh",)
# Tests with timeouts that keep every CPU busy. Two of them at a time would slow each other and the other tests too much.
# A cluster under load takes about half as much, so two run beside each other, but beside none of those tests.
FIRST_HALF, SECOND_HALF = ("one half of the CPUs",), ("the other half of the CPUs",)
BUSY = (*FIRST_HALF, *SECOND_HALF)
JAVA = ("java", "mvn")
C_TOOLS = ("c++", "cmake", "go")
CONFIGURATION = (".ci/*", ".cargo/*", "*Cargo.toml", "Cargo.lock", "tests/limit.sh", "tests/timeout.sh")
LOOM_INPUTS = (*CONFIGURATION, "crates/rings/*", "crates/flow/*", "tests/loom_mutants.rs")

# The queue starts the first step that is ready. Quick checks come first, so that they report early. Long ones
# follow, so that none of them is left to run alone at the end.
DEFAULT = (
    Step("build", lane=COMPUTING, is_urgent=True, prepares=True),
    Step("fmt", reads=EVERYTHING),
    Step("scripts", reads=EVERYTHING, programs=("shellcheck",)),
    Step("javascript", programs=("node",)),
    Step("deny", reads=("*Cargo.toml",)),
    Step("runner", reads=EVERYTHING),
    Step("lint_c", reads=(*C_TESTS, *MANUAL), programs=("clang-format-22", "clang-tidy-22", "cbindgen")),
    Step("cluster_tools", prepares=True),
    Step("tests", BUILD, EVERYTHING, holds=BUSY),
    Step("lint", reads=EVERYTHING, lane=COMPUTING, holds=LINT_DIR),
    Step("build_rust_clients", lane=COMPUTING, prepares=True),
    Step("build_simulator", lane=COMPUTING, holds=CAMPAIGN_DIR, prepares=True),
    Step("lint_rust_clients", ("build_rust_clients",), CLIENTS, lane=COMPUTING, holds=RUST_CLIENTS),
    Step("python_client", BUILD, CLIENTS, programs=("chromium",)),
    Step("java_client", BUILD, CLIENTS, programs=JAVA),
    Step("cluster_basics", (*BUILD, "cluster_tools"), CLUSTER),
    Step("rust_clients", (*BUILD, "build_rust_clients"), CLIENTS, holds=RUST_CLIENTS),
    Step("c", reads=(*C_TESTS, *MANUAL), programs=C_TOOLS, holds=C_DIR),
    Step("go_client", BUILD, CLIENTS, programs=("go",)),
    Step("java_admin", BUILD, CLIENTS, programs=JAVA),
    Step("tools", BUILD, CLIENTS, programs=(*JAVA, "tmux")),
    Step("javascript_client", BUILD, CLIENTS, programs=("node",)),
    Step("simulations", ("build_simulator",), SIMULATOR, lane=COMPUTING),
    Step("benches", BUILD),
    Step("msrv", BUILD, EVERYTHING),
    Step("loom", reads=LOOM_INPUTS, uses_engine=False, lane=COMPUTING, skips_unchanged=True),
    Step("docs", reads=(*SIMULATOR, "fuzz/*"), lane=COMPUTING, holds=LINT_DIR),
    Step("lint_jvm_peers", reads=PEERS, programs=JAVA),
    Step("lint_peers", reads=PEERS, lane=COMPUTING),
)

# What `.ci/run full` adds.
FULL = (
    Step("build_campaigns", lane=COMPUTING, is_urgent=True, holds=CAMPAIGN_DIR, prepares=True),
    Step("build_old_release", (*BUILD, *OPTIMIZED), lane=COMPUTING, is_urgent=True, prepares=True),
    Step("cluster_1", CLUSTER_NEEDS, (*CLUSTER, *PACKAGING), holds=FIRST_HALF, is_urgent=True),
    Step("cluster_2", CLUSTER_NEEDS, (*CLUSTER, *PACKAGING), holds=SECOND_HALF, is_urgent=True),
    Step("build_release", lane=COMPUTING, holds=RELEASE_DIR, prepares=True),
    Step("seeds", ("build_simulator",), SIMULATOR, lane=COMPUTING, is_seeded=True),
    Step("counts", programs=("valgrind",), lane=COMPUTING),
    Step("sizes", RELEASE, lane=COMPUTING, holds=RELEASE_DIR),
    Step("log_seeds", lane=COMPUTING, is_seeded=True),
    Step("mutants_sample", reads=(*MUTANTS, *SIMULATOR), lane=COMPUTING),
    Step("apache_pulsar", BUILD, (*CLIENTS, "docs/internals/SERVER.md"), programs=JAVA),
    Step("end_to_end", (*BUILD, *OPTIMIZED), SERVER_TESTS, is_seeded=True),
    Step("loads", (*BUILD, *OPTIMIZED), API_TESTS, holds=BUSY),
    Step("soak", OPTIMIZED, (*API_TESTS, *SERVER_TESTS, *CRASH_TESTS), holds=BUSY, is_seeded=True),
    Step("pread", OPTIMIZED, (*API_TESTS, *SERVER_TESTS, *CRASH_TESTS), holds=BUSY),
    Step("api_seeds", OPTIMIZED, API_TESTS, holds=BUSY, is_seeded=True),
    Step("prometheus", BUILD, (*CLIENTS, *PACKAGING)),
    Step("full_disk", BUILD, (*CLIENTS, *CRASH_TESTS), programs=("mkfs.ext4", "mkfs.btrfs", "mkfs.xfs")),
    Step("c_release", reads=(*C_TESTS, *MANUAL), programs=C_TOOLS, holds=(*C_DIR, *BUSY)),
    Step("c_bench", reads=C_TESTS, programs=("cmake", "valgrind"), holds=C_DIR),
    Step("packaging", reads=(*PACKAGING, *SIMULATOR, "README.md"), programs=("systemd-analyze",), holds=BUSY),
    Step("targets_figures", RELEASE, alone=True),
)


def crates(*names: str) -> tuple[str, ...]:
    return tuple(f"crates/{name}/*" for name in names)


def subject(name: str, *reads: str, needs: tuple[str, ...] = (), programs: tuple[str, ...] = ()) -> Step:
    """A campaign of `.ci/run changed`. It keeps every CPU busy, or measures."""
    inputs = (".ci/changed.sh", *reads)
    return Step(name, needs, reads=inputs, uses_engine=False, programs=programs, alone=True, limit_s=3 * HOUR_S)


UNSAFE = crates("rings", "sys")
FUZZED = crates("broker", "codec", "control", "rings", "server", "shard", "sim", "storage", "wire")
PROBED = ("crates/broker/src/probes.rs", "examples/bpftrace/*", "tests/clients/probes.sh")
MUTANTS_JUDGES = (*MUTANTS, *SIMULATOR, *API_TESTS)

# The short ones come first.
CHANGED = (
    subject("probes", *PROBED, *crates("broker", "shard"), programs=("bpftrace",)),
    subject("c_server", *crates("c", "server"), *C_TESTS, programs=C_TOOLS),
    subject("targets_storage", *crates("shard", "storage"), "tests/targets/*", needs=RELEASE),
    subject("targets_growth", *crates("broker", "control", "pelton", "server", "storage"), "tests/targets/*", needs=RELEASE),
    subject("targets_jobs", *crates("broker", "pelton"), "tests/targets/*", needs=RELEASE),
    subject("sanitizer", *UNSAFE, "crates/pelton/tests/api/stress_random*"),
    subject("aarch64", *UNSAFE, *crates("c"), *C_TESTS, "tests/platforms.sh", programs=("aarch64-linux-gnu-gcc", "qemu-aarch64")),
    subject("fuzz", *FUZZED, "fuzz/*", programs=("c++", "cargo-fuzz")),
    subject("packaging_sources", "*Cargo.toml", "*/build.rs", *crates("measure"), "benches/overview/*", "README.md", "tests/packaging.sh"),
    subject("cluster_kills", *crates("cluster", "server"), *CLUSTER, needs=(*OPTIMIZED, "cluster_tools")),
    subject("mutants_flow", *crates("flow", "rings"), *MUTANTS_JUDGES),
    subject("mutants_storage", *crates("storage"), *MUTANTS_JUDGES),
    subject("mutants_library", *crates("pelton", "shard"), *MUTANTS),
    subject("mutants_broker", *crates("broker"), *MUTANTS_JUDGES),
    subject("pauses", *UNSAFE, *crates("flow", "pelton", "shard")),
)

# These run only by name.
OTHERS = (Step("cluster_bench", ("cluster_tools",), CLUSTER, alone=True),)

ALL = (*DEFAULT, *FULL, *CHANGED, *OTHERS)

GROUPS = {
    "clients": ("python_client", "java_client", "rust_clients", "go_client", "java_admin", "javascript_client"),
    "cluster": ("cluster_1", "cluster_2"),
    "targets": tuple(step.name for step in ALL if step.name.startswith("targets_")),
    "mutants": tuple(step.name for step in CHANGED if step.name.startswith("mutants_")),
}

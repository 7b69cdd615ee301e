"""The steps of .ci/run, with their order and inputs. Each one runs the function of its name in steps.sh."""

from dataclasses import dataclass, replace

# Files that only a few steps read. Any other file, such as one in a new folder, is an input of every step that
# uses the engine. A pattern matches a whole path, and its `*` also matches a slash.
MANUAL = ("*.md", "docs/*")
C_TESTS = ("tests/c/*", "examples/cpp/*")
CLIENTS = ("tests/clients/*",)
CLUSTER = ("tests/cluster/*",)
MUTANTS = ("tests/mutants*",)
PACKAGING = ("packaging/*", "tests/packaging.sh")
PEERS = ("benches/peers/*",)
SPECIAL = (*MANUAL, *C_TESTS, *CLIENTS, *CLUSTER, *MUTANTS, *PACKAGING, *PEERS, ".github/*")

EVERYTHING = ("*",)
HOUR_S = 60 * 60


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
    # Names of things that only one step at a time may use.
    holds: tuple[str, ...] = ()
    # No other step runs at the same time.
    alone: bool = False
    # The step checks nothing itself, and runs only for the steps that need it.
    prepares: bool = False
    # Even a plain `.ci/run` skips the step if it has passed with the same inputs. Only for deterministic steps.
    skips_unchanged: bool = False
    limit_s: float = HOUR_S


BUILD = ("build",)
# Cargo uses every CPU, so only one step at a time compiles. It gets the time that the tests beside it leave idle.
COMPILER = ("compiler",)
RUST_CLIENTS = ("the workspace of tests/clients/rust.sh",)
JAVA = ("java", "mvn")
C_TOOLS = ("c++", "cmake", "go")
CONFIGURATION = (".ci/*", ".cargo/*", "*Cargo.toml", "Cargo.lock", "tests/limit.sh", "tests/timeout.sh")
LOOM_INPUTS = (*CONFIGURATION, "crates/rings/*", "crates/flow/*", "tests/loom_mutants.rs")

# The queue starts the first step that is ready. Quick checks come first, so that they report early. Long ones
# follow, so that none of them is left to run alone at the end.
DEFAULT = (
    Step("build", holds=COMPILER, prepares=True),
    Step("fmt", reads=EVERYTHING),
    Step("scripts", reads=EVERYTHING, programs=("shellcheck",)),
    Step("javascript", programs=("node",)),
    Step("deny"),
    Step("runner"),
    Step("lint_c", reads=(*C_TESTS, *MANUAL), programs=("clang-format", "clang-tidy", "cbindgen")),
    Step("cluster_tools", prepares=True),
    Step("tests", BUILD, EVERYTHING),
    Step("lint", reads=EVERYTHING, holds=COMPILER),
    Step("build_rust_clients", holds=COMPILER, prepares=True),
    Step("lint_rust_clients", ("build_rust_clients",), CLIENTS, holds=(*COMPILER, *RUST_CLIENTS)),
    Step("python_client", BUILD, CLIENTS, programs=("chromium",)),
    Step("java_client", BUILD, CLIENTS, programs=JAVA),
    Step("cluster_basics", (*BUILD, "cluster_tools"), CLUSTER),
    Step("rust_clients", (*BUILD, "build_rust_clients"), CLIENTS, holds=RUST_CLIENTS),
    Step("c", reads=(*C_TESTS, *MANUAL), programs=C_TOOLS),
    Step("go_client", BUILD, CLIENTS, programs=("go",)),
    Step("java_admin", BUILD, CLIENTS, programs=JAVA),
    Step("tools", BUILD, CLIENTS, programs=(*JAVA, "tmux")),
    Step("javascript_client", BUILD, CLIENTS, programs=("node",)),
    Step("simulations", BUILD),
    Step("benches", BUILD),
    Step("msrv", BUILD, EVERYTHING),
    Step("loom", reads=LOOM_INPUTS, uses_engine=False, holds=COMPILER, skips_unchanged=True),
    Step("docs", holds=COMPILER),
    Step("lint_jvm_peers", reads=PEERS, programs=JAVA),
    Step("lint_peers", reads=PEERS, holds=COMPILER),
)


def campaign(step: Step) -> Step:
    """A campaign runs alone: some measure time, and others replace files of the build that the rest use."""
    return replace(step, alone=True)


# The short ones come first, and then those with builds that no other step checks, which are the most likely to fail.
CAMPAIGNS = tuple(
    campaign(step)
    for step in (
        Step("counts", programs=("valgrind",)),
        Step("pread", BUILD),
        Step("api_seeds", BUILD),
        Step("pauses"),
        Step("packaging", reads=(*PACKAGING, "README.md"), programs=("systemd-analyze",), limit_s=2 * HOUR_S),
        Step("c_release", reads=(*C_TESTS, *MANUAL), programs=C_TOOLS),
        Step("aarch64", reads=(*C_TESTS, "docs/embedding/C.md"), programs=("cmake", "aarch64-linux-gnu-gcc", "qemu-aarch64")),
        Step("probes", reads=CLIENTS, programs=("bpftrace",)),
        Step("targets"),
        Step("apache_pulsar", BUILD, (*CLIENTS, "docs/internals/SERVER.md"), programs=JAVA),
        Step("prometheus", BUILD, (*CLIENTS, *PACKAGING)),
        Step("full_disk", BUILD, CLIENTS, programs=("mkfs.ext4", "mkfs.btrfs", "mkfs.xfs")),
        Step("cluster", ("cluster_tools",), CLUSTER, limit_s=6 * HOUR_S),
        Step("mutants", reads=MUTANTS, limit_s=3 * HOUR_S),
        Step("fuzz", programs=("c++", "cargo-fuzz")),
        Step("sanitizer"),
        Step("seeds", BUILD, limit_s=6 * HOUR_S),
        Step("end_to_end", BUILD, limit_s=6 * HOUR_S),
        Step("soak", BUILD, limit_s=6 * HOUR_S),
        Step("c_bench", reads=C_TESTS, programs=("cmake", "valgrind")),
    )
)

# These run only by name.
OTHERS = (campaign(Step("cluster_bench", ("cluster_tools",), CLUSTER)),)

ALL = (*DEFAULT, *CAMPAIGNS, *OTHERS)

GROUPS = {"clients": ("python_client", "java_client", "rust_clients", "go_client", "java_admin", "javascript_client")}

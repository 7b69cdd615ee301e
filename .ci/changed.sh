# shellcheck shell=bash
# The campaigns of `.ci/run changed`, each of which concerns one subject. steps.sh sources this file.

# `tests` pauses a thread at a sample of places in each call. This pauses it at every instruction.
pauses() { PELTON_PAUSES=all PELTON_TEST_LIMIT=2h release test --test paused -- --show-output; }

# The bounds on memory, disk use and time at one size and at ten times that.
targets_storage() { targets_of storage; }

targets_growth() { targets_of growth; }

targets_jobs() { targets_of jobs; }

# The stress test of the public API under AddressSanitizer, which RUSTC_BOOTSTRAP enables on stable.
# With --target, build scripts and procedural macros are built without it.
sanitizer() {
  export CARGO_TARGET_DIR="${target:?}/sanitizer" RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address
  export PELTON_SIM_SEEDS=${PELTON_SIM_SEEDS:-100} PELTON_TEST_LIMIT=25m
  cargo test --profile campaign --locked -p pelton --test api --target "$(rustc --print host-tuple)" stress_random
}

# Other platforms: the tests compile for aarch64, and the examples and the C library run there under qemu-user.
aarch64() {
  need g++-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user make
  bash tests/platforms.sh
}

# `tests` runs the same targets on fixed inputs. RUSTC_BOOTSTRAP enables the address sanitizer on stable.
# LTO and full optimization would take longer to build than the targets run.
fuzz() {
  command -v cargo-fuzz >/dev/null || use install_crate cargo-fuzz@0.13.2
  export CARGO_TARGET_DIR="$target/fuzz" CARGO_PROFILE_RELEASE_LTO=off RUSTC_BOOTSTRAP=1
  export CARGO_PROFILE_RELEASE_OPT_LEVEL=1
  cargo fuzz build --codegen-units 16
  export -f fuzz_one
  cargo fuzz list | xargs -P "$(nproc)" -I{} bash -ec 'fuzz_one {}'
}

fuzz_one() { # TARGET
  local inputs=("fuzz/corpus/$1")
  mkdir -p "fuzz/corpus/$1"
  [[ ! -d fuzz/findings/$1 ]] || inputs+=("fuzz/findings/$1")
  cargo fuzz run --codegen-units 16 "$1" "${inputs[@]}" -- -max_total_time="${FUZZ_SECONDS:-60}" -timeout=20 \
    -rss_limit_mb=2048 -verbosity=0 -print_final_stats=1
}

# The USDT probes with the example scripts. `lint` checks that they compile.
probes() {
  need_program bpftrace bpftrace
  cargo build --locked -p pelton-cli --features usdt --target-dir "$target/usdt"
  PELTON=$target/usdt/debug/pelton bash tests/clients/probes.sh
}

# The C library with the server.
c_server() {
  need make pkg-config openssl
  need_rust_components
  cargo clippy -p pelton-c --features server --locked --target-dir "$target/lint" -- -D warnings
  CARGO_TARGET_DIR=$target/libpelton SERVER=ON bash tests/c/run.sh build abi serving
}

# Each packaged crate builds by itself, and Pelton works as a git dependency.
packaging_sources() { bash tests/packaging.sh verified git; }

# Twenty kills at each step of the operations on a spread topic, on two clusters. PART gives each its own ports.
cluster_kills() {
  printf 'PART=%s bash tests/cluster/run.sh %s\n' 1/2 "kill_creating kill_deleting" 2/2 "kill_raising kill_unsubscribing late_step" |
    PELTON=${optimized:?} xargs -P 2 -L 1 env
}

# A test must catch each one-line fault in a crate. `tests` checks that the faults all still apply.
mutants_broker() { CRATES=broker bash tests/mutants.sh; }

mutants_flow() { CRATES="flow rings" bash tests/mutants.sh; }

mutants_library() { CRATES="pelton shard" bash tests/mutants.sh; }

mutants_storage() { CRATES=storage bash tests/mutants.sh; }

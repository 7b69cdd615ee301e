#!/usr/bin/env bash
# The commands of each step of .ci/run, as a function with the step's name. runner/plan.py lists the steps.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 PELTON=$target/debug/pelton
# shellcheck source=install.sh
source .ci/install.sh

# Scripts that predate ruff and shellcheck in CI. Do not add to this list.
unlinted=(
  tests/clients/{bench,common,flex,run,rust}.sh
  tests/clients/{admin,basics,follows,partitioned,restart,scenarios,security,sequences,survives}.py
)

fmt() {
  need_rust_components
  cargo fmt --all --check
  files 'tests/clients/*.rs' | xargs -0 rustfmt --edition 2024 --check
  cargo fmt --manifest-path benches/peers/Cargo.toml --check
}

scripts() {
  local python excluded=("${unlinted[@]/#/:!}")
  python=$(python_with ruff==0.17.8 mypy==2.5.0)
  need shellcheck
  files '*.py' "${excluded[@]}" | xargs -0r "$python" -m ruff check --no-cache
  files '.ci/*.py' ':!.ci/runner/test_*' | xargs -0 "$python" -m mypy --strict --cache-dir=/dev/null
  files '*.sh' .ci/run "${excluded[@]}" | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
  if ! use install_conda actionlint=1.7.12; then
    need_program go golang-go
    use install_go github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
  fi
  files '.github/workflows/*.yml' | xargs -0 actionlint
}

# The tests of .ci/run itself: its queue, its records and its caches.
runner() { python3 -B -m unittest discover -s .ci/runner; }

# Checks the dependencies against deny.toml. Advisories are left out, because their database needs the internet.
deny() {
  use install_conda cargo-deny=0.19.0 || use install_crate cargo-deny@0.19.0
  cargo-deny --locked check licenses bans sources
}

# The scripts of the status page. Their types are JSDoc comments, so the source is what browsers run.
javascript() {
  local modules
  need_program npm nodejs npm
  modules=$(install_once install_npm typescript@5.9.3 eslint@9.39.5 @eslint/js@9.39.5)/node_modules
  cd crates/server/src/admin/handlers/monitoring/overview/page
  "$modules/.bin/tsc"
  NODE_PATH=$modules "$modules/.bin/eslint" --max-warnings 0
}

# `lint` and `docs` have a directory of their own. Cargo locks the one that it builds in, and would hold up the tests.
lint() {
  need_rust_components
  CARGO_TARGET_DIR=$target/lint with_saved_dependencies "$target/lint/debug" clippy_all
}

clippy_all() {
  cargo clippy --workspace --all-targets --features pelton-benches/counts --locked -- -D warnings
  # In the workspace, the library and the binary always have the server and the cluster, and never `usdt`.
  cargo clippy -p pelton -p pelton-cli --no-default-features --features usdt --locked -- -D warnings
  # Only the overview uses the load generator without its scenarios.
  cargo clippy -p pelton-overview --locked -- -D warnings
}

docs() {
  export CARGO_TARGET_DIR=$target/lint RUSTDOCFLAGS="-D warnings"
  with_saved_dependencies "$target/lint/debug" cargo doc --workspace --no-deps --locked
}

# The tests, the binary and the examples. Other steps use this build, and compile little or nothing.
build() { with_saved_dependencies "$target/debug" cargo test --workspace --locked --no-run; }

# Two other steps share the CPUs, so a test binary can take three times as long as it does alone.
tests() { PELTON_TEST_LIMIT=${PELTON_TEST_LIMIT:-30m} workspace_test --no-fail-fast; }

# Builds the workspace and its tests with the `rust-version` of Cargo.toml. If that is the default compiler,
# `build` has done that already. Otherwise the step installs that version and builds in another directory.
msrv() {
  local version rustc
  version=$(sed -n 's/^rust-version = "\([0-9.]*\)"$/\1/p' Cargo.toml)
  [[ -n $version ]] || { echo "Cargo.toml has no rust-version" >&2; return 1; }
  [[ $version == *.*.* ]] || version+=.0
  if ! rustc_is "$version"; then
    if rustup run "$version" rustc --version &>/dev/null ||
      rustup toolchain install --profile minimal --no-self-update "$version"; then
      rustc=$(rustup which --toolchain "$version" rustc)
      PATH=${rustc%/*}:$PATH
    else
      use install_conda "rust=$version" || true
    fi
    RUSTC=$(command -v rustc)
    export RUSTC CARGO_TARGET_DIR=$target/msrv
  fi
  rustc_is "$version" || { echo "cannot install Rust $version with rustup or micromamba" >&2; return 1; }
  "${RUSTC:-rustc}" --version
  cargo test --workspace --locked --no-run
}

rustc_is() { [[ $("${RUSTC:-rustc}" --version) == "rustc $1 "* ]]; } # VERSION

# `tests` runs a tenth of these seeds.
simulations() {
  PELTON_SIM_SEEDS=2000 workspace_test --test sim
  PELTON_SIM_SEEDS=2000 workspace_test --lib tests::mapped_tail
}

# The random tests of the public API. `tests` runs a tenth of these seeds.
api_seeds() { PELTON_SIM_SEEDS=100 PELTON_TEST_LIMIT=55m workspace_test --test api _random; }

# `tests` pauses a thread at a sample of places in each call. This pauses it at every instruction.
pauses() { PELTON_PAUSES=all PELTON_TEST_LIMIT=55m cargo test --release --locked -p pelton --test paused -- --show-output; }

# `tests` has run these on io_uring. The slowest modules use only memory or a simulated disk, where the driver
# plays no part. They are left out for as long as they create no directory.
pread() {
  local module skips=()
  for module in rig moves_staged shedding simulated stages_memory; do
    grep -rq tempfile "crates/pelton/tests/api/$module"* || skips+=(--skip "$module::")
  done
  PELTON_DISK=pread workspace_test --test api --test crash --no-fail-fast -- "${skips[@]}"
}

# The library and the server on full ext4, XFS, btrfs and tmpfs file systems.
full_disk() {
  ((EUID != 0)) || need btrfs-progs xfsprogs
  bash tests/full_disk.sh
}

# Runs each benchmark once to check its result.
benches() { workspace_test --bench rings --bench dispatch --bench storage --bench histogram; }

python_client() {
  need_program chromium chromium
  PELTON_PEER=$target/debug/examples/library_peer bash tests/clients/run.sh
  bash tests/clients/service.sh
}

javascript_client() {
  need_program npm nodejs npm
  bash tests/clients/flex.sh
}

go_client() {
  need_program go golang-go
  bash tests/clients/go.sh
}

java_client() { need_java; bash tests/clients/java.sh; }

java_admin() { need_java; bash tests/clients/java_admin.sh; }

need_java() {
  need_program javac default-jdk-headless
  need_program mvn maven
}

# `pelton top`, `produce` and `consume`, and interval logs.
tools() {
  need_program tmux tmux
  need_java
  bash tests/clients/tools.sh
}

# The generated header, and the linters of C and C++.
lint_c() {
  need g++ clang-format clang-tidy
  [[ $(cbindgen --version 2>/dev/null) == *" 0.29."* ]] || need cbindgen-web || use install_crate cbindgen@0.29.4
  bash tests/c/run.sh header lint
}

# libpelton, its headers and the C++ example, against the install of a debug build.
#
# The workspace's build cannot serve here. Its dependencies have more features, with which the library would export
# other crates' C functions. So this step compiles the engine again, in a directory where it holds up no test.
c() {
  need cmake g++ make pkg-config
  need_program go golang-go
  export CARGO_TARGET_DIR=$target/libpelton
  with_saved_dependencies "$CARGO_TARGET_DIR/debug" bash tests/c/run.sh build
  bash tests/c/run.sh abi c_tests hosts cpp_tests outside subproject languages service
}

# The same tests on a release build, and a debug build with the server.
c_release() {
  need cmake g++ make pkg-config openssl
  need_rust_components
  BUILD_TYPE=Release bash tests/c/run.sh build abi c_tests hosts cpp_tests outside service
  cargo clippy -p pelton-c --features server --locked -- -D warnings
  SERVER=ON bash tests/c/run.sh build abi serving
}

# C through the shared library against Rust. Fails if C takes over 1.35 times the instructions for a message.
c_bench() {
  need cmake make
  need_program valgrind valgrind
  BUILD_TYPE=Release bash tests/c/run.sh build bench
}

# Other platforms: the tests compile for aarch64, and the examples and the C library run there under qemu-user.
aarch64() {
  need g++-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user cmake make
  bash tests/platforms.sh
}

# The USDT probes with the example scripts. `lint` checks that they compile.
probes() {
  need_program bpftrace bpftrace
  cargo build --locked -p pelton-cli --features usdt --target-dir "$target/usdt"
  PELTON=$target/usdt/debug/pelton bash tests/clients/probes.sh
}

# The load generator and the other commands against Apache Pulsar.
apache_pulsar() {
  need_java
  bash tests/clients/apache_pulsar.sh
}

# The metrics, the dashboard and the alert rules with Debian's Prometheus.
prometheus() {
  ((EUID != 0)) || with_apt_lock apt-get update -qq
  PELTON_SERVICE=$target/debug/examples/scraped_service bash tests/clients/prometheus.sh
}

# Installs NATS and SeaweedFS.
cluster_tools() {
  need curl openssl util-linux
  bash tests/cluster/run.sh list >/dev/null
}

cluster_basics() { bash tests/cluster/run.sh features; }

# Every fault under load, with the history checker. REPEAT=20 repeats them.
cluster() {
  bash tests/cluster/build_unsafe.sh
  bash tests/cluster/build_old.sh
  bash tests/cluster/run.sh
}

cluster_bench() {
  cargo build --release --workspace --locked --bin pelton --example cluster_rates
  PELTON=$target/release/pelton bash tests/cluster/run.sh bench bench_packs
}

build_rust_clients() {
  need protobuf-compiler libssl-dev pkg-config
  bash tests/clients/rust.sh build
}

lint_rust_clients() { need_rust_components; bash tests/clients/rust.sh lint; }

# The comparison with other systems is a workspace of its own. CI lints it, but does not run it.
lint_peers() {
  need_rust_components
  export CARGO_TARGET_DIR=$target/peers/build
  with_saved_dependencies "$CARGO_TARGET_DIR/debug" \
    cargo clippy --manifest-path benches/peers/Cargo.toml --all-targets --locked -- -D warnings
}

lint_jvm_peers() { need_java; benches/peers/jvm/build.sh "$target/peers/jvm"; }

rust_clients() { bash tests/clients/rust.sh; }

# The cfg rebuilds every dependency, hence the separate target directory.
loom() {
  local test=(cargo test --release --locked -p pelton-rings -p pelton-flow --lib)
  export CARGO_TARGET_DIR=$target/loom RUSTFLAGS="--cfg loom" CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_DEBUG=false
  with_saved_dependencies "$target/loom/release" "${test[@]}" --no-run
  "${test[@]}"
}

# Fails if an instruction count is more than 2% above benches/counts/baseline.rs.
counts() {
  local version bench=(cargo bench --profile dist --locked -p pelton-benches --no-default-features --features counts --bench counts)
  need_program valgrind valgrind
  version=$(cargo pkgid gungraun)
  use install_crate "gungraun-runner@${version##*@}"
  with_saved_dependencies "$target/dist" "${bench[@]}" --no-run
  "${bench[@]}"
}

# The simulator must catch each one-line fault. `tests` checks that they all still apply.
mutants() { bash tests/mutants.sh; }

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

# The stress test of the public API under AddressSanitizer, which RUSTC_BOOTSTRAP enables on stable.
# With --target, build scripts and procedural macros are built without it.
sanitizer() {
  export CARGO_TARGET_DIR="$target/sanitizer" RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address
  export PELTON_SIM_SEEDS=${PELTON_SIM_SEEDS:-100} PELTON_TEST_LIMIT=25m
  cargo test --locked -p pelton --test api --target "$(rustc --print host-tuple)" stress_random
}

seeds() { PELTON_SIM_SEEDS=${PELTON_SIM_SEEDS:-20000} campaign --test sim; }

end_to_end() { PELTON_E2E_SEEDS=${PELTON_E2E_SEEDS:-1000} campaign --test serve end_to_end; }

# Kills and power cuts of the log, and kills of the bank, of the job queue and of a keyed pool.
soak() {
  export CRASH_RUNS=${CRASH_RUNS:-200} POWER_CUTS=${POWER_CUTS:-20}
  campaign --test crash nothing_promised
  campaign --test atomic_bank
  PELTON_JOBS_KILLS=$CRASH_RUNS campaign --test jobs only_the_job_that_aborts
  PELTON_POOL_KILLS=$CRASH_RUNS campaign --test api keyed_jobs_keep_their_order
}

# Prints speed and memory figures beside their targets. Fails if a step fails, or a bound other than a timing is missed.
targets() {
  cargo build --release --workspace --locked --bin pelton --bench targets
  PELTON=$target/release/pelton cargo bench --workspace --locked --bench targets
}

# The packaged crates, a git dependency and the systemd unit, from outside the checkout.
packaging() {
  need_program systemd-analyze systemd
  bash tests/packaging.sh
}

# Selecting fewer packages would change dependency features and rebuild them.
workspace_test() { cargo test --workspace --locked "$@"; }

campaign() { PELTON_TEST_LIMIT=6h workspace_test "$@" -- --nocapture; }

files() { git ls-files -z --cached --others --exclude-standard -- "$@"; }

"$1"

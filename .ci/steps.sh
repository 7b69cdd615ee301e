#!/usr/bin/env bash
# The commands of each step of .ci/run, as a function with the step's name. runner/plan.py lists the steps.
# This file has those of a plain run, full.sh those that `full` adds, and changed.sh those of `changed`.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 PELTON=$target/debug/pelton
# Steps share the CPUs, and some have a low priority, so a test binary can take many times as long as it does alone.
export PELTON_TEST_LIMIT=${PELTON_TEST_LIMIT:-1h}
# shellcheck source=install.sh
source .ci/install.sh
# shellcheck source=full.sh
source .ci/full.sh
# shellcheck source=changed.sh
source .ci/changed.sh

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
  files '*.py' "${excluded[@]}" | xargs -0r "$python" -m ruff check --no-cache --target-version py314
  files '.ci/*.py' 'benches/*.py' ':!*/test_*' | xargs -0 "$python" -m mypy --strict --cache-dir=/dev/null
  python3 -B -m unittest discover -s benches/peers/publish
  files '*.sh' .ci/run "${excluded[@]}" | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
  if ! use install_conda actionlint=1.7.12; then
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
  modules=$(install_once install_npm typescript@7.1.2 eslint@10.17.0 @eslint/js@10.0.1)/node_modules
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
  # In the workspace, the overview always has all its scenes.
  cargo clippy -p pelton-overview --locked -- -D warnings
}

docs() {
  export CARGO_TARGET_DIR=$target/lint RUSTDOCFLAGS="-D warnings"
  with_saved_dependencies "$target/lint/debug" cargo doc --workspace --no-deps --locked
}

# The tests, the binary and the examples. Other steps use this build, and compile little or nothing.
build() { with_saved_dependencies "$target/debug" cargo test --workspace --locked --no-run; }

tests() {
  need_program ip iproute2
  need_program curl curl
  workspace_test --no-fail-fast
}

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

# A patch release adds no feature, so any of them will do.
rustc_is() { [[ $("${RUSTC:-rustc}" --version) == "rustc ${1%.*}."* ]]; } # VERSION

build_simulator() { with_saved_dependencies "$target/campaign" campaign_test --test sim --no-run; }

# The simulator's first seeds, on an optimized engine. `tests` runs only a few of them.
simulations() { PELTON_SIM_SEEDS=2000 campaign_test --test sim; }

# Runs each benchmark once to check its result.
benches() { workspace_test --bench rings --bench dispatch --bench storage --bench histogram; }

python_client() {
  need_program chromium chromium
  PELTON_PEER=$target/debug/examples/library_peer bash tests/clients/run.sh
  bash tests/clients/service.sh
}

javascript_client() { bash tests/clients/flex.sh; }

go_client() { bash tests/clients/go.sh; }

java_client() { bash tests/clients/java.sh; }

java_admin() { bash tests/clients/java_admin.sh; }

# `pelton top`, `produce` and `consume`, and interval logs.
tools() {
  need_program tmux tmux
  bash tests/clients/tools.sh
}

# The generated header, and the linters of C and C++.
lint_c() {
  need clang-format-22 clang-tidy-22
  [[ $(cbindgen --version 2>/dev/null) == *" 0.29."* ]] || need cbindgen-web || use install_crate cbindgen@0.29.4
  bash tests/c/run.sh header lint
}

# libpelton, its headers and the C++ example, against the install of a debug build.
#
# The workspace's build cannot serve here. Its dependencies have more features, with which the library would export
# other crates' C functions. So this step compiles the engine again, in a directory where it holds up no test.
c() {
  need make pkg-config
  export CARGO_TARGET_DIR=$target/libpelton
  with_saved_dependencies "$CARGO_TARGET_DIR/debug" bash tests/c/run.sh build
  bash tests/c/run.sh abi c_tests hosts cpp_tests outside subproject languages service
}

# Installs NATS, SeaweedFS and promtool.
cluster_tools() {
  need curl openssl util-linux
  ((EUID != 0)) || with_apt_lock install_once install_prometheus
  bash tests/cluster/run.sh list >/dev/null
}

cluster_basics() { bash tests/cluster/run.sh features; }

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

lint_jvm_peers() { benches/peers/jvm/build.sh "$target/peers/jvm"; }

rust_clients() { bash tests/clients/rust.sh; }

# The cfg rebuilds every dependency, hence the separate target directory.
loom() {
  local test=(cargo test --release --locked -p pelton-rings -p pelton-flow --lib)
  export CARGO_TARGET_DIR=$target/loom RUSTFLAGS="--cfg loom" CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_DEBUG=false
  with_saved_dependencies "$target/loom/release" "${test[@]}" --no-run
  "${test[@]}"
}

# Selecting fewer packages would change dependency features and rebuild them.
workspace_test() { cargo test --workspace --locked "$@"; }

campaign_test() { workspace_test --profile campaign "$@"; }

files() { git ls-files -z --cached --others --exclude-standard -- "$@"; }

"$1"

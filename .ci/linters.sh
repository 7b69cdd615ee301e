# shellcheck shell=bash
# The linters. Those of the workspace and the scripts always run. The others are the parts of the campaign `lint`,
# which .ci/run also runs while they are due.

# Scripts that predate ruff and shellcheck in CI. Do not add to this list.
unlinted=(
  tests/clients/{bench,common,flex,run,rust}.sh
  tests/clients/{admin,basics,follows,partitioned,restart,scenarios,security,sequences,survives}.py
)

check_format() {
  need_rust_components
  cargo fmt --all --check
  files 'tests/clients/*.rs' | xargs -0 rustfmt --edition 2024 --check
  cargo fmt --manifest-path benches/peers/Cargo.toml --check
}

check_scripts() {
  local python excluded=("${unlinted[@]/#/:!}")
  python=$(python_with ruff==0.17.8 mypy==2.5.0)
  need_program shellcheck shellcheck
  files '*.py' "${excluded[@]}" | xargs -0r "$python" -m ruff check --no-cache --target-version py314
  files 'benches/*.py' ':!benches/*/test_*' | xargs -0 "$python" -m mypy --strict --cache-dir=/dev/null
  files '*.sh' .ci/{run,campaign} "${excluded[@]}" | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
}

clippy() {
  need_rust_components
  cargo clippy --locked "$@" -- -D warnings
}

lint() { "lint_$1"; } # PART

# The code that the features of the workspace's build leave out.
campaign "lint features" crates/{c/src/server,cli/src,commands} "$(git grep -l 'cfg.*feature' -- 'crates/*/src/*.rs' | xargs)"
lint_features() {
  clippy -p pelton -p pelton-cli --no-default-features --features usdt
  clippy -p pelton-c --features server
}

# The generated header, and the linters of C and C++.
campaign "lint c" crates/c tests/c examples/cpp docs/embedding/C.md docs/serving/SERVING.md
lint_c() {
  need clang-format-22 clang-tidy-22
  [[ $(cbindgen --version 2>/dev/null) == *" 0.29."* ]] || need cbindgen-web || use install_crate cbindgen@0.29.4
  bash tests/c/run.sh header lint
}

# The scripts of the status page. Their types are JSDoc comments, so the source is what browsers run.
status_page=crates/server/src/admin/handlers/monitoring/overview/page
campaign "lint javascript" $status_page
lint_javascript() (
  modules=$(install_once install_npm typescript@7.1.2 eslint@10.17.0 @eslint/js@10.0.1)/node_modules
  cd $status_page || exit
  "$modules/.bin/tsc"
  NODE_PATH=$modules "$modules/.bin/eslint" --max-warnings 0
)

# The comparison with other systems is a workspace of its own. No check runs it.
campaign "lint peers" benches/peers ':!benches/peers/README.md'
lint_peers() {
  clippy --manifest-path benches/peers/Cargo.toml --all-targets --target-dir "${target:?}/peers/build"
  benches/peers/jvm/build.sh "$target/peers/jvm"
  python3 -B -m unittest discover -s benches/peers/publish
}

campaign "lint rust_clients" tests/clients/rust
lint_rust_clients() {
  need_rust_components
  need protobuf-compiler libssl-dev pkg-config
  bash tests/clients/rust.sh lint
}

campaign "lint go" '*.go' tests/clients/go
lint_go() {
  files '*.go' | xargs -0 gofmt -d | diff /dev/null -
  CGO_ENABLED=0 go -C tests/clients/go vet
  # The program asks pkg-config for an installed library, of which only the header is needed here.
  PKG_CONFIG=true CGO_CFLAGS=-I$PWD/crates/c/include go vet tests/c/cgo/main.go
}

campaign "lint java" tests/clients/java 'tests/clients/*.java'
lint_java() {
  bash tests/clients/java.sh lint
  bash tests/clients/java_admin.sh lint
  bash tests/clients/tools.sh lint
}

campaign "lint workflows" .github/workflows
lint_workflows() {
  use install_conda actionlint=1.7.12 || use install_go github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
  files '.github/workflows/*.yml' | xargs -0 actionlint
}

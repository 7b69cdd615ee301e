#!/usr/bin/env bash
# Provides the binary of the last release as pelton-old beside $PELTON, or in target/debug, for upgrades.py.
# It is built once from the repository's history, without optimization, and then kept in the cache of tests/cache.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=../cache.sh
source tests/cache.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$target/tmp/release
release=90d97d1c

# The target directory starts with the dependencies that .ci/run has compiled.
prepare_target() {
  local saved=("$cache"/cargo/debug.*.tar)
  mkdir -p "$work/target/debug" || return
  [[ ! -f ${saved[0]} ]] || tar -xf "${saved[0]}" -C "$work/target/debug"
}

install_release() { # DIRECTORY COMMIT
  local package options=(--config 'profile.dev.debug=false' --config 'profile.dev.lto="off"' --config 'profile.dev.codegen-units=16')
  for package in balance broker flow metrics storage; do
    options+=(--config "profile.dev.package.pelton-$package.opt-level=0")
  done
  # The example turns on the features that dependencies have in a build of the tests, so that the saved ones fit.
  prepare_target && mkdir -p "$work/$2" && git archive "$2" | tar -x -C "$work/$2" &&
    CARGO_INCREMENTAL=0 cargo build "${options[@]}" --manifest-path "$work/$2/Cargo.toml" --target-dir "$work/target" \
      --workspace --locked --bin pelton --example pair_member &&
    install -D "$work/target/debug/pelton" "$1/pelton"
}

beside=$(dirname "${PELTON:-$target/debug/pelton}")
mkdir -p "$beside"
directory=$(install_once install_release "$release")
ln -sf "$directory/pelton" "$beside/pelton-old"
rm -rf "$work"

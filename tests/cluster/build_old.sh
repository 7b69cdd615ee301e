#!/usr/bin/env bash
# Usage: build_old.sh [COMMIT...]
#
# Provides pelton-COMMIT beside $PELTON, or in target/debug, for the scenarios of upgrades.py, by default for every
# release that has a cluster.
# Each is built once from the repository's history, without optimization, and then kept in the cache of tests/cache.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=../cache.sh
source tests/cache.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$target/tmp/releases

# The releases share a target directory, which starts with the dependencies that .ci/run has compiled.
prepare_target() {
  local saved=("$cache"/cargo/debug.*.tar)
  [[ ! -d $work/target/debug ]] || return 0
  mkdir -p "$work/target/debug" || return
  [[ ! -f ${saved[0]} ]] || tar -xf "${saved[0]}" -C "$work/target/debug"
}

install_release() { # DIRECTORY COMMIT
  local package options=(--config 'profile.dev.debug=false' --config 'profile.dev.lto="off"' --config 'profile.dev.codegen-units=16')
  for package in balance broker flow metrics storage; do
    options+=(--config "profile.dev.package.pelton-$package.opt-level=0")
  done
  # Without --touch, the files have their commit's time, and Cargo would take another release's crates as up to date.
  # The example turns on the features that dependencies have in a build of the tests, so that the saved ones fit.
  prepare_target && mkdir -p "$work/$2" && git archive "$2" | tar -x --touch -C "$work/$2" &&
    CARGO_INCREMENTAL=0 cargo build "${options[@]}" --manifest-path "$work/$2/Cargo.toml" --target-dir "$work/target" \
      --workspace --locked --bin pelton --example pair_member &&
    install -D "$work/target/debug/pelton" "$1/pelton"
}

(($#)) || set -- 60ee7292 41099655 61cbf71a 8cc0515f 72dcd2d
beside=$(dirname "${PELTON:-$target/debug/pelton}")
mkdir -p "$beside"
for commit; do
  directory=$(install_once install_release "$commit")
  ln -sf "$directory/pelton" "$beside/pelton-$commit"
done
rm -rf "$work"

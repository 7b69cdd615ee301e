#!/usr/bin/env bash
# Provides the binary of the last release as pelton-old beside $PELTON, or in target/debug, for upgrades.py.
# It is built once from the repository's history, without optimization, and then kept in the cache of tests/cache.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=../cache.sh
source tests/cache.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$target/tmp/release
release=00aaf66d

# The files get the time of the commit, so a build that was interrupted continues.
install_release() { # DIRECTORY COMMIT
  mkdir -p "$work/$2" && git archive "$2" | tar -x -C "$work/$2" &&
    cargo build --manifest-path "$work/$2/Cargo.toml" --target-dir "$work/$2/target" --locked --package pelton-cli &&
    install -D "$work/$2/target/debug/pelton" "$1/pelton"
}

beside=$(dirname "${PELTON:-$target/debug/pelton}")
mkdir -p "$beside"
directory=$(install_once install_release "$release")
ln -sf "$directory/pelton" "$beside/pelton-old"
rm -rf "$work"

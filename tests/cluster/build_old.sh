#!/usr/bin/env bash
# Builds target/debug/pelton-72dcd2d from the repository's history, for the scenario `rolling_upgrade`.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
[[ ! -x $target/debug/pelton-72dcd2d ]] || exit 0

source=$target/tmp/72dcd2d
mkdir -p "$source" "$target/debug"
git archive 72dcd2d | tar -x -C "$source"
(cd "$source" && CARGO_TARGET_DIR=target cargo build --workspace --locked --bin pelton)
cp "$source/target/debug/pelton" "$target/debug/pelton-72dcd2d"
rm -rf "$source"

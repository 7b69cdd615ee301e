#!/usr/bin/env bash
# Builds target/debug/pelton-unsafe, in which PELTON_CLUSTER_DISABLE=lease,fence turns off those safeguards, and then
# the ordinary debug binary and pair_member. Only the cluster crate and its dependents are compiled twice.
set -euo pipefail
cd "$(dirname "$0")/../.."
debug=${CARGO_TARGET_DIR:-target}/debug
build=(cargo build --workspace --locked --bin pelton --example pair_member)

PELTON_BUILD_UNSAFE_SWITCH=PELTON_CLUSTER_DISABLE "${build[@]}"
cp --remove-destination "$debug/pelton" "$debug/pelton-unsafe"
"${build[@]}"

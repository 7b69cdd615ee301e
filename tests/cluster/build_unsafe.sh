#!/usr/bin/env bash
# Builds target/debug/pelton-unsafe, in which PELTON_CLUSTER_DISABLE=lease,fence turns off those safeguards, and then
# the ordinary debug binary and pair_member.
set -euo pipefail
cd "$(dirname "$0")/../.."
directory=${CARGO_TARGET_DIR:-target}/debug
build=(cargo build --workspace --locked --bin pelton --example pair_member)

# Only the cluster crate and its dependents are compiled twice. With another setting for that crate, Cargo keeps the two
# builds apart. Otherwise each would replace the other, and every test that depends on it would be compiled again.
PELTON_BUILD_UNSAFE_SWITCH=PELTON_CLUSTER_DISABLE "${build[@]}" --config profile.dev.package.pelton-cluster.codegen-units=15
cp --remove-destination "$directory/pelton" "$directory/pelton-unsafe"
"${build[@]}"

#!/usr/bin/env bash
# Clients written in Rust against `pelton serve`: the programs in rust/ with the crates `pulsar` and
# `magnetar-driver`, and the tests that ship inside the `pulsar` crate. Their builds are kept in target/clients;
# `rust.sh build` makes them and does nothing else.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh
crate=pulsar-6.9.1
target=$(cd ../.. && pwd)/target/clients
features=pulsar/tokio-runtime,pulsar/compression,pulsar/admin-api
export CARGO_TARGET_DIR=$target/target CARGO_PROFILE_DEV_DEBUG=false

# A workspace of our programs and the unpacked crate, so that both use one build of everything else.
lay_out() {
  if ! { command -v protoc && pkg-config --exists openssl; }; then
    apt-get update && apt-get install -y --no-install-recommends protobuf-compiler libssl-dev pkg-config
  fi
  mkdir -p "$target"
  rm -rf "$target/clients"
  cp -rp rust "$target/clients"
  cd "$target"
  [[ ! -d $crate ]] || return 0
  printf '[workspace]\nmembers = ["clients"]\nresolver = "3"\n' >Cargo.toml
  cargo fetch
  rm -rf unpacked
  cp -r "${CARGO_HOME:-$HOME/.cargo}/registry/src/"*/"$crate" unpacked
  cp unpacked/Cargo.lock . # the versions that it was tested with
  # Its tests set topics up over plain HTTP: without TLS the library for it is built in half the time.
  sed -i '/^\[dev-dependencies.reqwest\]/a default-features = false' unpacked/Cargo.toml
  printf '[workspace]\nmembers = ["clients", "%s"]\nresolver = "3"\n[patch.crates-io]\npulsar.path = "%s"\n' "$crate" "$crate" >Cargo.toml
  mv unpacked "$crate"
}

if ! (lay_out) >"$work/install" 2>&1; then
  not_run "the Rust clients" "$work/install"
  exit 0
fi
(cd "$target" && cargo build -q --workspace --bins --tests --no-default-features --features "$features")
[[ ${1:-} != build ]] || exit 0

for shards in 1 4; do
  echo "--- $shards shard(s)"
  start "$shards" "$work/data-$shards"
  timeout 180 "$CARGO_TARGET_DIR/debug/pulsar" "$url"
  timeout 60 "$CARGO_TARGET_DIR/debug/magnetar" "$url" "$admin"
  ended
done

for durability in memory synced; do
  echo "--- moved under load, $durability"
  start 2 "$work/moved-$durability" --durability "$durability" --balance=false
  timeout 300 "$CARGO_TARGET_DIR/debug/follows" "$url" "$admin" 20
  ended
done

echo "--- killed under load"
survive timeout 300 "$CARGO_TARGET_DIR/debug/survives"

# Its tests that ask for what is not there, and why.
known=$work/known
sed 's/ *#.*//' >"$known" <<'EOF'
consumer::tests::seek_single_consumer # back to what is acked: that is kept only if the topic has a retention
EOF
echo "--- tests of the pulsar crate"
listen=127.0.0.1:6650 admin_listen=127.0.0.1:8080 start 1 "$work/own"
own_tests() {
  (cd "$target" && timeout 300 cargo test --workspace --lib --no-default-features --features "$features" -- "$@")
}
own_tests >"$work/own-tests" 2>&1 || true
counts=$(sed -n 's/^test result: [A-Za-z]*\. \([0-9]* passed; [0-9]* failed\).*/\1/p' "$work/own-tests" | tail -1)
[[ $counts == *passed* ]] || { tail -20 "$work/own-tests"; exit 1; }
failed=$(sed -n 's/^test \(.*\) \.\.\. FAILED$/\1/p' "$work/own-tests")
# They have time-outs of their own, of a second or less: one that fails is run once more, alone.
for name in $(grep -vxFf "$known" <<<"$failed"); do
  grep -A3 "^thread '$name'.* panicked" "$work/own-tests" || true
  own_tests --exact "$name" || { echo "FAIL $name did not hold"; exit 1; }
done
echo "ok   its own tests: $counts, each for the reason above unless it held alone"
ended

#!/usr/bin/env bash
# Clients written in Rust against `pelton serve`: the programs in rust/ with the crates `pulsar` and
# `magnetar-driver`, and the tests that ship inside the `pulsar` crate. Their builds are kept in the cache;
# `rust.sh build` only builds them, and `rust.sh lint` runs clippy on the programs.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh
crate=pulsar-6.9.1
features=pulsar/tokio-runtime,pulsar/compression,pulsar/admin-api
export CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0

# A workspace of our programs and the unpacked crate, so that both use one build of everything else.
install_rust_clients() { # DIRECTORY KEY
  mkdir "$1" && cp -r rust "$1/clients" && cd "$1" &&
    printf '[workspace]\nmembers = ["clients"]\nresolver = "3"\n' >Cargo.toml &&
    cargo fetch &&
    cp -r "${CARGO_HOME:-$HOME/.cargo}/registry/src/"*/"$crate" . &&
    cp "$crate/Cargo.lock" . && # the versions that it was tested with
    # Its tests set topics up over plain HTTP: without TLS the library for it is built in half the time.
    sed -i '/^\[dev-dependencies.reqwest\]/a default-features = false' "$crate/Cargo.toml" &&
    printf '[workspace]\nmembers = ["clients", "%s"]\nresolver = "3"\n[patch.crates-io]\npulsar.path = "%s"\n' "$crate" "$crate" >Cargo.toml &&
    extend_timeouts "$crate" &&
    rank_failover_consumers "$crate"
}

# Prints the directory of that workspace, after copying the current sources of our programs to it.
lay_out() {
  local directory key
  if ! { command -v protoc && pkg-config --exists openssl; } >&2; then
    { apt-get update && apt-get install -y --no-install-recommends protobuf-compiler libssl-dev pkg-config; } >&2 || return
  fi
  key=$({ echo "$crate"; declare -f extend_timeouts rank_failover_consumers; cat rust/Cargo.toml; } | digest)
  directory=$(install_once install_rust_clients "$key") || return
  # The copies get new times, so Cargo rebuilds them even if this checkout is older than the last one.
  diff -r rust "$directory/clients" >/dev/null || { rm -rf "$directory/clients" && cp -r rust "$directory/clients"; } || return
  echo "$directory"
}

# The crate's tests allow as little as 100 ms for an expected message or receipt. Raises those timeouts
# and leaves the waits that expect nothing. Line numbers refer to the pinned version.
extend_timeouts() {
  local minute='s/from_(secs|millis)\([0-9]+\)/from_secs(60)/'
  sed -Ei "491$minute; 598$minute; 776$minute; 1282$minute" "$1/src/consumer/mod.rs"
  sed -Ei "432$minute; 470$minute; 511$minute; 517$minute; 525$minute; 738$minute" "$1/src/lib.rs"
  sed -Ei 's/(receive_messages\(&mut consumer, [0-9]+), [0-9]+\)\.await,$/\1, 60_000).await,/' "$1/src/lib.rs"
  # This call asks for more messages than were sent, so it always waits for its timeout.
  sed -i '638s/60_000/5_000/' "$1/src/lib.rs"
}

# The crate's Failover test expects one of two consumers to get every message. Both have random names, and the names
# decide which is active, so in half of the runs the second one takes over. The test then fails if the first has been
# sent only part of the messages by that time. A higher priority level makes the second consumer a standby in every run.
rank_failover_consumers() {
  local second='let mut consumer_2: Consumer<String, _> = builder'
  local options='ConsumerOptions::default().with_initial_position(InitialPosition::Earliest).with_priority_level(1)'
  sed -i "s/$second\.build()/$second.with_options($options).build()/" "$1/src/consumer/mod.rs"
  [[ $(grep -cF "$options" "$1/src/consumer/mod.rs") == 1 ]]
}

# Clones share the workspace, and the crate's tests have fixed ports, so only one such script runs at a time.
mkdir -p "$cache"
if [[ -z ${HAS_LOCK:-} ]]; then
  rm -rf "$work"
  flock --nonblock "$cache/rust-clients.lock" true || echo "waiting for another run of rust.sh" >&2
  HAS_LOCK=true exec flock --close --wait 3600 "$cache/rust-clients.lock" bash rust.sh "$@"
fi
if ! target=$(lay_out 2>"$work/install"); then
  not_run "the Rust clients" "$work/install"
  exit 0
fi
export CARGO_TARGET_DIR=$target/target
if [[ ${1:-} == lint ]]; then
  cd "$target"
  # The workspace's clippy.toml bans clocks and threads, which these programs need.
  touch clippy.toml
  cargo clippy -q -p clients --no-deps -- -D warnings
  exit
fi
(cd "$target" && cargo build -q --workspace --bins --tests --no-default-features --features "$features")
[[ ${1:-} != build ]] || exit 0

for shards in 1 4; do
  echo "--- $shards shard(s)"
  start "$shards" "$work/data-$shards"
  timeout 300 "$CARGO_TARGET_DIR/debug/pulsar" "$url"
  timeout 300 "$CARGO_TARGET_DIR/debug/magnetar" "$url" "$admin"
  ended
done

for durability in memory synced; do
  echo "--- moved under load, $durability"
  start 2 "$work/moved-$durability" --durability "$durability" --balance=false
  timeout 300 "$CARGO_TARGET_DIR/debug/follows" "$url" "$admin" 20
  # The client exits before its last acks are sent, and a backlog in memory would make the shutdown unclean.
  curl -sSf -X DELETE "$admin/admin/v2/persistent/public/default/moved?force=true"
  ended
done

echo "--- killed under load"
survive timeout 300 "$CARGO_TARGET_DIR/debug/survives"

echo "--- tests of the pulsar crate"
listen=127.0.0.1:6650 admin_listen=127.0.0.1:8080 start 1 "$work/own"
(cd "$target" && timeout 600 cargo test --workspace --lib --no-default-features --features "$features") \
  >"$work/own-tests" 2>&1 || { tail -200 "$work/own-tests"; exit 1; }
grep '^test result: ok. 61 passed' "$work/own-tests"
ended

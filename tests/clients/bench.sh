#!/usr/bin/env bash
# `pelton bench` against `pelton serve`, topics in memory and synced, and against pulsar-lite from its registry:
# one client, one machine, one run. PELTON names a release build for figures that mean something, SECONDS_EACH the
# measured time of each server.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh
seconds=${SECONDS_EACH:-9}

for durability in memory synced; do
  echo "--- pelton serve --durability $durability"
  start 1 "$work/$durability" --durability "$durability"
  "$bin" bench --target "$url" --admin "$admin" --duration "$seconds"
  ended
done

for busy in "" --busy; do
  echo "--- pelton serve, one message in flight $busy"
  start 1 "$work/blocking$busy"
  "$bin" bench synced --target "$url" --admin "$admin" --duration "$seconds" ${busy:+"$busy"}
  ended
done

if ! python3 -m pip install -q --no-deps --target "$work/lite" pulsar-lite==0.2.0 >"$work/pip" 2>&1; then
  not_run "pulsar-lite" "$work/pip"
  exit 0
fi
echo "--- pulsar-lite 0.2.0"
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
cd "$work"
chmod +x lite/pulsar_lite/bin/pulsar-lite
lite/pulsar_lite/bin/pulsar-lite --addr "127.0.0.1:$port" --db-path "$work/lite.db" --log-level error >"$work/lite.log" 2>&1 &
server=$!
is_listening() { (echo >"/dev/tcp/127.0.0.1/$port") 2>/dev/null; }
wait_for "$server" is_listening || { cat "$work/lite.log"; exit 1; }
"$bin" bench --target "pulsar://127.0.0.1:$port" --duration "$seconds"

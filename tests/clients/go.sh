#!/usr/bin/env bash
# The Go client and its `pulsaradmin` against `pelton serve`, on one and on two shards, and again after a kill.
# Arguments go to the tests, as in `go.sh -test.run Schema`.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh

if ! go -C go mod download >"$work/go" 2>&1; then
  not_run "the Go client" "$work/go"
  exit 0
fi
# Without cgo, the client needs no C compiler.
export CGO_ENABLED=0
go -C go test -c -o "$work/tests"

run() { "$work/tests" -test.timeout 300s -url "$url" -admin "$admin" "$@"; }

for shards in 1 2; do
  echo "--- $shards shard(s)"
  # A move makes consumers join again, which reassigns their keys. The tests of moves ask for them.
  start "$shards" "$work/data-$shards" --durability synced --balance=false
  run "$@"
  run -test.run Restart -phase before
  kill -KILL "$server"
  wait "$server" 2>/dev/null || true
  start "$shards" "$work/data-$shards" --durability synced
  run -test.run Restart -phase after
  ended
done

#!/usr/bin/env bash
# The JavaScript client `pulsar-flex` against `pelton serve`, on one and on two shards.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh

if ! npm install --prefix "$work" --no-audit --no-fund pulsar-flex@1.1.1 >"$work/npm" 2>&1; then
  not_run "pulsar-flex" "$work/npm"
  exit 0
fi
for shards in 1 2; do
  start "$shards" "$work/data-$shards"
  NODE_PATH=$work/node_modules timeout 300 node flex.js "${url#pulsar://}" "$admin"
  ended
done

#!/usr/bin/env bash
# The Python client against the example service, which must be built beside the binary that PELTON names.
# PYTHON names a python that has the client.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh

if [[ -z ${PYTHON:-} ]]; then
  if ! { python3 -m venv "$work/venv" && "$work/venv/bin/pip" install -q pulsar-client==3.13.0; } >"$work/pip" 2>&1; then
    not_run "the Python client" "$work/pip"
    exit 0
  fi
  PYTHON=$work/venv/bin/python
fi

for phase in before after; do
  rm -f "$work/out"
  "$(dirname "$bin")/order-service" "$work/data" 127.0.0.1:0 127.0.0.1:0 >"$work/out" &
  server=$!
  until grep -qs ^ready: "$work/out"; do
    kill -0 "$server"
    sleep 0.05
  done
  read -r _ url http <"$work/out"
  timeout 300 "$PYTHON" service.py "$url" "$http" "$phase"
  ended
done

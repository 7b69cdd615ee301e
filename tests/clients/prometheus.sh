#!/usr/bin/env bash
# The metrics, and the dashboard and alert rules of packaging/, with a real Prometheus. PROMETHEUS_BIN names a
# directory that has `prometheus` and `promtool`, and PYTHON a python that has the Pulsar client. PELTON_SERVICE
# names the example `scraped_service` if it is already built.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=common.sh
source common.sh

if [[ -z ${PROMETHEUS_BIN:-} ]] && ! PROMETHEUS_BIN=$(install_once install_prometheus 2>"$work/apt")/bin; then
  not_run Prometheus "$work/apt"
  exit 0
fi
need_python
[[ -n ${PELTON_SERVICE:-} ]] || cargo build -q --workspace --locked --example scraped_service
service=${PELTON_SERVICE:-$(dirname "$bin")/examples/scraped_service}
start 2 "$work/data"
PATH=$PROMETHEUS_BIN:$PATH timeout 600 "$PYTHON" prometheus.py "$url" "$admin" "$work" "$service"
ended

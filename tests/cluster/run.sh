#!/usr/bin/env bash
# A Pelton cluster on three NATS servers and SeaweedFS, all on loopback. PELTON names the binary.
#
#   run.sh               every scenario; REPEAT=20 runs each 20 times, and PART=1/2 the first of two halves
#   run.sh SCENARIO...   only these; `run.sh list` names them
#   run.sh bench         speed beside its targets, and `bench_packs` takeovers with many packs; both need a release build
#   run.sh freeze        writes a fixture, as do `freeze_directory` and `freeze_cluster_backup`; see crates/cluster/tests/README.md
#   run.sh up            a cluster of three nodes to try out, until Ctrl-C
#   run.sh infra         only NATS and SeaweedFS, until Ctrl-C
#
# `pair`, `pair_atomic` and the benchmarks need the examples pair_member and cluster_rates, built beside the binary.
# The scenarios that end in `_off` need pelton-unsafe there, which build_unsafe.sh builds.
# `rolling_upgrade` needs pelton-old there, which build_old.sh builds; PELTON_OLD names another path.
# The scenarios of steps.py kill at each step, and then TIMES more (1) at steps that SEED draws. `late_step` runs TIMES times.
# Missing programs are installed in the cache of tests/cache.sh.
# NATS_SERVER, WEED, PROMTOOL and PYTHON (with pulsar-client and nkeys) name others.
# Logs and histories are kept after a failure, or with KEEP=1.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=../cache.sh
source "$here/../cache.sh"

fail() {
  echo "$1" >&2
  exit 1
}

if [[ -z ${NATS_SERVER:-} ]]; then
  NATS_SERVER=$(install_once install_go github.com/nats-io/nats-server/v2@v2.15.4)/bin/nats-server ||
    fail "nats-server is missing: install Go, or set NATS_SERVER to a nats-server 2.15"
fi

if [[ -z ${WEED:-} ]]; then
  WEED=$(command -v weed) || WEED=$(install_once install_conda seaweedfs=4.18)/bin/weed ||
    fail "SeaweedFS is missing: install micromamba, or put its weed on PATH"
fi

# Only a few scenarios need it, and they fail without it.
if [[ -z ${PROMTOOL:-} && ${1:-} != up && ${1:-} != infra ]]; then
  PROMTOOL=$(command -v promtool) || PROMTOOL=$(install_once install_prometheus)/bin/promtool || PROMTOOL=promtool
fi

[[ -n ${PYTHON:-} ]] || PYTHON=$(pulsar_python)

export NATS_SERVER WEED PROMTOOL PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
exec "$PYTHON" "$here/main.py" "$@"

#!/usr/bin/env bash
# A Pelton cluster on three NATS servers and SeaweedFS, all on loopback. PELTON names the binary.
#
#   run.sh               every scenario; REPEAT=20 runs each 20 times
#   run.sh SCENARIO...   only these; `run.sh list` names them
#   run.sh bench         speed beside its targets, and `bench_packs` takeovers with many packs; both need a release build
#   run.sh freeze        writes a fixture for `compat`; see crates/cluster/tests/README.md
#   run.sh up            a cluster of three nodes to try out, until Ctrl-C
#   run.sh infra         only NATS and SeaweedFS, until Ctrl-C
#
# `pair`, `pair_atomic` and the benchmarks need the examples pair_member and cluster_rates, built beside the binary.
# The scenarios that end in `_off` need pelton-unsafe there, which build_unsafe.sh builds.
# `rolling_upgrade` needs pelton-72dcd2d there, which build_old.sh builds; PELTON_72DCD2D names another path.
# `late_step` and the scenarios of steps.py repeat each kill 20 times; TIMES names another number.
# Missing programs are installed in target/tools. NATS_SERVER, WEED and PYTHON (with pulsar-client and nkeys) name others.
# Logs and histories are kept after a failure, or with KEEP=1.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
tools=$here/../../target/tools

fail() {
  echo "$1" >&2
  exit 1
}

if [[ -z ${NATS_SERVER:-} ]]; then
  NATS_SERVER=$tools/cluster/bin/nats-server
  if [[ ! -x $NATS_SERVER ]]; then
    command -v go >/dev/null || fail "nats-server is missing: install Go, or set NATS_SERVER to a nats-server 2.15"
    GOBIN=$tools/cluster/bin go install github.com/nats-io/nats-server/v2@v2.15.3
  fi
fi

if [[ -z ${WEED:-} ]]; then
  WEED=$tools/seaweedfs/bin/weed
  if [[ ! -x $WEED ]]; then
    if command -v weed >/dev/null; then
      WEED=$(command -v weed)
    else
      command -v micromamba >/dev/null || fail "SeaweedFS is missing: install micromamba, or put its weed on PATH"
      micromamba create -qy -p "$tools/seaweedfs" -c conda-forge seaweedfs=4.18
    fi
  fi
fi

if [[ -z ${PYTHON:-} ]]; then
  PYTHON=$tools/cluster/python/bin/python
  if ! "$PYTHON" -c 'import nkeys, pulsar' 2>/dev/null; then
    python3 -m venv "$tools/cluster/python"
    "$PYTHON" -m pip install -q --disable-pip-version-check pulsar-client==3.13.0 nkeys==0.2.1 certifi
  fi
fi

export NATS_SERVER WEED PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
exec "$PYTHON" "$here/main.py" "$@"

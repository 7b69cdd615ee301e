#!/usr/bin/env bash
# Runs workloads, a replay and the client commands against a standalone Apache Pulsar, compares it with
# Pelton, and runs its pulsar-perf against Pelton.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=common.sh
source common.sh

if ! mvn -q -B -f apache_pulsar.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$work/jars" \
  >"$work/mvn" 2>&1; then
  not_run "Apache Pulsar" "$work/mvn"
  exit 0
fi
need_python
read -r broker web bookie < <(python3 -c '
import socket
print(*(it.getsockname()[1] for it in [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]))')
bin=$(realpath "$bin")
differential=$PWD/differential
cd "$work"
printf '%s\n' clusterName=standalone {bind,advertised}Address=127.0.0.1 "brokerServicePort=$broker" "webServicePort=$web" \
  managedLedgerDefault{EnsembleSize,WriteQuorum,AckQuorum}=1 allowLoopback=true listeningInterface=lo \
  brokerDeleteInactiveTopicsEnabled=false activeConsumerFailoverDelayTimeMillis=0 defaultNumberOfNamespaceBundles=1 \
  diskUsage{,Warn,Lwm}Threshold=0.999 >server.conf
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp 'jars/*')
"${java[@]}" -Xmx1g --add-opens=java.base/{java.nio,java.io,java.util.zip,sun.net,jdk.internal.{misc,platform}}=ALL-UNNAMED \
  org.apache.pulsar.PulsarStandaloneStarter --config=server.conf --no-functions-worker --no-stream-storage \
  "--bookkeeper-port=$bookie" >log 2>&1 &
pulsar=$!
trap 'kill -KILL "$pulsar" || true; wait "$pulsar" 2>/dev/null || true; stop; rm -rf "$work"' EXIT
export PELTON_URL=pulsar://127.0.0.1:$broker PELTON_ADMIN_URL=http://127.0.0.1:$web
is_ready() { sleep 1; [[ $(curl -sf --max-time 10 "$PELTON_ADMIN_URL/admin/v2/namespaces/public") == *default* ]]; }
wait_for "$pulsar" is_ready || { tail -20 log; exit 1; }

bench() { # ARGUMENT...
  "$bin" bench "$@" --duration 3s --quiet --target "$PELTON_URL" --admin "$PELTON_ADMIN_URL" >report || { cat report; exit 1; }
  echo "ok   bench $*"
}

expect() { # EXPECTED ARGUMENT...
  diff <(printf %b "$1") <("$bin" "${@:2}")
  echo "ok   ${*:2}"
}

# With --nack, some runs get duplicates from Pulsar, which promises only at-least-once delivery.
bench run --rate 500 --topics 2 --subscriptions 2 --consumers 2 --type shared
bench run --rate 500 --consumers 2 --type failover --fault stall@0.5s
bench run --rate 500 --partitions 2 --consumers 3 --type key-shared --keys 50 --fault drop@0.5s,move@1.5s,move:1@2s
seq -f '{"time_ms": %g}' 1000 >events.jsonl
bench replay --input events.jsonl
expect '' topics list

"$bin" topics create t
"$bin" subscriptions create t s
seq 10 | "$bin" produce t
"$bin" subscriptions skip t s 2
expect '3\n4\n' consume t --subscription s --count 2
"$bin" subscriptions seek t s "$("$bin" consume t --count 1 --json | sed 's/.*"id":"\([^"]*\)".*/\1/')"
expect '1\n' consume t --subscription s --count 1
"$bin" topics delete t
expect '' topics list

start 2 "$work/pelton" --cluster-name standalone --require-namespaces
"$PYTHON" -B "$differential" "$PELTON_URL" "$PELTON_ADMIN_URL" "$url" "$admin"

pulsar_perf() { # ARGUMENT...
  if ! timeout 300 "${java[@]}" org.apache.pulsar.testclient.PulsarPerfTestTool /dev/null "$@" -u "$url" --num-messages 500 perf \
    >report 2>&1 || ! grep -qE 'Aggregated throughput stats --- [5-9][0-9]{2} records' report; then
    tail -20 report
    exit 1
  fi
  echo "ok   pulsar-perf $*"
}

pulsar_perf produce --admin-url "$admin" --partitions 2 --rate 200
pulsar_perf read
pulsar_perf consume --subscription-position Earliest
ended

# Helpers of the scripts beside it; sourced from this directory. PELTON names the binary. The server they
# drive has free ports and a directory of its own, and ends with them.

bin=${PELTON:?name the binary: PELTON=target/debug/pelton}
work=$(mktemp -d)
server=
stop() { [[ -z $server ]] || kill -TERM "$server" 2>/dev/null || true; }
trap 'stop; rm -rf "$work"' EXIT

allowed_skips=$PWD/../allowed-skips.txt
# shellcheck source=../cache.sh
source ../cache.sh

timeout_script=$PWD/../timeout.sh
timeout() { "$timeout_script" "$@"; }

# Scripts run at the same time, and Maven does not lock its local repository.
mvn() { mkdir -p "$cache" && flock --close "$cache/maven.lock" mvn "$@"; }

# Repeats a command until it succeeds. Fails if the process that should bring that about ends, or after five minutes.
wait_for() { # PID COMMAND...
  local deadline=$((SECONDS + 300))
  until "${@:2}"; do
    kill -0 "$1" 2>/dev/null || { echo "FAIL the process ended before: ${*:2}" >&2; return 1; }
    ((SECONDS < deadline)) || { echo "FAIL timed out waiting for: ${*:2}" >&2; return 1; }
    sleep 0.01
  done
}

has_ended() { ! kill -0 "$1" 2>/dev/null; } # PID

has_lines() { (($(wc -l <"$1") >= $2)); } # FILE COUNT

skip() { # REQUIREMENT REASON: fails under CI=true unless the requirement is on the list
  if [[ ${CI:-} == true ]] && ! grep -qxF "$1" "$allowed_skips"; then
    echo "FAIL CI=true requires $1 (see tests/allowed-skips.txt): $2" >&2
    exit 1
  fi
  echo "skipped: requires $1: $2"
}

not_run() { # REQUIREMENT LOG: skips because an installation failed
  skip "$1" "installation failed: $(tail -5 "$2")"
}

# Sets PYTHON to a Python that has the Pulsar client, unless it is set already. Ends the script if there is none.
need_python() {
  [[ -n ${PYTHON:-} ]] || PYTHON=$(pulsar_python 2>"$work/pip") || { not_run "the Python client" "$work/pip"; exit 0; }
}

start() { # SHARDS DIR FLAG...; with `listen` set at that address
  rm -f "$work/out" # of the server before
  "$bin" serve --data "$2" --listen "${listen:-127.0.0.1:0}" --shard-port-base 0 --admin "${admin_listen:-127.0.0.1:0}" \
    --shards "$1" "${@:3}" >"$work/out" 2>"$work/err" &
  server=$!
  wait_for "$server" grep -qs ^ready: "$work/out" || { cat "$work/err" >&2; exit 1; }
  url=$(sed -n 's/^ready: \([^ ]*\).*/\1/p' "$work/out")
  admin=$(sed -n 's/^ready: .*\(http:.*\)/\1/p' "$work/out")
  tls_url=$(grep -o "pulsar+ssl:[^ ]*" "$work/out" | head -1 || true)
}

ended() { # it drained, and says that all it took is as durable as promised
  local pid=$server
  server=
  kill -TERM "$pid"
  wait_for $$ has_ended "$pid" || kill -KILL "$pid"
  wait "$pid"
  grep '^clean shutdown' "$work/out"
}

# A client sends 50,000 messages, and says so for each 1,000 receipts; after 5, 15, 25 and 35 of these lines the
# server is killed and started again. The client then reads all, and fails if any is lost, doubled or out of
# order: the topic knows what is sent again by its sequence.
survive() { # COMMAND...: gets a URL, a topic and the number of messages; `killed_shards` sets the shards
  local shards=${killed_shards:-2}
  local topic=killed client said=$work/said port=$((10000 + RANDOM % 9000)) lines
  # Below the ports that the kernel hands out: nobody is given it while the server is dead.
  while (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 1)); done
  local listen=127.0.0.1:$port
  start "$shards" "$work/killed-data-$shards"
  local path=$admin/admin/v2/persistent/public/default/$topic
  curl -sSf -X PUT "$path"
  curl -sSf -X POST "$path/deduplicationEnabled" -d true
  # It reads once its input has ended: a kill while it reads would have messages come again.
  : >"$said"
  touch "$work/killing"
  while [[ -e $work/killing ]]; do sleep 0.1; done | "$@" "$url" "$topic" 50000 >"$said" &
  client=$!
  for lines in 5 15 25 35; do
    wait_for "$client" has_lines "$said" "$lines" || { cat "$said"; exit 1; }
    kill -KILL "$server"
    wait "$server" 2>/dev/null || true
    start "$shards" "$work/killed-data-$shards"
  done
  rm "$work/killing"
  wait "$client" || { tail -3 "$said"; exit 1; }
  tail -1 "$said"
  ended
}

#!/usr/bin/env bash
# The Java client against `pelton serve`, on one and on two shards. `java.sh lint` only compiles the tests.
# shellcheck disable=SC2154 # common.sh sets the variables of the server.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh

# Compiles the tests with the client that pom.xml names, or with the one that the options name.
compile() { # [MAVEN_OPTION...]
  if ! mvn -B -q -f java/pom.xml org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath \
    -Dmdep.outputFile="$work/classpath" "$@" >"$work/mvn" 2>&1; then
    not_run "the Java client" "$work/mvn"
    exit 0
  fi
  classpath=$(<"$work/classpath")
  javac -encoding UTF-8 -Xlint:all -Werror -d "$work/classes" -cp "$classpath" java/*.java
}

compile
[[ ${1:-} != lint ]] || exit 0

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost \
  -addext subjectAltName=IP:127.0.0.1,DNS:localhost -keyout "$work/key.pem" -out "$work/cert.pem" 2>"$work/openssl" ||
  { cat "$work/openssl" >&2; exit 1; }

client() { # [OPTION...] CLASS [ARGUMENT...]
  # The runs are too short for the optimizing compiler to pay off.
  timeout 300 java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$work/classes:$classpath" \
    -Dorg.slf4j.simpleLogger.logFile="$work/client" -Dorg.slf4j.simpleLogger.defaultLogLevel=warn "$@"
}

scenarios() { # SHARDS [SCENARIO...]
  client -Durls="$(sed -n 's/^ready: //p' "$work/out")" -Dcertificate="$work/cert.pem" -DouterPort="${port:-}" \
    Main "$url" "$admin" "$@" || { tail -n 60 "$work/client" "$work/err"; exit 1; }
}

all_scenarios() { # SHARDS DIRECTORY
  start "$1" "$2" --balance=false --listen-tls 127.0.0.1:0 --tls-cert "$work/cert.pem" --tls-key "$work/key.pem"
  scenarios "$1"
  ended
}

for shards in 1 2; do
  echo "--- $shards shard(s)"
  all_scenarios "$shards" "$work/data-$shards"
  echo "--- $shards shard(s), killed under load"
  killed_shards=$shards survive client Survives
done

echo "--- a named listener, as an anonymous client"
# Two free ports, below those that the kernel hands out.
port=$(python3 -c '
import random, socket
while True:
    port = random.randrange(10000, 19000)
    try:
        with socket.create_server(("127.0.0.1", port)), socket.create_server(("127.0.0.1", port + 1)):
            break
    except OSError:
        pass
print(port)')
"$bin" token secret "$work/secret"
start 2 "$work/named" --balance=false --token-secret "$work/secret" --anonymous-role guest --superuser-roles guest \
  --advertised-listeners "outer:pulsar://127.0.0.1:$port,outer:pulsar://127.0.0.1:$((port + 1))"
scenarios 2 named_listener
ended

echo "--- the classic API of Pulsar 5"
compile -Dclient.artifact=pulsar-client-original -Dclient.version=5.0.1
all_scenarios 2 "$work/data-5"

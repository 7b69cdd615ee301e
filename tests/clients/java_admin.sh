#!/usr/bin/env bash
# Java's admin client, and a Spring Pulsar application that is started twice, against `pelton serve`.
# `java_admin.sh lint` only compiles them.
# shellcheck disable=SC2154 # common.sh sets the variables of the server.
set -euo pipefail
cd "$(dirname "$0")"
source common.sh

for project in admin spring; do
  if ! mvn -B -q -f "java/$project/pom.xml" org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath \
    -Dmdep.outputFile="$work/$project.classpath" >"$work/mvn" 2>&1; then
    not_run "the Java $project client" "$work/mvn"
    exit 0
  fi
  # The libraries' class files refer to annotations that are not on the class path.
  javac -Xlint:all,-classfile,-path -Werror -proc:none -parameters -d "$work/$project" -cp "$(<"$work/$project.classpath")" \
    "java/$project"/*.java
done
[[ ${1:-} != lint ]] || exit 0

run() { # PROJECT ARGUMENT...
  timeout 300 java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$work/$1:$(<"$work/$1.classpath")" "${@:2}" \
    >"$work/client" 2>&1 || { tail -n 40 "$work/client" "$work/err"; exit 1; }
}

for shards in 1 2; do
  start "$shards" "$work/data-$shards"
  run admin Admin "$url" "$admin"
  echo "ok   the admin client on $shards shard(s)"
  run admin OpenMessaging "$url" "$admin"
  echo "ok   the calls of OpenMessaging Benchmark on $shards shard(s)"
  ended
done

# The second start finds the topic, the schema and the subscription, and adds a partition.
for partitions in 2 3; do
  start 2 "$work/spring-data"
  run spring "-Dpartitions=$partitions" spring.Application "--spring.pulsar.client.service-url=$url" \
    "--spring.pulsar.admin.service-url=$admin" --spring.pulsar.consumer.subscription.initial-position=earliest
  curl -sSf "$admin/admin/v2/persistent/public/default/orders/partitions" | grep -q "\"partitions\":$partitions"
  echo "ok   Spring Pulsar with $partitions partitions"
  ended
done

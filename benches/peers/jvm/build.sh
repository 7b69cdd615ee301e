#!/usr/bin/env bash
# Usage: build.sh DIR. Installs Aeron and Chronicle Queue in DIR, and compiles their client with javac's lints.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
out=$(realpath -m "${1:?usage: build.sh DIR}")

# The POM is copied last, so that an interrupted download does not count as installed.
if ! cmp -s "$here/pom.xml" "$out/pom.xml"; then
  rm -rf "$out/jars"
  mvn -q -B -s "$here/settings.xml" -f "$here/pom.xml" \
    org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
    -DoutputDirectory="$out/jars" -DmarkersDirectory="$out/jars" >&2
  cp "$here/pom.xml" "$out"
fi
if compgen -G "$out/jars/*analytics*" >&2; then
  echo "build.sh: this library reports usage over the network; exclude it in pom.xml" >&2
  exit 1
fi
# The lint "path" would report the excluded libraries, which the manifests of the others still name.
javac -encoding UTF-8 -proc:none -Xlint:all,-path -Werror -d "$out/classes" -cp "$out/jars/*" "$here"/*.java
cp "$here/java.args" "$out"

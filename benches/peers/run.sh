#!/usr/bin/env bash
# Installs the peers, builds the client and runs the comparison. See README.md; --help lists the options.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
root=$(realpath "$here/../..")
home=$(realpath -m "${PEERS_HOME:-$root/target/peers}")
nats_version=v2.15.4

install_redis() {
  [[ ! -x $home/redis/bin/redis-server ]] || return 0
  if command -v micromamba >/dev/null; then
    micromamba create -qy -p "$home/redis" -c conda-forge redis-server
  else
    command -v redis-server >/dev/null || need micromamba redis
    mkdir -p "$home/redis/bin"
    ln -sf "$(command -v redis-server)" "$home/redis/bin/"
  fi
}

install_nats() {
  [[ ! -x $home/nats/nats-server ]] || return 0
  need go nats
  GOBIN=$home/nats go install "github.com/nats-io/nats-server/v2@$nats_version"
}

install_pulsar() {
  [[ ! -d $home/pulsar ]] || return 0
  need mvn pulsar
  # The rename keeps an interrupted download from counting as installed.
  mvn -q -B -f "$here/pulsar/pom.xml" dependency:copy-dependencies -DincludeScope=runtime \
    -DoutputDirectory="$home/pulsar.partial" -DmarkersDirectory="$home/pulsar.partial"
  mv "$home/pulsar.partial" "$home/pulsar"
}

# This version of Chronicle Queue calls a private method of the JDK that later releases have removed.
install_jvm() {
  if ! command -v mvn >/dev/null || [[ $(javac -version 2>&1) != *"javac 17"* ]]; then
    if ! command -v micromamba >/dev/null; then
      echo "run.sh: Aeron and Chronicle Queue need Maven and JDK 17, or micromamba; --tail rust leaves them out" >&2
      exit 1
    fi
    [[ -x $home/jdk/bin/mvn ]] || micromamba create -qy -p "$home/jdk" -c conda-forge openjdk=17 maven >&2
    export PATH=$home/jdk/bin:$PATH JAVA_HOME=$home/jdk/lib/jvm
  fi
  "$here/jvm/build.sh" "$home/jvm"
}

install_pelton() {
  [[ -z ${PELTON:-} ]] || return 0
  cargo build --release --locked --manifest-path "$root/Cargo.toml" --target-dir "$root/target" --bin pelton
  export PELTON=$root/target/release/pelton
}

need() { # PROGRAM PEER
  command -v "$1" >/dev/null && return
  echo "run.sh: installing $2 needs $1; install it, or leave $2 out with --peers" >&2
  exit 1
}

# An empty RUSTFLAGS turns off the frame pointers of this repository's configuration.
RUSTFLAGS=${RUSTFLAGS:-} cargo build --release --locked --manifest-path "$here/Cargo.toml" --target-dir "$home/build"
client=("$home/build/release/pelton-peers" --home "$home")
for argument; do
  [[ $argument != -h && $argument != --help && ${argument%%=*} != --scenes ]] || exec "${client[@]}" "$@"
done
selected=$("${client[@]}" --list "$@")
for peer in $selected; do
  case $peer in
    redis | nats | pulsar | jvm | pelton) "install_$peer" ;;
  esac
done
exec "${client[@]}" "$@"

# shellcheck shell=bash
# Installs the tools of a check. Debian packages need root, and all others go to the cache of tests/cache.sh.

source tests/cache.sh

need() { # DEBIAN_PACKAGE...
  dpkg -s "$@" &>/dev/null || {
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
  }
}

# Like `need`, but accepts the program from any source.
need_program() { command -v "$1" >/dev/null || need "${@:2}"; } # PROGRAM DEBIAN_PACKAGE...

need_rust_components() {
  { cargo clippy --version && cargo fmt --version; } &>/dev/null ||
    rustup component add clippy rustfmt || use install_conda rust=1.100
}

# The tests of networks and of the server's routes skip themselves without these.
need_test_programs() {
  need_program ip iproute2
  need_program curl curl
}

need_nextest() {
  command -v cargo-nextest >/dev/null || use install_conda cargo-nextest=0.9.132 || use install_crate cargo-nextest@0.9.155
}

# Installs a program once, and puts it on the PATH.
use() { # INSTALLER ARGUMENT...
  local directory
  directory=$(install_once "$@") && PATH=$directory/bin:$PATH
}

# shellcheck shell=bash
# Keeps other people's programs outside the checkout, so that a new clone does not install them again.
# Scripts source this file. The cache can be deleted at any time between runs.

cache=$(realpath -m "${PELTON_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/pelton-ci}")

digest() { sha256sum | cut -c-16; }

# Calls `INSTALLER DIRECTORY ARGUMENT...` unless an earlier call has succeeded, and prints the directory.
#
# The directory's name is a hash of the installer's source and its arguments, so these must include every version.
# An installer runs inside a command substitution, where bash ignores `set -e`, so it must chain its commands with &&.
install_once() ( # INSTALLER ARGUMENT...
  directory=$cache/tools/${1#install_}-$({ declare -f "$1"; uname -m; printf '%s\n' "${@:2}"; } | digest)
  mkdir -p "$cache/tools" && exec 9>"$directory.lock" && flock 9 || exit
  if [[ ! -e $directory/.complete ]]; then
    rm -rf "$directory" && "$1" "$directory" "${@:2}" >&2 9>&- && touch "$directory/.complete" || exit
  fi
  echo "$directory"
)

# Prints the path of a Python that has these packages.
python_with() { # PACKAGE==VERSION...
  local directory
  directory=$(install_once install_python "$(python3 -c 'import sys; print(sys.base_prefix, sys.version)')" "$@") &&
    echo "$directory/bin/python"
}

# Prints the path of a Python for the tests with the Pulsar client. They all share one installation.
pulsar_python() { python_with pulsar-client==3.13.0 nkeys==0.2.1 playwright==1.66.1 certifi; }

install_python() { # DIRECTORY INTERPRETER_VERSION PACKAGE...
  python3 -m venv "$1" && "$1/bin/pip" install -q --disable-pip-version-check "${@:3}"
}

install_conda() { # DIRECTORY PACKAGE=VERSION
  command -v micromamba >/dev/null && micromamba create -qy -p "$1" -c conda-forge "$2"
}

# Installing Debian's package would start a system service, so it is only unpacked. Later releases of Debian have
# promtool in a package of its own.
install_prometheus() ( # DIRECTORY
  unpack() { apt-get download -qq "$1" && dpkg-deb --extract "$1"_*.deb . && rm "$1"_*.deb; }
  mkdir "$1" && cd "$1" && { unpack prometheus || { apt-get update -qq && unpack prometheus; }; } &&
    { [[ -x usr/bin/promtool ]] || unpack promtool; } && ln -s usr/bin bin
)

install_go() { GOBIN=$1/bin go install "$2"; } # DIRECTORY PACKAGE@VERSION

install_npm() { # DIRECTORY PACKAGE@VERSION...
  npm install --prefix "$1" --loglevel=error --no-audit --no-fund --ignore-scripts --save-exact "${@:2}"
}

# These tools do little work, so an unoptimized build is faster overall.
install_crate() { # DIRECTORY CRATE@VERSION
  CARGO_PROFILE_DEV_DEBUG=false env -u CARGO_TARGET_DIR cargo install -q --locked --debug --root "$1" "$2"
}

# shellcheck shell=bash
# Installs the tools of a step, and keeps Cargo's builds of dependencies in the cache. steps.sh sources this file.

source tests/cache.sh

# Steps run at the same time. apt fails if it is already running, and a package is unusable while it is being installed,
# so even the check for a package takes this lock.
with_apt_lock() ( # COMMAND...
  mkdir -p "$cache" && exec 9>"$cache/apt.lock" && flock 9 && "$@" 9>&-
)

need() { with_apt_lock install_packages "$@"; } # DEBIAN_PACKAGE...

# Like `need`, but accepts the program from any source.
need_program() { # PROGRAM DEBIAN_PACKAGE...
  with_apt_lock command -v "$1" >/dev/null || need "${@:2}"
}

install_packages() { # DEBIAN_PACKAGE...
  dpkg -s "$@" &>/dev/null || {
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
  }
}

need_rust_components() {
  if { cargo clippy --version && cargo fmt --version; } &>/dev/null; then return; fi
  mkdir -p "$cache"
  flock "$cache/rustup.lock" rustup component add clippy rustfmt || use install_conda rust=1.100
}

# Installs a program once, and puts it on the step's PATH.
use() { # INSTALLER ARGUMENT...
  local directory
  directory=$(install_once "$@") && PATH=$directory/bin:$PATH
}

# Runs a command that builds in a directory of Cargo's, such as target/debug. If that directory is new, it starts with
# the dependencies that the last such build compiled, in any clone.
#
# Cargo checks each restored crate against its version, features, profile and flags, as it does in any directory. It does
# not check the C compiler, so the key does. Pelton's own crates are never saved, because Cargo judges them by the times
# of their files, which say nothing across clones.
with_saved_dependencies() { # DIRECTORY COMMAND...
  local directory=$1 name key archive
  name=$(tr / - <<<"${directory#"${target:?}"/}")
  key=$({ rustc -vV; cc --version; cat Cargo.toml Cargo.lock benches/peers/Cargo.lock .cargo/config.toml; } | digest)
  archive=$cache/cargo/$name.$key.tar
  [[ -e $directory ]] || restore_dependencies "$directory" "$archive"
  "${@:2}"
  # An older directory may have objects of another C compiler.
  if cc --version | cmp -s - "$directory/c-compiler"; then save_dependencies "$directory" "$archive"; fi
}

restore_dependencies() { # DIRECTORY ARCHIVE
  rm -rf "$1.partial"
  mkdir -p "$1.partial"
  if [[ -e $2 ]]; then
    echo "restoring compiled dependencies from $2"
    tar -xf "$2" -C "$1.partial"
  fi
  cc --version >"$1.partial/c-compiler"
  mv -T "$1.partial" "$1"
}

# Replaces the archive as a whole, because crates from two different builds may not link with each other.
save_dependencies() { # DIRECTORY ARCHIVE
  local files partial
  files=$(dependency_files "$1")
  if [[ -e $2 && $(tar -xOf "$2" --occurrence ./saved-files) == "$files" ]]; then return; fi
  mkdir -p "${2%/*}"
  partial=$(mktemp "${2%.*.tar}.XXXXXX.partial")
  echo "$files" >"$1/saved-files"
  # Cargo compares the times of these files, and only the POSIX format keeps their nanoseconds.
  # The lock is the one that Cargo holds while it writes to the directory.
  flock "$1/.cargo-lock" tar -cf "$partial" --format=posix -C "$1" ./saved-files -T "$1/saved-files"
  mv "$partial" "$2"
  find "${2%/*}" -name "$(basename "${2%.*.tar}").*.tar" ! -path "$2" -delete
  # Interrupted runs leave these behind.
  find "${2%/*}" -name '*.partial' -mmin +60 -delete
}

# Lists what Cargo has built from crates of the registry. Each build of a crate has a directory, build/CRATE/HASH.
dependency_files() ( # DIRECTORY
  crates=$(sed -sn '/^name = /h; /^source = "registry+/{g; s/^name = "\(.*\)"/\1/p}' Cargo.lock benches/peers/Cargo.lock)
  cd "$1" || exit
  find build -mindepth 2 -maxdepth 2 | awk -F/ -v crates="$crates" '
    BEGIN { for (i = split(crates, names, "\n"); i > 0; i--) foreign[names[i]] }
    $2 in foreign' | sort
)

#!/usr/bin/env bash
# Uses Pelton from outside the checkout: runs the README's programs and `pelton bench` from the packaged crates
# and from a git URL, and checks the systemd unit. All builds share one target directory.
#
# Usage: tests/packaging.sh [crates] [verified] [git]     all by default
# `crates` compiles the engine once. `verified` lets Cargo build each packaged crate by itself.
# PROFILE is dev (default) or release.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")/packaging
export CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
profile=${PROFILE:-dev}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

readme_block() { # NUMBER: prints that Rust block of the README
  awk -v wanted="$1" '/^```/ { inside = $0 == "```rust" && ++seen == wanted; next } inside' "$root/README.md"
}

# The second program of the README continues the first. It gets free ports here.
write_readme_programs() { # DEPENDENCY: creates them in the current directory
  mkdir -p src/bin
  cat >>Cargo.toml <<TOML
[package]
name = "readme"
version = "0.0.0"
edition = "2024"

[dependencies]
pelton = { $1 }

[features]
server = ["pelton/server"]
TOML
  local main='fn main() -> Result<(), Box<dyn std::error::Error>> {'
  { echo "$main"; readme_block 1; echo 'Ok(()) }'; } >src/bin/embed.rs
  { echo "$main"; readme_block 1; readme_block 2 | sed -E 's/(127.0.0.1):[0-9]+/\1:0/'; echo 'Ok(()) }'; } >src/bin/serve.rs
  # The versions that the checkout is tested with.
  cp "$root/Cargo.lock" .
}

prints() { # TEXT COMMAND...
  "${@:2}" | tee out
  grep -qF "$1" out
}

check_binary() { # COMMAND...
  "$@" bench --duration 2 --json report.json
  grep -Eq '"lost": ?0' report.json
}

package() { # OPTION...
  # Cargo takes a packaged version to be immutable, and would verify against its builds of an earlier run.
  rm -rf "$CARGO_TARGET_DIR/package" "$CARGO_TARGET_DIR"/*/build/pelton{,-*}
  cargo package --manifest-path "$root/Cargo.toml" --workspace --locked --allow-dirty "$@"
}

crates() {
  local built=$CARGO_TARGET_DIR/${profile/#dev/debug} crate name
  package --no-verify
  mkdir "$work/crates"
  cd "$work/crates"
  printf '[workspace]\nmembers = ["pelton-cli"]\n\n[patch.crates-io]\n' >Cargo.toml
  for crate in "$root"/crates/*/Cargo.toml; do
    name=$(sed -n '0,/^name = /s/^name = "\(.*\)"/\1/p' "$crate")
    mkdir "$name"
    tar -xmzf "$CARGO_TARGET_DIR/package/$name"-[0-9]*.crate -C "$name" --strip-components 1
    test -s "$name/LICENSE"
    [[ $name == pelton-c || $name == pelton-cli || $name == pelton-sim ]] || echo "$name = { path = \"$name\" }" >>Cargo.toml
  done
  write_readme_programs 'version = "*"'
  cargo build --profile "$profile" --package readme --package pelton-cli --features readme/server
  prints 'got "one espresso"' "$built/embed"
  prints 'pulsar://127.0.0.1:' "$built/serve"
  check_binary "$built/pelton"

  # It reports unknown keys and bad values without failing.
  sed "s|/usr/local/bin|$built|" "$root/packaging/pelton.service" >pelton.service
  systemd-analyze verify ./pelton.service 2>&1 | tee out
  ! grep -q pelton out
}

from_git() {
  local url=file://$work/repository
  mkdir "$work/repository" "$work/git"
  git -C "$root" ls-files -z --cached --others --exclude-standard |
    tar -C "$root" --null --ignore-failed-read -cT - | tar -xC "$work/repository"
  cd "$work/repository"
  git init -q
  git add -A
  git -c user.name=test -c user.email=test@localhost commit -qm snapshot
  # The README's first command.
  cargo run --locked --profile "$profile" --package pelton-overview
  cd "$work/git"
  write_readme_programs "git = \"$url\""
  prints 'got "one espresso"' cargo run --profile "$profile" --bin embed
  prints 'pulsar://127.0.0.1:' cargo run --profile "$profile" --bin serve --features server
  cargo install --git "$url" --locked --profile "$profile" --root "$work" pelton-cli
  check_binary "$work/bin/pelton"
}

(($#)) || set -- crates verified git
for source; do
  echo "--- $source"
  case $source in
    crates) crates ;;
    verified) package ;;
    git) from_git ;;
    *) echo "unknown source '$source': expected crates, verified or git" >&2; exit 2 ;;
  esac
done
echo "ok   packaging"

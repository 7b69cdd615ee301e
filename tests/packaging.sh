#!/usr/bin/env bash
# Uses Pelton from outside the checkout: runs the README's programs and `pelton bench` from the packaged crates
# and from a git URL, and checks the systemd unit. All builds share one target directory.
#
# Usage: tests/packaging.sh [crates] [git]     both by default
# PROFILE is dev (default) or release. VERIFY=false skips the builds of `cargo package` itself.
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
readme_programs() { # DEPENDENCY: creates and runs them in the current directory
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
  cargo run --profile "$profile" --bin embed | tee out
  grep -q 'got "one espresso"' out
  cargo run --profile "$profile" --bin serve --features server | tee out
  grep -q 'pulsar://127.0.0.1:' out
}

check_binary() { # COMMAND...
  "$@" bench --duration 2 --json report.json
  grep -Eq '"lost": ?0' report.json
}

crates() {
  local flags=(--workspace --locked --allow-dirty) crate name
  [[ ${VERIFY:-true} == true ]] || flags+=(--no-verify)
  # Cargo takes a packaged version to be immutable, and would verify against its builds of an earlier run.
  rm -rf "$CARGO_TARGET_DIR/package" "$CARGO_TARGET_DIR"/*/.fingerprint/pelton-*
  cargo package --manifest-path "$root/Cargo.toml" "${flags[@]}"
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
  readme_programs 'version = "*"'
  check_binary cargo run --profile "$profile" --package pelton-cli --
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
  # The README's first command. Only it runs the load generator without its default features.
  cargo run --locked --profile "$profile" --package pelton-overview
  cd "$work/git"
  readme_programs "git = \"$url\""
  cargo install --git "$url" --locked --profile "$profile" --root "$work" pelton-cli
  check_binary "$work/bin/pelton"

  # It reports unknown keys and bad values without failing.
  sed "s|/usr/local/bin|$work/bin|" "$root/packaging/pelton.service" >pelton.service
  systemd-analyze verify ./pelton.service 2>&1 | tee out
  ! grep -q pelton out
}

(($#)) || set -- crates git
for source; do
  echo "--- from $source"
  case $source in
    crates) crates ;;
    git) from_git ;;
    *) echo "unknown source '$source': expected crates or git" >&2; exit 2 ;;
  esac
done
echo "ok   packaging"

#!/usr/bin/env bash
# Usage: tests/platforms.sh [PART...]
# Tests Pelton for other platforms than the host's. A part is a function below. `.ci/campaign unsafe aarch64` installs
# the cross compiler and qemu-user. That emulator has no io_uring, and does not show Arm's memory order.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
cd "$root"
triple=aarch64-unknown-linux-gnu
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")/platforms
# The programs do little work, so optimizing any crate would take longer than it saves.
export CARGO_TARGET_DIR CARGO_INCREMENTAL=0 RUSTFLAGS=-Copt-level=0 QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The error comes before anything needs that system's standard library.
other_system() {
  if cargo check --locked -p pelton-sys --target aarch64-apple-darwin 2>"$work/errors" ||
    ! grep -m1 '^error' "$work/errors" | grep 'Pelton runs only on Linux'; then
    cat "$work/errors"
    return 1
  fi
}

tests_compile() (
  need_standard_library
  CFLAGS=-O0 CXXFLAGS=-O0 cargo check --locked --workspace --tests --keep-going --target $triple
)

examples() (
  need_standard_library
  cargo build --locked -p pelton --examples --target $triple
  for source in crates/pelton/examples/*.rs; do
    name=$(basename "$source" .rs)
    echo "--- $name"
    env -C "$work" "$root/tests/timeout.sh" 10m qemu-aarch64 "$CARGO_TARGET_DIR/$triple/debug/examples/$name" \
      </dev/null >/dev/null
  done
  echo "--- $name, with tags in the top byte of heap pointers"
  # qemu 7.2 crashes on `dc zva` with a tagged address, which glibc's usual memset executes for
  # large buffers. The memset that glibc chooses for this CPU name does not use that instruction.
  env -C "$work" "$root/tests/timeout.sh" 10m qemu-aarch64 -cpu max \
    -E GLIBC_TUNABLES=glibc.mem.tagging=3:glibc.cpu.name=kunpeng920 \
    "$CARGO_TARGET_DIR/$triple/debug/examples/$name" </dev/null >/dev/null
)

c_library() (
  need_standard_library
  unset CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER
  bash tests/c/run.sh aarch64
)

need_standard_library() { [[ -d $(rustc --print target-libdir --target $triple) ]] || rustup target add $triple; }

(($#)) || set -- other_system examples c_library tests_compile
for part; do
  declare -F "$part" >/dev/null || { echo "tests/platforms: unknown part '$part'" >&2; exit 1; }
  since=$SECONDS
  "$part"
  echo "tests/platforms: $part: ok in $((SECONDS - since)) s"
done

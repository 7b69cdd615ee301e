# shellcheck shell=bash
# The environment of .ci/run and .ci/campaign, which source this file in the root of the checkout.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CI=${CI:-true} PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH" RUST_BACKTRACE=1 PELTON=$target/debug/pelton
# Many tests wait for a timer, a disk or another process. With one test for each CPU, the host would be half idle.
: "${RUST_TEST_THREADS:=$((4 * $(nproc)))}"
export RUST_TEST_THREADS NEXTEST_TEST_THREADS=$RUST_TEST_THREADS

source .ci/install.sh
source .ci/passes.sh
source .ci/linters.sh

# Prints the files that match, committed or not, each followed by a NUL.
files() { # PATHSPEC...
  local file
  git ls-files -z --cached --others --exclude-standard -- "$@" | while read -rd '' file; do
    [[ ! -f $file ]] || printf '%s\0' "$file"
  done
}

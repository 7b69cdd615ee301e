#!/usr/bin/env bash
# Breaks the code one line at a time and expects a test to notice. Each mutant of tests/mutants/*.txt must fail a
# simulation within the first 2,000 seeds. Those of the shard and the library must fail a test of the API.
# `bash tests/mutants.sh [NAME...]` runs all or the named ones, and with CRATES="flow rings" those in these crates.
# `--list` only prints their names.
# They share one build, of a copy of the workspace that mutants_copy.py makes.
# PROFILE=dev builds much sooner, but suits only mutants that an early seed catches.
set -euo pipefail
cd "$(dirname "$0")/.."
builds=$(realpath -m "${CARGO_TARGET_DIR:-target}")/mutants
export CARGO_TARGET_DIR=$builds/target PROFILE=${PROFILE:-campaign}
export PELTON_SIM_SEEDS=${PELTON_SIM_SEEDS:-2000} CARGO_TERM_COLOR=never RUST_BACKTRACE=0

fail() { # LOG MESSAGE
  cat "$1" >&2
  echo "mutants: $2" >&2
  exit 1
}

is_in() { [[ " $2 " == *" $1 "* ]]; } # WORD WORDS

# Sets `target` and `filters` to the tests that must catch a mutant, and `evidence` to the line by which they report it.
# A simulation names the seed that has failed, and another test only itself. The tests run in `directory`.
choose_tests() { # NAME
  # With the same packages, the simulator and the tests of the API share the build of the engine.
  local engine=(-p pelton -p pelton-sim)
  evidence='^(seed [0-9]+|PELTON_SIM_SEED: )' target=(-p pelton-storage --lib) directory=crates/storage
  case $1 in
    mapped-*) filters=(tests::mapped_tail) evidence+='|^test .* FAILED$' ;;
    spools-*) filters=(tests::spools) evidence='^test .* FAILED$' ;;
    margin-*) filters=(tests::margin) evidence='^test .* FAILED$' ;;
    extension-*) filters=(tests::extensions) evidence='^test .* FAILED$' ;;
    stored-*) filters=(tests::ids_and_attempts) ;;
    atomic-log-*) filters=(atomic_cuts) ;;
    atomic-*) target=("${engine[@]}" --test api) directory=crates/pelton filters=(atomic_random) ;;
    shard-* | library-*)
      [[ $1 =~ ^[a-z]+-([a-z_]+)- ]]
      target=("${engine[@]}" --test api) directory=crates/pelton
      filters=("${BASH_REMATCH[1]}::") evidence='^(seed [0-9]+ has failed|test .* FAILED)$'
      ;;
    *) target=("${engine[@]}" --test sim) directory=crates/sim filters=() ;;
  esac
}

# Prints the path of the chosen tests. A mutant of the shard or the library fails within a few seeds, so optimizing those
# two would only lengthen the build.
build_tests() { # LOG
  tests/timeout.sh 1h cargo test --locked --no-run --profile "$PROFILE" "${target[@]}" \
    --config=profile.campaign.package.{pelton,pelton-shard}.opt-level=0 &>"$1" ||
    fail "$1" "the tests do not compile, or their build timed out"
  sed -n 's/^ *Executable .*(\(.*\))$/\1/p' "$1"
}

# Runs the tests side by side, and ends them at the first evidence. Otherwise the other tests would go through all their
# seeds, and the simulator would shrink the failure.
try() { # NAME
  local log=../logs/$1 binary began line caught='' status=0 tests_pid
  choose_tests "$1"
  # Unlike 1, this status also ends xargs.
  binary=$(build_tests "$log") || exit 255
  began=$SECONDS
  exec 3< <(exec env -C "$directory" PELTON_MUTANT="$1" "$PWD/tests/timeout.sh" 5m "$binary" --nocapture --include-ignored --test-threads=8 "${filters[@]}" 2>&1)
  tests_pid=$!
  while [[ -z $caught ]] && IFS= read -r -u 3 line; do
    echo "$line"
    [[ ! $line =~ $evidence ]] || caught=$line
  done >"$log"
  [[ -z $caught ]] || kill "$tests_pid" 2>/dev/null || true
  wait "$tests_pid" || status=$?
  [[ -n $caught ]] || ((status == 0)) || fail "$log" "$1 hung or crashed its test"
  printf '%-64s %3d s  %.70s\n' "$1" $((SECONDS - began)) "${caught:-NOT caught}"
  [[ -n $caught ]] || fail /dev/null "$1 is not caught"
}

only_lists=false
[[ ${1:-} != --list ]] || { only_lists=true && shift; }
mkdir -p "$builds/logs"
# Another run would change the copy under this one.
exec 9>"$builds/lock"
flock --nonblock 9 || { echo "mutants: waiting for another run" && flock 9; }
mutants=$(python3 tests/mutants_copy.py "$builds")
chosen=() crates=()
while read -r name crate; do
  if is_in "$name" "${*:-$name}" && is_in "$crate" "${CRATES:-$crate}"; then chosen+=("$name") crates+=("$crate"); fi
done <<<"$mutants"
for name; do is_in "$name" "${chosen[*]}" || fail /dev/null "no mutant in ${CRATES:-any crate} is named $name"; done
for crate in ${CRATES:-}; do is_in "$crate" "${crates[*]}" || fail /dev/null "no chosen mutant is in $crate"; done
! $only_lists || exec printf '%s\n' "${chosen[@]}"
cd "$builds/mutated-workspace"
export -f fail choose_tests build_tests try
# Some tests fail only after a timeout, so two mutants run at a time. timeout.sh passes a signal on to both.
exec tests/timeout.sh 0 xargs -P 2 -I{} bash -euc 'try {}' < <(printf '%s\n' "${chosen[@]}")

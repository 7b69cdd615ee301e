#!/usr/bin/env bash
# Breaks the code one line at a time and expects a test to notice. Each mutant of tests/mutants/*.txt must fail a
# simulation within the seeds of `.ci/run simulations`. Those of the shard and the library must fail a test of the API.
# `bash tests/mutants.sh [NAME...]` runs all or the named ones, in a copy of the workspace; with
# MUTANTS_EVERY=N every Nth of them, and with CRATES="flow rings" those in these crates.
# PROFILE=dev builds much sooner, but suits only mutants that an early seed catches.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
work=$(mktemp -d)
lanes=()
trap 'for lane in "${lanes[@]}"; do kill -- "-$lane" 2>/dev/null || true; done; wait; rm -rf "$work"' EXIT
builds=$(realpath -m "${CARGO_TARGET_DIR:-target}")/mutants
# With small incremental units, a mutant recompiles little more than its function.
export CARGO_INCREMENTAL=1 CARGO_PROFILE_DEV_CODEGEN_UNITS=256 CARGO_PROFILE_DEV_DEBUG=false
export PELTON_SIM_SEEDS=${PELTON_SIM_SEEDS:-2000} CARGO_TERM_COLOR=never RUST_BACKTRACE=0
# A mutant of the shard or the library fails within a few seeds, so optimizing those two would only lengthen its build.
profile=(--profile "${PROFILE:-campaign}")
for package in pelton pelton-shard; do profile+=(--config "profile.campaign.package.$package.opt-level=0"); done

fail() { # LOG MESSAGE
  cat "$1" >&2
  echo "mutants: $2" >&2
  exit 3
}

# Replaces the only occurrence of OLD in FILE; anything else is an error of the list.
replace() { # FILE OLD NEW
  OLD=$2 NEW=$3 perl -0777 -i -pe '
    $count = () = /\Q$ENV{OLD}\E/g;
    if ($count != 1) { print STDERR "found $count times: $ENV{OLD}\n"; exit 3 }
    s/\Q$ENV{OLD}\E/$ENV{NEW}/' "$1"
}

# Sets `target` and `filters` to the tests that must catch a mutant, and `evidence` to the line by which they report it.
# A simulation names the seed that has failed, and another test only itself. `lane` is the lane that builds those tests.
choose_tests() { # NAME
  evidence='^(seed [0-9]+|PELTON_SIM_SEED: )' lane=others
  case $1 in
    mapped-*) target=(-p pelton-storage --lib) filters=(tests::mapped_tail) evidence+='|^test .* FAILED$' ;;
    spools-*) target=(-p pelton-storage --lib) filters=(tests::spools) evidence='^test .* FAILED$' ;;
    extension-*) target=(-p pelton-storage --lib) filters=(tests::extensions) evidence='^test .* FAILED$' ;;
    stored-*) target=(-p pelton-storage --lib) filters=(tests::ids_and_attempts) ;;
    atomic-log-*) target=(-p pelton-storage --lib) filters=(atomic_cuts) ;;
    atomic-*) target=(-p pelton --test api) filters=(atomic_random) ;;
    shard-* | library-*)
      [[ $1 =~ ^[a-z]+-([a-z_]+)- ]]
      target=(-p pelton --test api) filters=("${BASH_REMATCH[1]}::") evidence='^(seed [0-9]+ has failed|test .* FAILED)$'
      ;;
    *) target=(-p pelton-sim --test sim) filters=() lane=simulator ;;
  esac
}

# Runs the tests side by side, and ends them at the first evidence. Otherwise the other tests would go through all their
# seeds, and the simulator would shrink the failure. Sets `caught` to that line, or to nothing if all tests pass.
run_tests() { # NAME BINARY
  local line status=0 tests_pid
  caught=
  exec 3< <(cd "crates/${target[1]#pelton-}" && exec "$root/tests/limit.sh" "$2" --nocapture --test-threads=8 "${filters[@]}" 2>&1)
  tests_pid=$!
  while [[ -z $caught ]] && IFS= read -r -u 3 line; do
    echo "$line"
    [[ ! $line =~ $evidence ]] || caught=$line
  done >log
  [[ -z $caught ]] || kill "$tests_pid" 2>/dev/null || true
  wait "$tests_pid" || status=$?
  exec 3<&-
  [[ -n $caught ]] || ((status == 0)) || fail log "$1 hung or crashed its test"
}

try() { # NAME FILE OLD NEW
  local name=$1 file=$2 began=$SECONDS built
  cp "$file" original
  replace "$file" "$3" "$4" || fail /dev/null "$name does not fit $file"
  tests/timeout.sh 1h cargo test --locked --no-run "${profile[@]}" "${target[@]}" &>log ||
    fail log "$name does not compile, or its build timed out"
  built=$SECONDS
  run_tests "$name" "$(sed -n 's/^ *Executable .*(\(.*\))$/\1/p' log)"
  [[ -n $caught ]] || survivors+=("$name")
  printf '%-48s build %3d s, run %3d s  %.70s\n' "$name" $((built - began)) $((SECONDS - built)) "${caught:-NOT caught}"
  cp original "$file"
}

run_lane() { # LANE [NAME...]
  local name file crate old new number=0 survivors=()
  mkdir "$work/$1"
  git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$work/$1"
  cd "$work/$1"
  export CARGO_TARGET_DIR=$builds/$1
  # Four lines a mutant: name, file, old text, new text; blank lines and comments between them.
  while IFS= read -r name; do
    [[ -n $name && $name != \#* ]] || continue
    IFS= read -r file && IFS= read -r old && IFS= read -r new
    crate=${file#crates/}
    [[ -z ${CRATES:-} || " $CRATES " == *" ${crate%%/*} "* ]] || continue
    if (($# == 1 && number++ % ${MUTANTS_EVERY:-1} == 0)) || [[ " ${*:2} " == *" $name "* ]]; then
      choose_tests "$name"
      [[ $lane != "$1" ]] || try "$name" "$file" "$old" "$new" </dev/null
    fi
  done < <(cat "$root"/tests/mutants/*.txt)
  ((${#survivors[@]} == 0)) || { echo "mutants: not caught: ${survivors[*]}" >&2; exit 1; }
}

for name; do grep -qxFe "$name" tests/mutants/*.txt || fail /dev/null "no mutant is named $name"; done
for crate in ${CRATES:-}; do grep -q "^crates/$crate/" tests/mutants/*.txt || fail /dev/null "no mutant is in $crate"; done
# An incremental build keeps only one CPU busy, so two lanes run at a time, each in its own copy of the workspace.
# Job control gives each a process group, by which the trap above ends it.
set -m
for lane in simulator others; do
  run_lane "$lane" "$@" &
  lanes+=($!)
done
set +m
status=0
for lane in "${lanes[@]}"; do wait "$lane" || status=$?; done
lanes=()
exit $status

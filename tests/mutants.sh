#!/usr/bin/env bash
# Breaks the code one line at a time and expects a test to notice. Each mutant of tests/mutants/*.txt must fail a
# simulation within the seeds of `.ci/run simulations`. Those of the shard and the library must fail a test of the API.
# `bash tests/mutants.sh [NAME...]` runs all or the named ones, in a copy of the workspace; with
# MUTANTS_EVERY=N every Nth of them.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$copy"
# As a test of the simulator's own crate: no mutant has the shard and the API built again.
install -D tests/sim/main.rs "$copy/crates/sim/tests/sim.rs"
export CARGO_PROFILE_DEV_DEBUG=false PELTON_SIM_SEEDS=${PELTON_SIM_SEEDS:-2000}
# One target directory for all, so that each mutant rebuilds only what it changes.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/mutants CARGO_TERM_COLOR=never RUST_BACKTRACE=0
survivors=()

# Replaces the only occurrence of OLD in FILE; anything else is an error of the list.
replace() { # FILE OLD NEW
  OLD=$2 NEW=$3 perl -0777 -i -pe '
    $count = () = /\Q$ENV{OLD}\E/g;
    if ($count != 1) { print STDERR "found $count times: $ENV{OLD}\n"; exit 3 }
    s/\Q$ENV{OLD}\E/$ENV{NEW}/' "$copy/$1"
}

# Runs `cargo test` on the simulation that has to catch the mutant $name.
# A mutant can make a test hang. That names no seed or failed test, so it ends the script with an error.
simulate() { # ARGUMENT...
  local test=(timeout --verbose --kill-after=10 25m cargo test -q --locked)
  case $name in
    mapped-* | stored-* | atomic-log-*) "${test[@]}" -p pelton-storage --lib "$@" ;;
    atomic-* | shard-* | library-*) "${test[@]}" -p pelton --test api "$@" ;;
    *) "${test[@]}" -p pelton-sim --test sim "$@" ;;
  esac
}

# One world after the other: a later one is not run for a mutant that an earlier one has caught.
survives() {
  local world worlds=(regression_seeds shared_tails every_rule_holds every_rule_of_times collection_keeps)
  [[ $name != mapped-* ]] || worlds=(tests::mapped_tail)
  [[ $name != stored-* ]] || worlds=(tests::ids_and_attempts)
  [[ $name != atomic-* ]] || worlds=(atomic_cuts atomic_random)
  [[ ! $name =~ ^(shard|library)-([a-z_]+)- ]] || worlds=("${BASH_REMATCH[2]}::")
  for world in "${worlds[@]}"; do simulate -- "$world" || return; done
}

try() { # NAME FILE OLD NEW
  local name=$1 file=$2 began log evidence seed
  cp "$copy/$file" "$copy/original"
  replace "$file" "$3" "$4" || { echo "mutants: $name does not fit $file" >&2; exit 3; }
  log=$copy/$name.log
  (cd "$copy" && simulate --no-run) >"$log" 2>&1 ||
    { cat "$log" >&2; echo "mutants: $name does not compile, or its build timed out" >&2; exit 3; }
  began=$(date +%s%N)
  if (cd "$copy" && survives) >"$log" 2>&1; then
    survivors+=("$name")
    printf '%-44s NOT caught\n' "$name"
  else
    # A simulation names the seed that has failed, and another test only itself.
    evidence='^(seed|PELTON_SIM_SEED:) '
    [[ ! $name =~ ^(shard|library)- ]] || evidence='^---- .* stdout'
    seed=$(grep -m1 -E "$evidence" "$log" ||
      { cat "$log" >&2; echo "mutants: $name hung or crashed its test" >&2; exit 3; })
    printf '%-44s %5d ms  %.70s\n' "$name" $((($(date +%s%N) - began) / 1000000)) "$seed"
  fi
  cp "$copy/original" "$copy/$file"
}

number=0
# Four lines a mutant: name, file, old text, new text; blank lines and comments between them.
while IFS= read -r name; do
  [[ -n $name && $name != \#* ]] || continue
  IFS= read -r file && IFS= read -r old && IFS= read -r new
  if (($# == 0 && number++ % ${MUTANTS_EVERY:-1} == 0)) || [[ " $* " == *" $name "* ]]; then
    try "$name" "$file" "$old" "$new" </dev/null
  fi
done < <(cat "$root"/tests/mutants/*.txt)
((${#survivors[@]} == 0)) || { echo "mutants: not caught: ${survivors[*]}" >&2; exit 1; }

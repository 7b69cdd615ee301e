#!/usr/bin/env bash
# Tests .ci/campaign with made-up campaigns, in a repository of their own.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp --parents .ci/{campaign,common.sh,install.sh,passes.sh,progress.sh} tests/{cache,timeout}.sh "$work"
cd "$work"
unset CARGO_TARGET_DIR PELTON_CI_SEED PELTON_CI_LIMIT CI "${!GIT_@}"
export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_NAME=test GIT_{AUTHOR,COMMITTER}_EMAIL=test@localhost

echo 'campaign "lint a" a; lint() { :; }' >.ci/linters.sh
cat >.ci/campaigns.sh <<'END'
campaign whole a
whole() {
  step note "first $(first_seed)"
  step second
}
note() { echo "$1" >>target/notes; }
second() {
  case $(cat target/fate 2>/dev/null) in
    # The parent is `timeout`, which takes this signal for the end of its time.
    slow) kill -ALRM $PPID && sleep infinity ;;
    fails) timeout 0.01 sleep infinity ;;
    edits) echo >>b ;;
  esac
  note second
}
campaign "halves 1" a b
campaign "halves 2" b
halves() { step note "half $1"; }
END
echo /target >.gitignore
mkdir target
touch a b
git init -q
git add .
git commit -qm begin

same() { # FOUND EXPECTED
  [[ $1 == "$2" ]] || { echo ".ci/test.sh:${BASH_LINENO[-2]}: expected '$2', but found '$1'" >&2; exit 1; }
}

due() { same "$(.ci/campaign "${@:2}" | cut -c-18 | xargs)" "$1"; } # CAMPAIGNS [OPTION]

runs() { # EXIT_CODE STEPS ARGUMENT...
  local status=0
  : >target/notes
  .ci/campaign "${@:3}" &>target/output || status=$?
  same "$status $(xargs <target/notes)" "$1 $2"
}

change() { echo >>"$1" && git commit -qam change "${@:2}"; } # FILE OPTION...

due "lint a whole halves 1 halves 2"
runs 2 "" nothing
runs 2 "" halves 3
PELTON_CI_SEED=x runs 2 "" whole

# A run continues after its time limit and after a failure. A timeout within a step is a failure.
echo slow >target/fate
PELTON_CI_SEED=7 runs 3 "first 7" whole
echo fails >target/fate
runs 1 "" whole
# A fix repeats every step, with the same seed.
change a
runs 1 "first 7" whole
PELTON_CI_SEED=8 runs 1 "first 8" whole
echo edits >target/fate
runs 0 second whole
due "lint a whole halves 1 halves 2"

# A pass is recorded only if no test could be skipped, and once every file is committed.
rm target/fate
git commit -qam change
CI=false runs 0 "first 8 second" whole
echo >>b
PELTON_CI_SEED=9 runs 0 "first 9 second" whole
due "lint a whole halves 1 halves 2"
git commit -qam change
runs 0 "" whole
same "$(git log -1 --format='%(trailers:key=Passed,valueonly)' | sed 's/([0-9]* s/(/')" "whole on $(git rev-parse --short=12 HEAD~) (, seed 9)"

runs 0 "half 1" halves
runs 0 "half 2" halves
runs 0 "" halves
runs 0 "half 1" halves 1
runs 0 "" lint
same "$(.ci/campaign)" "no campaign is due"

# Another clone has the passes.
git clone -q . target/clone
same "$(target/clone/.ci/campaign)" "no campaign is due"

# A pass that is moved behind a change does not cover it.
git checkout -q -b side HEAD~
change a
git cherry-pick --allow-empty "$(git rev-parse '@{-1}')" >/dev/null
due "lint a whole halves 1"
git checkout -q -

change a --trailer "Found-by: halves 2"
due "lint a halves 2"
due "lint a halves 2" --release
change b --trailer "Found-by: whole"
due "lint a whole halves 2"
change .gitignore
due "lint a whole halves 2"
due "lint a whole halves 1 halves 2" --release
change a --trailer "Found-by: no campaign"
due "lint a whole halves 1 halves 2"
runs 0 "half 2" halves 2
due "lint a whole halves 1"
echo >>b
due "lint a whole halves 1 halves 2"
echo "ok   .ci/campaign"

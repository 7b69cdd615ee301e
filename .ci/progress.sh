# shellcheck shell=bash
# Keeps what a campaign has done so far in the directory $progress, so that its next run can continue.

# A run that may skip tests does not count for one that may not.
tree_digest() { { files . | xargs -0r sha256sum && echo "$CI"; } | digest; }

# Runs a check, unless it has passed in an earlier run that this one continues.
step() { # COMMAND...
  if grep -qxF -- "$*" "${progress:?}/steps"; then return; fi
  echo "--- $*"
  local began=$SECONDS
  "$@"
  echo "$*" >>"$progress/steps"
  echo "--- passed in $((SECONDS - began)) s: $*"
}

# Prints the campaign's first seed. It stays until the campaign passes, so a fix meets the seed that failed.
first_seed() {
  [[ -e $progress/seed ]] || echo "${PELTON_CI_SEED:-$SRANDOM}" >"$progress/seed"
  cat "$progress/seed"
}

# Keeps the passed steps of an earlier run only if they had the same files and the same seed.
prepare_progress() {
  [[ ${PELTON_CI_SEED:-0} =~ ^(0|[1-9][0-9]{0,14})$ ]] || { echo "PELTON_CI_SEED is not a number of at most 15 digits" >&2; exit 2; }
  if [[ -n ${PELTON_CI_SEED:-} && -e $progress/seed && $(<"$progress/seed") != "$PELTON_CI_SEED" ]]; then rm -r "$progress"; fi
  mkdir -p "$progress"
  if ! tree_digest | cmp -s - "$progress/tree"; then
    tree_digest >"$progress/tree"
    : >"$progress/steps"
    echo 0 >"$progress/seconds"
  fi
}

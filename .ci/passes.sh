# shellcheck shell=bash
# Knows which campaigns exist, and which are due. A pass is a trailer of a commit, so every clone has it:
#
#   Passed: cluster 2 (412 s, seed 7)
#
# A campaign is named here with its part, if it has several, as in "cluster 2".

campaigns=()
declare -A inputs

# Declares a campaign, which is due after a change to the paths. They are Git's pathspecs, and have no spaces.
campaign() { # NAME PATH...
  campaigns+=("$1")
  inputs[$1]=${*:2}
}

# Sets the array `paths`.
paths_of() { read -ra paths <<<"${inputs[$1]}"; } # CAMPAIGN

has_uncommitted_inputs() { # CAMPAIGN
  local paths
  paths_of "$1"
  [[ -n $(git status --porcelain -- "${paths[@]}") ]]
}

# Prints why a campaign is due, or nothing if it is not.
#
# If each fix made every campaign due again, a release could never settle. So a commit with the trailer
# "Found-by: NAME" counts only for the campaign of that name, and for the linters.
why_due() { # CAMPAIGN
  local name=${1%% *} pass paths finder commit
  paths_of "$1"
  pass=$(git log -1 --format=%H --grep="^Passed: $1 (")
  if [[ -z $pass ]]; then
    echo "has never passed"
  elif has_uncommitted_inputs "$1"; then
    echo "has uncommitted changes"
  else
    git log --format='%(trailers:key=Found-by,valueonly,separator=%x20)|%h %s' "$pass..HEAD" -- "${paths[@]}" |
      while IFS='|' read -r finder commit; do
        [[ -n $finder && " $finder " != *" $name "* && $name != lint ]] || echo "after $commit"
      done | tail -1
  fi
}

# Prints the parts of a campaign that are due, one in each line.
due_parts() { # NAME
  local campaign
  for campaign in "${campaigns[@]}"; do
    [[ $campaign != "$1 "* || -z $(why_due "$campaign") ]] || echo "${campaign#* }"
  done
}

# The commit is empty, even if other files are staged.
record_pass() { # CAMPAIGN DETAILS
  git commit --quiet --only --allow-empty --message "Record a pass of the campaign $1" --trailer "Passed: $1 ($2)"
}

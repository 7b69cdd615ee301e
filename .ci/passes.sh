# shellcheck shell=bash
# Knows which campaigns exist, and which are due. A pass is a trailer of a commit, so every clone has it.
# It names the commit that was tested:
#
#   Passed: cluster 2 on 00aaf66d5c1e (412 s, seed 7)
#
# A campaign is named here with its part, if it has several, as in "cluster 2".

campaigns=()
declare -A inputs

# Declares a campaign, which is due after a change to the paths. They are Git's pathspecs, and have no spaces.
campaign() { # NAME PATH...
  campaigns+=("$1")
  inputs[$1]=${*:2}
}

# Prints why a campaign is due, or nothing if it is not. The paths replace its own.
#
# If each fix made every campaign due again, a release could never settle. So a commit whose trailer "Found-by" names a
# campaign counts only for that one, and for the linters.
why_due() { # CAMPAIGN [PATH...]
  local name=${1%% *} paths=("${@:2}") tested any_name without_fixes=()
  (($# > 1)) || read -ra paths <<<"${inputs[$1]}"
  any_name=$(printf '%s\n' "${campaigns[@]}" "${campaigns[@]%% *}" | paste -sd '|')
  [[ $name == lint ]] || without_fixes=(--invert-grep --grep="^Found-by: ($any_name)$")
  tested=$(git log -1 --grep="^Passed: $1 on " --format='%(trailers:key=Passed,valueonly)' | sed -nE "s/^$1 on (\w+).*/\1/p")
  if ! git cat-file -e "$tested" 2>/dev/null; then
    echo "has no pass"
  elif [[ -n $(git status --porcelain -- "${paths[@]}") ]]; then
    echo "has uncommitted changes"
  else
    {
      git log -E --format='after %h %s' "${without_fixes[@]}" "$tested..HEAD" -- "${paths[@]}"
      git log -E --format='after %h %s' --grep="^Found-by: ($name|$1)$" "$tested..HEAD"
    } | tail -1
  fi
}

# Prints the parts of a campaign that are due, one in each line.
due_parts() { # NAME
  local campaign
  for campaign in "${campaigns[@]}"; do
    [[ $campaign != "$1 "* || -z $(why_due "$campaign") ]] || echo "${campaign#* }"
  done
}

record_pass() { # CAMPAIGN DETAILS
  git commit --quiet --allow-empty --message "Record a pass of the campaign $1" \
    --trailer "Passed: $1 on $(git rev-parse --short=12 HEAD) ($2)"
}

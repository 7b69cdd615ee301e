name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      campaign:
        description: A campaign and its part, such as "cluster 2"; empty for .ci/run
        type: string
        default: ""

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run installs Debian packages as root. The tests use io_uring, ptrace and mounts, which a container
    # may not use by default. Some keep data in /dev/shm, which has only 64 MiB by default.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size=1g
    defaults:
      run:
        shell: bash
    steps:
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          # A campaign that passes makes a commit, which is not pushed.
          git config --global user.name CI
          git config --global user.email ci@localhost
      - uses: actions/checkout@v4
        with:
          # The history has the passes of campaigns, and the last release, which a campaign builds.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/clients/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # Debian's versions of these are too old.
      - name: Install the compilers
        run: |
          tools=$RUNNER_TEMP/tools
          micromamba create -qy -p "$tools" -c conda-forge "python=$(<.python-version)" openjdk=25 maven gxx=16 cmake=4.4 nodejs=26
          # The tests link with Debian's libraries, so the compilers need the host's root directory.
          for pair in cc:gcc gcc:gcc c++:g++ g++:g++; do
            printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$tools/bin/x86_64-conda-linux-gnu-${pair#*:}" |
              install /dev/stdin "/usr/local/bin/${pair%:*}"
          done
          printf '%s\n' "$tools/bin" /usr/local/bin >>"$GITHUB_PATH"
      - name: Run the checks
        env:
          CAMPAIGN: ${{ inputs.campaign }}
          # No later run could continue on this machine.
          PELTON_CI_LIMIT: 50m
        run: |
          if [[ -z $CAMPAIGN ]]; then .ci/run; else .ci/campaign "$CAMPAIGN"; fi

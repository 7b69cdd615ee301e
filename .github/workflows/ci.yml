name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      steps:
        description: Steps of .ci/run, separated by spaces; empty for the default checks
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
    timeout-minutes: 360
    # .ci/run installs Debian packages as root. The tests use io_uring, ptrace and mounts, which a container
    # may not use by default. Some keep data in /dev/shm, which has only 64 MiB by default.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size=1g
    defaults:
      run:
        shell: bash
    steps:
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends nodejs npm python3-venv
      - uses: actions/checkout@v4
        with:
          # Some steps build an earlier release from its commit.
          fetch-depth: 0
          persist-credentials: false
      # Debian's Go is too old for NATS.
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Run the checks
        env:
          STEPS: ${{ inputs.steps }}
        run: |
          read -ra steps <<<"$STEPS"
          .ci/run "${steps[@]}"

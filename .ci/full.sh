# shellcheck shell=bash
# The steps that `.ci/run full` adds to a plain run. steps.sh sources this file.
#
# Most of them share two builds of the workspace. The profile `campaign` has an optimized engine with debug assertions,
# and serves the steps that look for faults. The profile `release` serves those that measure.

optimized=${target:?}/campaign/pelton

build_campaigns() { with_saved_dependencies "$target/campaign" compile_campaigns; }

compile_campaigns() {
  campaign_test --no-run --test api --test crash --test isolated --test jobs
  PROFILE=campaign bash tests/cluster/build_unsafe.sh
}

# Cargo compiles the engine again if the features differ, so every use of the release build has the same arguments.
release() { cargo "$1" --workspace --locked --profile release "${@:2}"; } # COMMAND ARGUMENT...

build_release() { with_saved_dependencies "$target/release" release build --bin pelton --bench targets; }

# Fails if an instruction count is more than 2% above benches/counts/baseline.rs. It builds only the library, with
# link-time optimization, which is also the only check of the profile `dist`.
counts() {
  local version bench=(cargo bench --profile dist --locked -p pelton-benches --no-default-features --features counts --bench counts)
  need_program valgrind valgrind
  version=$(cargo pkgid gungraun)
  use install_crate "gungraun-runner@${version##*@}"
  with_saved_dependencies "$target/dist" "${bench[@]}" --no-run
  "${bench[@]}"
}

# Fails if a crate has more than 2% more machine code than benches/counts/sizes.txt says.
sizes() { release build --bin pelton --bench targets --message-format json | python3 -B .ci/runner/sizes.py benches/counts/sizes.txt; }

# Prints speed and memory figures beside their targets. Fails if a step fails, or a bound other than a timing is missed.
targets_of() { PELTON=$target/release/pelton release bench --bench targets -- "$1"; } # GROUP

# The checks of flow control in real time need a quiet host too.
targets_figures() {
  targets_of figures
  workspace_test --lib _in_real_time -- --ignored
}

# Runs a seeded campaign for its share of the budget, which is CPU time, so that steps beside it cost it no seeds.
#
# Each round gets the next seeds, in every variable from which a test takes them. The campaign ends when another round
# would exceed its share, but not before it has had the least number of rounds.
in_rounds() { # PERCENT ROUNDS_MIN SEEDS_PER_ROUND COMMAND...
  local share_s=$((${PELTON_CI_BUDGET:?} * 60 * $1 / 100)) began_s round=0 used_s=0 first
  began_s=$(children_cpu_s)
  while ((round < $2 || used_s + used_s / round <= share_s && share_s > 0)); do
    first=$((${PELTON_CI_SEED:?} + round * $3))
    echo "--- PELTON_SIM_FIRST=$first"
    PELTON_SIM_FIRST=$first PELTON_SIM_SEEDS=$3 PELTON_E2E_SEED=$first PELTON_E2E_SEEDS=$3 CRASH_SEED=$first "${@:4}"
    round=$((round + 1)) used_s=$(($(children_cpu_s) - began_s))
  done
  echo "$round rounds, $((round * $3)) seeds from $PELTON_CI_SEED, in $used_s s of CPU time"
}

# Prints the CPU time of the commands that this script has run so far.
children_cpu_s() { awk -v hz="$(getconf CLK_TCK)" '{ sub(/.*\) /, ""); print int(($14 + $15) / hz) }' "/proc/$$/stat"; }

# The simulator finds the most faults, so it gets 20,000 seeds even if they exceed its share.
seeds() { in_rounds 55 10 2000 campaign_test --test sim; }

# The random tests of the public API.
api_seeds() { in_rounds 20 1 10 campaign_test --test api _random; }

# The seeded tests of the log. Cargo cannot select one crate's unit tests from the workspace, but these need few others.
log_seeds() {
  local test=(cargo test --profile campaign --locked -p pelton-storage --lib --target-dir "$target/storage")
  with_saved_dependencies "$target/storage/campaign" "${test[@]}" --no-run
  in_rounds 5 1 2000 "${test[@]}" -- tests::mapped_tail a_crash_at_any_step_of_a_roll
}

end_to_end() { PELTON=$optimized in_rounds 10 1 40 workspace_test --test serve end_to_end -- --nocapture; }

# Kills and power cuts of the log, and kills of the bank, of the job queue and of a keyed pool.
soak() { in_rounds 10 1 1 soak_round; }

soak_round() {
  export CRASH_RUNS=${CRASH_RUNS:-20} POWER_CUTS=${POWER_CUTS:-4}
  campaign_test --test crash nothing_promised
  campaign_test --test isolated atomic_bank
  PELTON_JOBS_KILLS=$CRASH_RUNS campaign_test --test jobs only_the_job_that_aborts
  PELTON_POOL_KILLS=$CRASH_RUNS campaign_test --test api keyed_jobs_keep_their_order
}

# `tests` runs the heaviest of these at a smaller size, and the rig with fewer seeds, which need not reach every mark.
loads() {
  export PELTON_FULL_LOADS=1
  campaign_test --test api --test isolated --no-fail-fast
  # An optimized build of these would take longer than they run.
  workspace_test --lib --test paused --no-fail-fast
}

# `tests` has run these on io_uring. The slowest modules use only memory or a simulated disk, where the driver
# plays no part. They are left out for as long as they create no directory.
pread() {
  local module skips=()
  for module in rig moves_staged shedding simulated stages_memory; do
    grep -rq tempfile "crates/pelton/tests/api/$module"* || skips+=(--skip "$module::")
  done
  PELTON_DISK=pread PELTON_FULL_LOADS=1 campaign_test --test api --test crash --no-fail-fast -- "${skips[@]}"
}

# The library and the server on full ext4, XFS, btrfs and tmpfs file systems.
full_disk() {
  ((EUID != 0)) || need btrfs-progs xfsprogs
  bash tests/full_disk.sh
}

# The load generator and the other commands against Apache Pulsar.
apache_pulsar() {
  bash tests/clients/apache_pulsar.sh
}

# The metrics, the dashboard and the alert rules with Debian's Prometheus.
prometheus() {
  ((EUID != 0)) || with_apt_lock apt-get update -qq
  PELTON_SERVICE=$target/debug/examples/scraped_service bash tests/clients/prometheus.sh
}

build_old_release() { PELTON=$optimized bash tests/cluster/build_old.sh; }

# Every fault under load, with the history checker. One cluster leaves a CPU idle, so two share the scenarios.
# `cluster_kills` repeats the kills at each step of an operation more often.
cluster_1() { PELTON=$optimized TIMES=2 PART=1/2 bash tests/cluster/run.sh; }

cluster_2() { PELTON=$optimized TIMES=2 PART=2/2 bash tests/cluster/run.sh; }

# Runs only by name.
cluster_bench() {
  release build --bin pelton --example cluster_rates
  PELTON=$target/release/pelton bash tests/cluster/run.sh bench bench_packs
}

# The tests of the step `c` on a release build, in the same directory.
c_release() {
  need make pkg-config
  export CARGO_TARGET_DIR=$target/libpelton BUILD_TYPE=Release
  with_saved_dependencies "$CARGO_TARGET_DIR/debug" \
    with_saved_dependencies "$CARGO_TARGET_DIR/release" bash tests/c/run.sh build
  bash tests/c/run.sh abi c_tests hosts cpp_tests outside service
}

# C through the shared library against Rust. Fails if C takes over 1.35 times the instructions for a message.
c_bench() {
  need make
  need_program valgrind valgrind
  CARGO_TARGET_DIR=$target/libpelton BUILD_TYPE=Release bash tests/c/run.sh build bench
}

# The packaged crates and the systemd unit, from outside the checkout.
packaging() {
  need_program systemd-analyze systemd
  with_saved_dependencies "$target/packaging/debug" bash tests/packaging.sh crates
}

# A few faults that the simulator catches within its first seeds, so that it needs no optimized build.
mutants_sample() {
  PROFILE=dev bash tests/mutants.sh lost-wake-up-on-grant permits-debited-by-batch-size ack-not-recorded receipt-before-sync
}

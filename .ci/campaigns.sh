# shellcheck shell=bash
# The campaigns. Each is declared with the paths that make it due, and is a function that gets its part.
#
# A function installs and builds what it needs in every run, which is quick after the first. It passes each check to
# `step`. A step that the time limit interrupts starts again, so none should take more than a few minutes.

engine=(crates/{broker,codec,flow,metrics,ordered,pelton,rings,shard,storage,sys})

# Provides the binary and the examples, and the programs with which scripts drive a server.
build() {
  need_test_programs
  need_program openssl openssl
  # Fewer packages, or no example, would change the features of dependencies and compile them again.
  cargo build --workspace --locked --bins --examples
}

run_tests() { cargo nextest run --workspace --locked "$@"; }

# The profile `campaign` serves only the rig and the simulator, so it leaves out the server and its dependencies.
optimized=(--locked -p pelton -p pelton-sim --features pelton/stream)

build_optimized() { cargo test --profile campaign "${optimized[@]}" --no-run "$@"; }

run_optimized() { cargo nextest run --cargo-profile campaign "${optimized[@]}" "$@"; }

at_full_size() { PELTON_FULL_LOADS=1 "$@"; } # COMMAND...

# Sets every variable from which a test takes its seeds.
with_seeds() { # FIRST COUNT COMMAND...
  PELTON_SIM_FIRST=$1 PELTON_SIM_SEEDS=$2 PELTON_E2E_SEED=$1 PELTON_E2E_SEEDS=$2 CRASH_SEED=$1 SEED=$1 "${@:3}"
}

# Runs a step for each round, with the next seeds.
search() { # ROUNDS SEEDS_PER_ROUND COMMAND...
  local first round
  first=$(first_seed)
  for ((round = 0; round < $1; round++)); do step with_seeds $((first + round * $2)) "${@:2}"; done
}

campaign core crates/{balance,broker,cluster,flow,rings,storage} tests/loom_mutants.rs ':(glob)benches/*.rs'
core() {
  need_nextest
  step loom
  step at_full_size run_tests --lib --test balance
  step at_full_size run_tests --test paused
  # This runs each benchmark once, to check its result.
  step cargo test --workspace --locked --bench rings --bench dispatch --bench storage --bench histogram
}

# The cfg compiles every dependency again, hence the separate directory.
loom() {
  CARGO_TARGET_DIR=${target:?}/loom RUSTFLAGS="--cfg loom" CARGO_PROFILE_RELEASE_LTO=off \
    cargo nextest run --release --locked -p pelton-rings -p pelton-flow --lib
}

campaign rig "${engine[@]}"
rig() {
  need_nextest
  need_test_programs
  build_optimized --test api --test isolated
  step at_full_size run_optimized --test api --test isolated
  search 3 10 at_full_size run_optimized --test api _random
}

campaign sim crates/{broker,flow,ordered,rings,sim,storage}
sim() {
  need_nextest
  build_optimized --test sim
  search 2 2000 run_optimized --test sim --run-ignored all
  search 1 2000 run_tests --lib -E 'package(pelton-storage)' tests::mapped_tail a_crash_at_any_step_of_a_roll
}

campaign server crates/{cli,client,commands,control,load,server} crates/broker/src/api 'tests/clients/tools.*' tests/kit
server() {
  need_nextest
  need_program tmux tmux
  build
  step at_full_size run_tests --test serve --test cli
  search 2 40 run_tests --test serve end_to_end security::random
  step bash tests/clients/tools.sh
}

campaign "disks faults" crates/{storage,sys} tests/{crash,full_disk.sh} examples/{gateway,jobs}
campaign "disks bounds" crates/{storage,sys} tests/targets
disks() {
  need_nextest
  build
  "disks_$1"
}

disks_faults() {
  ((EUID != 0)) || need btrfs-progs xfsprogs
  search 1 1 soak
  step bash tests/full_disk.sh
  step pread
}

# Kills and power cuts of the log, and kills of the examples, of the bank and of a keyed pool.
soak() {
  CRASH_RUNS=20 POWER_CUTS=4 PELTON_JOBS_KILLS=20 PELTON_POOL_KILLS=20 at_full_size run_tests \
    -E 'binary(crash) + binary(gateway) + binary(jobs) + test(atomic_bank) + test(keyed_jobs_keep_their_order)'
}

# .ci/run has run these on io_uring.
pread() {
  PELTON_DISK=pread run_tests --test api
  PELTON_DISK=pread at_full_size run_tests --test crash
}

# The bounds on memory, disk use and system calls. The timings that this prints mean nothing without optimization.
disks_bounds() {
  local group
  for group in resources storage growth jobs; do
    step cargo test --workspace --locked --bench targets -- "$group"
  done
}

# Fails if an instruction count is more than 2% above benches/counts/baseline.rs. It builds only the library, with
# link-time optimization, which is also the only check of the profile `dist`.
campaign counts "${engine[@]/%//src}" crates/wire/src benches/counts
counts() {
  local version bench=(cargo bench --profile dist --locked -p pelton-benches --no-default-features --features counts --bench counts)
  need_program valgrind valgrind
  version=$(cargo pkgid gungraun)
  use install_crate "gungraun-runner@${version##*@}"
  "${bench[@]}" --no-run
  step "${bench[@]}"
}

campaign "clients 1" crates/{server,wire} tests/clients examples/service
campaign "clients 2" crates/{server,wire} tests/clients packaging
clients() {
  build
  "clients_$1"
}

clients_1() {
  need_program chromium chromium
  need protobuf-compiler libssl-dev pkg-config
  bash tests/clients/rust.sh build
  local script
  for script in run service flex go rust; do step bash "tests/clients/$script.sh"; done
}

clients_2() {
  local script
  for script in java java_admin apache_pulsar prometheus; do step bash "tests/clients/$script.sh"; done
}

# Every fault under load, with the history checker.
for part in 1 2 3 4; do campaign "cluster $part" crates/cluster crates/server/src/catalog tests/cluster; done
cluster() {
  need util-linux
  bash tests/cluster/run.sh list >/dev/null
  bash tests/cluster/build_old.sh
  build
  bash tests/cluster/build_unsafe.sh
  search 1 1 two_clusters "$1"
}

# One cluster leaves a CPU idle, so two share the scenarios of a part.
two_clusters() { # PART
  printf 'PART=%s/8 bash tests/cluster/run.sh\n' "$1" $(($1 + 4)) | xargs -P 2 -L 1 env
}

# The workspace's build cannot serve here. Its dependencies have more features, with which the library would export
# other crates' C functions.
campaign c crates/c tests/c examples/cpp CMakeLists.txt docs/embedding/C.md
c() {
  need make pkg-config openssl
  export CARGO_TARGET_DIR=$target/libpelton
  step bash tests/c/run.sh build abi c_tests hosts cpp_tests outside subproject languages service
  step env SERVER=ON bash tests/c/run.sh build abi serving
  step env BUILD_TYPE=Release bash tests/c/run.sh build abi c_tests hosts cpp_tests outside service
}

campaign package '*Cargo.toml' Cargo.lock deny.toml '*/build.rs' README.md packaging tests/packaging.sh benches/overview \
  crates/pelton/src/{api,lib.rs} crates/broker/src/probes.rs examples/bpftrace tests/clients/probes.sh
package() {
  need_nextest
  need_test_programs
  need_program systemd-analyze systemd
  need_program bpftrace bpftrace
  use install_conda cargo-deny=0.19.0 || use install_crate cargo-deny@0.19.0
  # Advisories are left out, because their database needs the internet.
  step cargo-deny --locked check licenses bans sources
  step env RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --locked
  step at_full_size run_tests --test run --run-ignored all
  step probes
  local source
  for source in crates verified git; do step bash tests/packaging.sh "$source"; done
}

# The USDT probes with the example scripts.
probes() {
  cargo build --locked -p pelton-cli --features usdt --target-dir "$target/packaging"
  PELTON=$target/packaging/debug/pelton bash tests/clients/probes.sh
}

# A test must catch each one-line fault. .ci/run checks that the faults all still apply.
campaign "mutants 1" 'tests/mutants*' crates/sim
campaign "mutants 2" 'tests/mutants*' crates/sim crates/pelton/tests/api/rig/{check,history}
mutants() {
  local crates=([1]="broker flow rings" [2]="pelton shard storage sys") all names
  all=$(CRATES=${crates[$1]} bash tests/mutants.sh --list)
  while read -ru 3 -a names; do step bash tests/mutants.sh "${names[@]}"; done 3< <(xargs -n 20 <<<"$all")
}

campaign "unsafe memory" crates/{codec,rings,sys,wire} crates/storage/src/{format,recovery} fuzz
campaign "unsafe pauses" crates/{rings,sys} crates/pelton/tests/paused
campaign "unsafe aarch64" crates/{c,rings,sys} tests/platforms.sh
unsafe() { "unsafe_$1"; }

# RUSTC_BOOTSTRAP enables AddressSanitizer on stable.
unsafe_memory() {
  need_nextest
  command -v cargo-fuzz >/dev/null || use install_crate cargo-fuzz@0.13.2
  step at_full_size run_tests --bins -E 'package(pelton-fuzz)'
  export RUSTC_BOOTSTRAP=1
  search 1 30 at_full_size sanitize
  # Full optimization would take longer to build than the targets run.
  export CARGO_TARGET_DIR=$target/fuzz CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_OPT_LEVEL=1
  cargo fuzz build --codegen-units 16
  export -f fuzz_one
  step fuzz
}

# With --target, build scripts and procedural macros are built without the sanitizer.
sanitize() {
  CARGO_TARGET_DIR=$target/sanitizer RUSTFLAGS=-Zsanitizer=address \
    cargo nextest run --locked -p pelton --test api --target "$(rustc --print host-tuple)" stress_random
}

fuzz() { cargo fuzz list | xargs -P "$(nproc)" -I{} bash -ec 'fuzz_one {}'; }

fuzz_one() { # TARGET
  local folders=("fuzz/corpus/$1")
  mkdir -p "fuzz/corpus/$1"
  [[ ! -d fuzz/findings/$1 ]] || folders+=("fuzz/findings/$1")
  cargo fuzz run --codegen-units 16 "$1" "${folders[@]}" -- -max_total_time="${FUZZ_SECONDS:-60}" -timeout=20 \
    -rss_limit_mb=2048 -verbosity=0 -print_final_stats=1
}

# .ci/run pauses a thread at a few places in each call. This pauses it at one instruction in 32, which the seed chooses.
unsafe_pauses() {
  local paused=(--release --locked -p pelton --test paused)
  need_nextest
  cargo test "${paused[@]}" --no-run
  search 1 1 env PELTON_PAUSES=32 cargo nextest run "${paused[@]}"
}

# The tests compile for aarch64, and the examples and the C library run there under qemu-user.
unsafe_aarch64() {
  need g++-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user make
  local part
  for part in other_system examples c_library tests_compile; do step bash tests/platforms.sh "$part"; done
}

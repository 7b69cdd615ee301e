#!/usr/bin/env bash
# Usage: tests/c/run.sh [PART...]
# Installs libpelton below the target directory, and tests it from there. A part is a function below.
#
# BUILD_TYPE is Debug (default) or Release. SERVER=ON includes the server, which `serving` needs.
# KILLS is how often the example is killed, TESTS selects among `c_tests`, and TIME_LIMIT bounds each program.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
cd "$root"
here=$root/tests/c
source tests/cache.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
build_type=${BUILD_TYPE:-Debug}
out=$target/c/${build_type,,}
prefix=$out/prefix
work=$(mktemp -d)
# For a mapped tail, which not every file system allows. A container may have only 64 MiB here.
shared_memory=$(mktemp -d -p /dev/shm)
trap 'rm -rf "$work" "$shared_memory"' EXIT
export PKG_CONFIG_PATH=$prefix/lib/pkgconfig CMAKE_PREFIX_PATH=$prefix LD_LIBRARY_PATH=$prefix/lib
export PYTHONDONTWRITEBYTECODE=1

warnings=(-Wall -Wextra -Wpedantic -Wshadow -Wconversion -Werror)
sanitize=(-g -fsanitize=address -fsanitize=undefined -fno-sanitize-recover=all)
c_flags=(-std=c23 -D_GNU_SOURCE "${warnings[@]}")
# The headers also serve programs in C99 and C++17. The released programs and those of the guide check that.
c99_flags=("${c_flags[@]}" -std=c99)
link=(-I"$prefix/include" -L"$prefix/lib" -lpelton -pthread)

header() {
  crates/c/header.sh | diff -u crates/c/include/pelton.h - ||
    fail "pelton.h is out of date; run crates/c/header.sh >crates/c/include/pelton.h"
  local option
  sed -nE 's/^    \("([a-z_]+)", [|a-z].*/\1/p' crates/c/src/{options,server/enabled}.rs | while read -r option; do
    grep -qF "\`$option\`" docs/embedding/C.md docs/serving/SERVING.md || fail "the manual lacks the option $option"
  done
}

lint() {
  local tidy=(clang-tidy-22 --quiet --config-file=crates/c/.clang-tidy)
  clang-format-22 --style=file:crates/c/.clang-format --dry-run --Werror \
    crates/c/include/*.hpp examples/cpp/*.?pp tests/c/*.{c,h,cpp}
  "${tidy[@]}" tests/c/*.c tests/c/released/*.c -- "${c_flags[@]}" -Icrates/c/include
  "${tidy[@]}" examples/cpp/*.cpp tests/c/*.cpp -- -std=c++23 -Icrates/c/include
}

build() {
  cmake -S crates/c -B "$out/build" -DCMAKE_BUILD_TYPE="$build_type" -DCMAKE_INSTALL_LIBDIR=lib \
    -DPELTON_CARGO_TARGET_DIR="$target" -DPELTON_SERVER="${SERVER:-OFF}"
  cmake --build "$out/build"
  rm -rf "$prefix"
  cmake --install "$out/build" --prefix "$prefix"
  cargo build --locked -p pelton-c --example rust_reader
}

# The libraries export what the header declares, and programs with the released header still run.
abi() {
  local library=$prefix/lib/libpelton.so program
  readelf -d "$library" | grep -F 'soname: [libpelton.so.1]' >/dev/null
  diff <(nm -D --defined-only "$library" | cut -d' ' -f3 | sort) \
    <(declarations "$prefix/include/pelton.h" | grep -oP 'pelton_\w+(?=\()' | sort)
  # Any other symbol in the archive could replace one of the program's C library.
  diff <(nm -D --defined-only "$library" | cut -d' ' -f3 | sort) \
    <(readelf -sW "$prefix/lib/libpelton.a" | awk '$5 ~ /GLOBAL|WEAK|UNIQUE/ && $7 != "UND" { print $8 }' | sort)
  if declarations "$here/released/pelton.h" | grep -vxFf <(declarations "$prefix/include/pelton.h"); then
    fail "these released declarations have changed"
  fi
  for program in "$here"/released/*.c; do
    cc "${c99_flags[@]}" "${sanitize[@]}" "$program" "${link[@]}" -o "$work/released"
    prints '' "$work/released"
  done
}

c_tests() {
  local name debug_only=misuse
  [[ $build_type == Debug ]] || debug_only=
  for name in ${TESTS:-bad_arguments sending senders receiving pools stops operating lifetimes allocations event_loop $debug_only}; do
    cc "${c_flags[@]}" "${sanitize[@]}" "$here/$name.c" "${link[@]}" -o "$work/$name"
    prints '' "$work/$name"
  done
  prints '' python3 "$here/nulls.py" "$prefix/include/pelton.h"
}

# AddressSanitizer installs signal handlers, and its allocator can deadlock after a fork.
hosts() {
  cc "${c_flags[@]}" "$here/host.c" "${link[@]}" -lm -o "$work/host"
  prints '' "$work/host" "$shared_memory/shared"
  rm -r "$shared_memory/shared"
  link_static "$here/host.c" "$work/host_static"
  prints '' "$work/host_static" "$shared_memory/static"
  cc "${c_flags[@]}" "$here/sandbox.c" "${link[@]}" -o "$work/sandbox"
  prints '' "$work/sandbox"
  cc "${c_flags[@]}" "$here/unload.c" -I"$prefix/include" -ldl -pthread -o "$work/unload"
  prints '' "$work/unload"
}

cpp_tests() {
  c++ -std=c++23 "${warnings[@]}" "${sanitize[@]}" "$here/wrapper.cpp" "${link[@]}" -o "$work/wrapper"
  prints '' "$work/wrapper"
  c++ -std=c++17 -fno-exceptions -fno-rtti "${warnings[@]}" "$here/no_exceptions.cpp" "${link[@]}" -o "$work/plain"
  prints '' "$work/plain"
}

# The programs of the guide, in a project outside the checkout.
outside() (
  cp -r "$here/outside" "$work"
  cd "$work/outside"
  first_block c "$root/docs/embedding/C.md" >guide.c
  CFLAGS=${c99_flags[*]} cmake -S . -B . >/dev/null
  cmake --build . >/dev/null
  pkg-config --cflags --libs pelton | xargs cc "${c_flags[@]}" guide.c -o pc_shared
  link_static guide.c pc_static
  prints 'got espresso' "$PWD/pc_shared"
  for program in cmake_shared cmake_static pc_static; do
    LD_LIBRARY_PATH='' prints 'got espresso' "$PWD/$program"
  done
  printf '#include <iostream>\n#include <pelton.hpp>\nint main() {\n%s\n}\n' "$(first_block cpp "$root/docs/embedding/C.md")" >page.cpp
  c++ -std=c++17 -Wall -Wextra -Werror page.cpp "${link[@]}" -o page
  prints 'got one espresso' "$PWD/page"
)

# The same project with Pelton's source as a part of it.
subproject() {
  cp -r "$here/outside" "$work/parent"
  first_block c docs/embedding/C.md >"$work/parent/guide.c"
  cmake -S "$work/parent" -B "$work/parent" -DPELTON_CHECKOUT="$root" -DCMAKE_BUILD_TYPE="$build_type" \
    -DPELTON_CARGO_TARGET_DIR="$target" -DPELTON_SERVER="${SERVER:-OFF}" >/dev/null
  for program in cmake_shared cmake_static; do
    cmake --build "$work/parent" --target "$program" >/dev/null
    LD_LIBRARY_PATH='' prints 'got espresso' "$work/parent/$program"
  done
}

# The libraries that a toolchain file installs, under qemu-user. `.ci/campaign unsafe aarch64` provides the tools.
aarch64() {
  local toolchain=-DCMAKE_TOOLCHAIN_FILE=$here/aarch64.cmake
  cmake -S crates/c -B "$out/aarch64" "$toolchain" -DCMAKE_BUILD_TYPE="$build_type" -DPELTON_CARGO_TARGET_DIR="$target"
  cmake --build "$out/aarch64"
  cmake --install "$out/aarch64" --prefix "$work/prefix"
  cp -r "$here/outside" "$work/cross"
  first_block c docs/embedding/C.md >"$work/cross/guide.c"
  CMAKE_PREFIX_PATH=$work/prefix cmake -S "$work/cross" -B "$work/cross" "$toolchain" >/dev/null
  cmake --build "$work/cross" >/dev/null
  for program in cmake_shared cmake_static; do
    LD_LIBRARY_PATH='' prints 'got espresso' qemu-aarch64 "$work/cross/$program"
  done
}

languages() {
  prints 'got espresso' python3 "$here/with_ctypes.py"
  prints "$(pkg-config --modversion pelton)" python3 -c 'from ctypes import *
version = CDLL("libpelton.so.1").pelton_version
version.restype = c_char_p
print(version().decode())'
  # Go's cache does not notice another header or prefix, but it does notice another directory.
  cp "$here/cgo/main.go" "$work"
  go build -o "$work/cgo" "$work/main.go"
  prints 'got espresso' "$work/cgo"
}

service() {
  build_service
  isolated python3 "$here/service.py" "$work/service/job-service" "$target/debug/examples/rust_reader" "${KILLS:-100}"
}

serving() {
  build_service
  prints '' "$(pulsar_python)" "$here/serving.py" "$work/service/job-service"
}

bench_programs() {
  [[ $build_type == Release ]] || fail "the benchmark needs BUILD_TYPE=Release"
  cargo build --locked -p pelton-c --release --example rust_bench
  cp "$target/release/examples/rust_bench" "$out"
  cc -O2 "${c_flags[@]}" "$here/bench.c" "${link[@]}" -Wl,-rpath,"$prefix/lib" -o "$out/bench"
}

bench() { bench_programs; python3 "$here/bench.py" "$out"; }

link_static() { # SOURCE PROGRAM
  pkg-config --cflags --libs --static pelton | sed 's/-lpelton/-l:libpelton.a/' | xargs cc "${c_flags[@]}" "$1" -o "$2"
}

build_service() {
  cp -ru examples/cpp "$work"
  CXXFLAGS="${warnings[*]} ${sanitize[*]}" cmake -S "$work/cpp" -B "$work/service" >/dev/null
  cmake --build "$work/service" >/dev/null
}

# Prints each function, field and constant on one line, except for the version, which every release changes.
declarations() { # HEADER
  grep -E '^#define|^ +PELTON_' "$1" | grep -v '^#define PELTON_VERSION_'
  layouts "$1"
  grep -vE '^ *(//|#|PELTON_|extern)' "$1" | tr -s ' \n' ' ' | tr ';' '\n'
}

# Prints each field with its struct and its number, so that moving or inserting one changes a line.
# A struct that does not start with its size cannot grow either, so its end is printed too.
layouts() { # HEADER
  awk '/^typedef struct .* \{$/ { name = $3; fields = 0; next }
    name == "" || /^ *\/\// { next }
    /^}/ { if (!can_grow) print name, "ends after", fields; name = ""; next }
    { if (++fields == 1) can_grow = ($0 ~ /^ *size_t size;$/); print name, fields, $0 }' "$1"
}

first_block() { sed -n "/^\`\`\`$1\$/,\${/^\`\`\`\$/q;/^\`\`\`/!p}" "$2"; } # LANGUAGE PAGE

# Runs a command in an empty directory, and turns a hang into a failure.
isolated() { env -C "$(mktemp -d -p "$work")" "$root/tests/timeout.sh" "${TIME_LIMIT:-10m}" "$@"; }

# The output includes standard error, so this also checks that the library prints nothing.
prints() { # OUTPUT COMMAND...
  local output
  output=$(isolated "${@:2}" 2>&1) || fail "${*:2} ended with status $?: $output"
  [[ $output == "$1" ]] || fail "${*:2} printed: $output"
}

fail() { echo "tests/c: $1" >&2; exit 1; }

(($#)) || set -- header lint build abi c_tests hosts cpp_tests outside subproject languages service
for part; do
  declare -F "$part" >/dev/null || fail "unknown part '$part'"
  since=$SECONDS
  "$part"
  echo "tests/c: $part: ok in $((SECONDS - since)) s"
done

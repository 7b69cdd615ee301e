#!/usr/bin/env bash
# Usage: crates/c/header.sh >crates/c/include/pelton.h
# Needs cbindgen 0.29, which Debian 12 packages as cbindgen-web.
set -euo pipefail
cd "$(dirname "$0")"
version=$(cargo pkgid)
version=${version##*[#@]}
IFS=.+- read -r major minor patch _ <<<"$version"
# cbindgen puts a space after a renamed pointer type, and copies the headings of rustdoc.
# PELTON_NO_PLT is added on a line of its own, because the tests expect a declaration to start with its type.
cbindgen --quiet --config cbindgen.toml src/lib.rs |
  sed -E -e '/^ *\/\//!s/\* ([a-z])/*\1/g' -e '/^\/\/ # Safety$/d' -e '/^typedef/!s/struct pelton_/pelton_/g' \
    -e 's/^(pelton_status pelton_(send|recv|ack)\()/PELTON_NO_PLT\n\1/' \
    -e "s/@MAJOR@/$major/; s/@MINOR@/$minor/; s/@PATCH@/$patch/; s/@VERSION@/$version/"

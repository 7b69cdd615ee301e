# Makes Cargo build for the platform of CMake's C compiler. Extends `cargo_flags`, and the directory `built`.
include(CheckSymbolExists)

set(PELTON_RUST_TARGET "" CACHE STRING "Rust's name for the target; empty to derive it from the C compiler")

if(NOT CMAKE_SYSTEM_NAME STREQUAL "Linux")
  message(FATAL_ERROR "Pelton runs only on Linux, but the target's system is ${CMAKE_SYSTEM_NAME}")
endif()
if(NOT CMAKE_SIZEOF_VOID_P EQUAL 8)
  message(FATAL_ERROR "Pelton needs a 64-bit target, but pointers have ${CMAKE_SIZEOF_VOID_P} bytes")
endif()

execute_process(COMMAND "${CARGO}" -vV OUTPUT_VARIABLE rust_host COMMAND_ERROR_IS_FATAL ANY)
string(REGEX REPLACE ".*host: ([^\n]+).*" "\\1" rust_host "${rust_host}")

# A toolchain file need not set CMAKE_SYSTEM_PROCESSOR, so ask the compiler.
check_symbol_exists(__x86_64__ "" PELTON_IS_X86_64)
check_symbol_exists(__AARCH64EL__ "" PELTON_IS_AARCH64)
check_symbol_exists(__GLIBC__ features.h PELTON_HAS_GLIBC)
set(c_library musl)
if(PELTON_HAS_GLIBC)
  set(c_library gnu)
endif()

if(PELTON_RUST_TARGET)
  set(rust_target "${PELTON_RUST_TARGET}")
elseif(PELTON_IS_X86_64)
  set(rust_target x86_64-unknown-linux-${c_library})
elseif(PELTON_IS_AARCH64)
  set(rust_target aarch64-unknown-linux-${c_library})
elseif(CMAKE_CROSSCOMPILING OR rust_host MATCHES "^(x86_64|aarch64)-")
  message(FATAL_ERROR "Pelton cannot tell Rust's target for ${CMAKE_C_COMPILER}; set PELTON_RUST_TARGET")
else()
  set(rust_target "${rust_host}")
endif()

# A distribution's Rust may have a vendor of its own, as in x86_64-alpine-linux-musl.
string(REPLACE "-unknown-" "-[a-z]+-" any_vendor "${rust_target}")
if(rust_host MATCHES "^${any_vendor}$")
  set(rust_target "${rust_host}")
endif()
message(STATUS "Pelton: building for ${rust_target}")

if(rust_target MATCHES "-musl$")
  # Rust links musl statically by default, and then builds no shared library.
  # RUSTFLAGS overrides Cargo's configuration, so the flag has to be part of it.
  set(cargo_env "RUSTFLAGS=$ENV{RUSTFLAGS} -Ctarget-feature=-crt-static")
endif()

if(CMAKE_CROSSCOMPILING OR NOT rust_target STREQUAL rust_host)
  # Cargo takes a linker without arguments, so a script adds those of the toolchain.
  set(command "'${CMAKE_C_COMPILER}' ${CMAKE_C_COMPILER_ARG1} ${CMAKE_C_FLAGS}")
  if(CMAKE_C_COMPILER_TARGET AND CMAKE_C_COMPILE_OPTIONS_TARGET)
    string(APPEND command " ${CMAKE_C_COMPILE_OPTIONS_TARGET}${CMAKE_C_COMPILER_TARGET}")
  endif()
  if(CMAKE_SYSROOT)
    string(APPEND command " '--sysroot=${CMAKE_SYSROOT}'")
  endif()
  set(compiler "${PROJECT_BINARY_DIR}/target-cc")
  file(WRITE "${compiler}" "#!/bin/sh\nexec ${command} \"$@\"\n")
  file(CHMOD "${compiler}" PERMISSIONS OWNER_READ OWNER_WRITE OWNER_EXECUTE)
  list(APPEND cargo_flags --target ${rust_target}
    --config "target.${rust_target}.linker='${compiler}'"
    --config "env.CC_${rust_target}='${compiler}'" --config "env.AR_${rust_target}='${CMAKE_AR}'")
  string(APPEND built "/${rust_target}")
endif()

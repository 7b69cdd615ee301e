# Builds libpelton with Cargo, and installs it for CMake and pkg-config. See docs/embedding/C.md.
cmake_minimum_required(VERSION 4.4)

find_program(CARGO cargo HINTS "$ENV{CARGO_HOME}/bin" "$ENV{HOME}/.cargo/bin" REQUIRED)
execute_process(
  COMMAND "${CARGO}" pkgid
  WORKING_DIRECTORY "${CMAKE_CURRENT_SOURCE_DIR}"
  OUTPUT_VARIABLE package_id
  COMMAND_ERROR_IS_FATAL ANY)
string(REGEX REPLACE ".*[#@]([0-9.]+).*" "\\1" version "${package_id}")
project(Pelton VERSION ${version} LANGUAGES C)

include(CMakePackageConfigHelpers)
include(GNUInstallDirs)

option(PELTON_SERVER "Include the server for Pulsar clients and the admin API" OFF)
set(PELTON_CARGO_TARGET_DIR "${PROJECT_BINARY_DIR}/cargo" CACHE PATH "Cargo's build directory")

set(cargo_flags --locked --package pelton-c --target-dir "${PELTON_CARGO_TARGET_DIR}")
set(built "${PELTON_CARGO_TARGET_DIR}")
set(cargo_env "")
include(cmake/RustTarget.cmake)
if(CMAKE_BUILD_TYPE STREQUAL "Debug")
  string(APPEND built /debug)
else()
  string(APPEND built /release)
  list(APPEND cargo_flags --release)
endif()
if(PELTON_SERVER)
  list(APPEND cargo_flags --features server)
endif()

# Cargo knows what is out of date, so it always runs.
set(library "${PROJECT_BINARY_DIR}/libpelton")
add_custom_target(pelton ALL
  COMMAND "${CMAKE_COMMAND}" -E env ${cargo_env} "${CARGO}" build ${cargo_flags}
  COMMAND "${CMAKE_COMMAND}" -E copy_if_different "${built}/libpelton_c.so" "${library}.so.1"
  COMMAND "${CMAKE_COMMAND}" -E copy_if_different "${built}/libpelton_c.a" "${library}_c.a"
  COMMAND "${CMAKE_COMMAND}" "-DFROM=${library}_c.a" "-DTO=${library}.a"
    "-DLINKER=${CMAKE_LINKER}" "-DOBJCOPY=${CMAKE_OBJCOPY}" "-DAR=${CMAKE_AR}" -P cmake/HideSymbols.cmake
  COMMAND "${CMAKE_COMMAND}" -E create_symlink libpelton.so.1 "${library}.so"
  BYPRODUCTS "${library}.so.1" "${library}.so" "${library}.a" "${library}_c.a"
  WORKING_DIRECTORY "${PROJECT_SOURCE_DIR}"
  USES_TERMINAL VERBATIM)

# What Rust's standard library needs. A plugin that links the archive must stay loaded, like libpelton.so.
set(static_libs -lpthread -ldl -lm -lrt -lutil -Wl,-z,nodelete)
list(JOIN static_libs " " static_flags)

# For `add_subdirectory` and `FetchContent`. PeltonConfig.cmake has the same targets for an installed library.
add_library(Pelton::pelton SHARED IMPORTED GLOBAL)
set_target_properties(Pelton::pelton PROPERTIES IMPORTED_LOCATION "${library}.so.1" IMPORTED_SONAME libpelton.so.1)
add_library(Pelton::pelton_static STATIC IMPORTED GLOBAL)
set_target_properties(Pelton::pelton_static PROPERTIES
  IMPORTED_LOCATION "${library}.a" INTERFACE_LINK_LIBRARIES "${static_libs}")
foreach(imported Pelton::pelton Pelton::pelton_static)
  target_include_directories(${imported} INTERFACE "${PROJECT_SOURCE_DIR}/include")
  add_dependencies(${imported} pelton)
endforeach()

set(package_dir "${CMAKE_INSTALL_LIBDIR}/cmake/Pelton")
configure_package_config_file(cmake/PeltonConfig.cmake.in PeltonConfig.cmake
  INSTALL_DESTINATION "${package_dir}"
  PATH_VARS CMAKE_INSTALL_LIBDIR CMAKE_INSTALL_INCLUDEDIR)
write_basic_package_version_file(PeltonConfigVersion.cmake COMPATIBILITY AnyNewerVersion)

# `cmake --install --prefix` can still change the prefix, so the paths are relative to the file.
file(RELATIVE_PATH lib_to_include "${CMAKE_INSTALL_FULL_LIBDIR}" "${CMAKE_INSTALL_FULL_INCLUDEDIR}")
configure_file(cmake/pelton.pc.in pelton.pc @ONLY)

install(FILES "${library}.so.1" "${library}.so" "${library}.a" TYPE LIB)
install(FILES include/pelton.h include/pelton.hpp TYPE INCLUDE)
install(FILES "${PROJECT_BINARY_DIR}/pelton.pc" DESTINATION "${CMAKE_INSTALL_LIBDIR}/pkgconfig")
install(FILES "${PROJECT_BINARY_DIR}/PeltonConfig.cmake" "${PROJECT_BINARY_DIR}/PeltonConfigVersion.cmake"
  DESTINATION "${package_dir}")

# run.sh copies this project out of the checkout, and adds the C program of docs/embedding/C.md.
cmake_minimum_required(VERSION 4.4)
project(Outside LANGUAGES C)

if(PELTON_CHECKOUT)
  # This calls `add_subdirectory`.
  include(FetchContent)
  FetchContent_Declare(Pelton SOURCE_DIR "${PELTON_CHECKOUT}")
  FetchContent_MakeAvailable(Pelton)
else()
  # A project that asks for the first release of the library must find every later one.
  find_package(Pelton 0.4 REQUIRED)
endif()

add_executable(cmake_shared guide.c)
target_link_libraries(cmake_shared PRIVATE Pelton::pelton)

add_executable(cmake_static guide.c)
target_link_libraries(cmake_static PRIVATE Pelton::pelton_static)

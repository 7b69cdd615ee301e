# run.sh copies this project out of the checkout, and adds the C program of docs/C.md.
cmake_minimum_required(VERSION 3.19)
project(Outside LANGUAGES C)

find_package(Pelton 0.4 REQUIRED)

add_executable(cmake_shared guide.c)
target_link_libraries(cmake_shared PRIVATE Pelton::pelton)

add_executable(cmake_static guide.c)
target_link_libraries(cmake_static PRIVATE Pelton::pelton_static)

# Lets `add_subdirectory` and `FetchContent` find the C library at the root of the repository. See docs/embedding/C.md.
cmake_minimum_required(VERSION 4.4)
project(PeltonRepository LANGUAGES C)
add_subdirectory(crates/c)

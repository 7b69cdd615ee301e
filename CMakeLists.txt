# Lets `add_subdirectory` and `FetchContent` find the C library at the root of the repository. See docs/embedding/C.md.
cmake_minimum_required(VERSION 3.19)
project(PeltonRepository LANGUAGES C)
add_subdirectory(crates/c)

cmake_minimum_required(VERSION 4.4)
project(JobService LANGUAGES CXX)

find_package(Pelton REQUIRED)

add_executable(job-service main.cpp)
target_compile_features(job-service PRIVATE cxx_std_23)
target_link_libraries(job-service PRIVATE Pelton::pelton)

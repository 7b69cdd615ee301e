# Turns Cargo's archive FROM into the archive TO, which defines only the functions of pelton.h.
#
# Rust's archives have their own `sqrt`, `fmod` and more, which a linker would give to the whole program in place of
# the C library's (https://github.com/rust-lang/rust/issues/142119). A symbol can be local only to one object file, so
# this first links the archive's members into one.
cmake_minimum_required(VERSION 4.4)

if(NOT "${FROM}" IS_NEWER_THAN "${TO}" AND NOT "${CMAKE_CURRENT_LIST_FILE}" IS_NEWER_THAN "${TO}")
  return()
endif()

function(run)
  execute_process(COMMAND ${ARGV} COMMAND_ERROR_IS_FATAL ANY)
endfunction()

file(READ "${CMAKE_CURRENT_LIST_DIR}/../include/pelton.h" header)
string(REGEX MATCHALL "pelton_[a-z0-9_]+\\(" functions "${header}")
list(TRANSFORM functions REPLACE "(.+)\\(" "--undefined=\\1")

get_filename_component(directory "${TO}" DIRECTORY)
set(object "${directory}/pelton.o")
run("${LINKER}" -r -T "${CMAKE_CURRENT_LIST_DIR}/merge_sections.ld" ${functions} "${FROM}" -o "${object}")
# The program's linker would discard a section group that another Rust library has too, although its symbols are now
# local. The concatenated LLVM bitcode is invalid, and would confuse tools that look for it.
run("${OBJCOPY}" --wildcard --keep-global-symbol=pelton_*
  --remove-section=.group --remove-section=.llvmbc --remove-section=.llvmcmd "${object}")
file(REMOVE "${TO}")
run("${AR}" rcs "${TO}" "${object}")
file(REMOVE "${object}")

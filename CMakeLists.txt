# SPDX-License-Identifier: Apache-2.0
cmake_minimum_required(VERSION 3.18)
if(DEFINED SKBUILD AND (CMAKE_HOST_APPLE OR NOT CMAKE_HOST_UNIX)) # before a compiler is looked for
  message(FATAL_ERROR "hocket runs on Linux x86-64 and aarch64 with glibc.")
endif()

# The version stands in hocket.h alone. pyproject.toml reads it there too; Python asks the library.
file(STRINGS include/hocket/hocket.h version REGEX "^#define HK_VERSION_(MAJOR|MINOR|PATCH) ")
string(REGEX REPLACE "#define [A-Z_]+ " "" version "${version}")
string(REPLACE ";" "." version "${version}")
project(hocket VERSION ${version} LANGUAGES C)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS include/hocket/hocket.h)

# As a part of another project (add_subdirectory, FetchContent), hocket adds its two libraries and
# nothing else, unless that project sets these options.
string(COMPARE EQUAL "${CMAKE_SOURCE_DIR}" "${PROJECT_SOURCE_DIR}" top_level)
option(HOCKET_COMMAND "build the hocket command" ${top_level})
option(HOCKET_EXAMPLES "build the examples" ${top_level})
option(HOCKET_INSTALL "install the libraries, the headers and the command" ${top_level})
option(HOCKET_TESTS "build the tests (needs cmocka, the command and the examples)" OFF)
option(HOCKET_WERROR "make warnings errors" OFF)
option(HOCKET_FAULTS "build the fault injector that tests use (HOCKET_FAULT)" OFF)
set(HOCKET_SANITIZE "" CACHE STRING "address,undefined or thread")

if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE RelWithDebInfo)
endif()
set(CMAKE_C_STANDARD 11)
set(CMAKE_C_EXTENSIONS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_C_VISIBILITY_PRESET hidden)
string(REPLACE " -DNDEBUG" "" CMAKE_C_FLAGS_RELWITHDEBINFO "${CMAKE_C_FLAGS_RELWITHDEBINFO}")
add_compile_options(-fno-math-errno -ffp-contract=off)
if(top_level)
  set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/bin)
  set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
  add_compile_options(-Wall -Wextra -Wshadow -Wstrict-prototypes -Wmissing-prototypes
                      -Wno-unused-parameter)
  if(CMAKE_C_COMPILER_ID STREQUAL Clang) # GCC ivdep; HKI_DEBUG_ASSERT; rows of tables
    add_compile_options(-Wno-unknown-pragmas -Wno-unneeded-internal-declaration
                        -Wno-missing-field-initializers)
  endif()
endif()
if(HOCKET_WERROR OR "$ENV{HOCKET_WERROR}") # by the variable CI reaches the builds of pip too
  add_compile_options(-Werror)
endif()
if(HOCKET_SANITIZE)
  set(CMAKE_C_FLAGS_RELWITHDEBINFO "-O1 -g1") # halves the time to compile
  add_compile_options(-fsanitize=${HOCKET_SANITIZE} -fno-sanitize-recover=all
                      -fno-omit-frame-pointer)
  add_link_options(-fsanitize=${HOCKET_SANITIZE})
  if(CMAKE_C_COMPILER_ID STREQUAL GNU) # it warns that TSan ignores fences; tests/models has those
    add_compile_options(-Wno-tsan)
  endif()
endif()

include(cmake/registry.cmake)
include(cmake/library.cmake)
include(cmake/probes.cmake)
include(cmake/tools.cmake)
if(top_level AND NOT HOCKET_SANITIZE) # Python cannot load a sanitized library
  include(cmake/binding.cmake)
endif()
if(HOCKET_TESTS)
  enable_testing()
  include(cmake/tests.cmake)
endif()
if(HOCKET_INSTALL)
  include(cmake/install.cmake)
endif()
if(SKBUILD)
  include(cmake/python.cmake)
endif()

# SPDX-License-Identifier: Apache-2.0
# NVTX ranges and USDT probes (src/diag/probes.c). Each needs only a header, and no library.

# Defines the option HOCKET_<name> and the path HOCKET_<name>_INCLUDE, and sets hocket_has_<name>.
# Further arguments are folders to search first.
function(hocket_probe_option name header remedy)
  set(HOCKET_${name} AUTO CACHE STRING "build with ${name}: ON, OFF, or AUTO if ${header} is found")
  set_property(CACHE HOCKET_${name} PROPERTY STRINGS AUTO ON OFF)
  set(found 0)
  if(HOCKET_${name})
    find_path(HOCKET_${name}_INCLUDE ${header} HINTS ${ARGN} DOC "the folder that has ${header}")
    string(TOUPPER ${HOCKET_${name}} choice)
    if(EXISTS ${HOCKET_${name}_INCLUDE}/${header})
      set(found 1)
      # Searched last, so that the folder's other headers hide none of the compiler's.
      set_property(SOURCE src/diag/probes.c APPEND PROPERTY COMPILE_OPTIONS
                   -idirafter${HOCKET_${name}_INCLUDE})
    elseif(choice STREQUAL AUTO)
      message(STATUS "No ${header} (${remedy}): hocket is built without ${name}")
    else()
      message(FATAL_ERROR "HOCKET_${name}=${HOCKET_${name}} needs ${header} (${remedy}). Install "
              "it, set HOCKET_${name}_INCLUDE to its folder, or set HOCKET_${name}=OFF.")
    endif()
  endif()
  set_property(SOURCE src/diag/probes.c tools/info/info.c APPEND PROPERTY COMPILE_DEFINITIONS
               HOCKET_${name}=${found})
  set(hocket_has_${name} ${found} PARENT_SCOPE)
endfunction()

set(nvtx_folders /usr/local/cuda/include)
if(DEFINED ENV{CUDA_HOME})
  list(PREPEND nvtx_folders $ENV{CUDA_HOME}/include)
endif()
if(HOCKET_TESTS) # from scripts/setup
  list(APPEND nvtx_folders $ENV{HOME}/.cache/hocket-nvtx/nvidia/cu13/include)
endif()
hocket_probe_option(NVTX nvtx3/nvToolsExt.h "CUDA toolkit, or PyPI: nvidia-nvtx" ${nvtx_folders})
hocket_probe_option(USDT sys/sdt.h "Debian: systemtap-sdt-dev")

# NVTX's __sync builtin would call __aarch64_cas4_sync, which Zig's runtime library lacks.
if(CMAKE_SYSTEM_PROCESSOR STREQUAL aarch64 AND CMAKE_C_LINK_EXECUTABLE MATCHES ziglang)
  set_property(SOURCE src/diag/probes.c APPEND PROPERTY COMPILE_OPTIONS -mno-outline-atomics)
endif()

# An NVTX tool that logs what it is told, for the tests.
if(HOCKET_TESTS AND hocket_has_NVTX)
  add_library(nvtx_injection MODULE tests/diagnosis/nvtx_injection.c)
  target_compile_definitions(nvtx_injection PRIVATE _GNU_SOURCE)
  target_compile_options(nvtx_injection PRIVATE -idirafter${HOCKET_NVTX_INCLUDE})
endif()

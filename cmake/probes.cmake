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
      message(FATAL_ERROR "HOCKET_${name}=${HOCKET_${name}} needs ${header} (${remedy}): install "
                          "it, put its folder in HOCKET_${name}_INCLUDE, or set HOCKET_${name}=OFF")
    endif()
  endif()
  set_property(SOURCE src/diag/probes.c tools/info/info.c APPEND PROPERTY COMPILE_DEFINITIONS
               HOCKET_${name}=${found})
  set(hocket_has_${name} ${found} PARENT_SCOPE)
endfunction()

hocket_probe_option(NVTX nvtx3/nvToolsExt.h "CUDA toolkit, or PyPI: nvidia-nvtx"
                    $ENV{CUDA_HOME}/include $ENV{CUDA_PATH}/include /usr/local/cuda/include)
hocket_probe_option(USDT sys/sdt.h "Debian: systemtap-sdt-dev")

# SPDX-License-Identifier: Apache-2.0
# An outside project of which hocket is a part. run_consumers.sh builds it. HOCKET is a
# folder, for add_subdirectory, or an archive, for FetchContent.
cmake_minimum_required(VERSION 3.16)
project(parent LANGUAGES C)
if(IS_DIRECTORY "${HOCKET}")
  add_subdirectory("${HOCKET}" parts/hocket)
else()
  include(FetchContent)
  FetchContent_Declare(hocket URL "${HOCKET}")
  FetchContent_MakeAvailable(hocket)
endif()
foreach(link hocket static)
  add_executable(consumer_${link} ../consumer.c)
  target_link_libraries(consumer_${link} PRIVATE hocket::${link})
endforeach()
install(TARGETS consumer_hocket consumer_static DESTINATION programs)

# Nothing of hocket's own ways reaches its parent.
get_directory_property(options COMPILE_OPTIONS)
if(options OR CMAKE_RUNTIME_OUTPUT_DIRECTORY OR CMAKE_C_STANDARD OR CMAKE_C_VISIBILITY_PRESET)
  message(FATAL_ERROR "hocket changes how its parent is built")
endif()

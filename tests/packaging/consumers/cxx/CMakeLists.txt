# SPDX-License-Identifier: Apache-2.0
# An outside C++17 project, which finds an installed hocket by find_package. run_consumers.sh
# builds it.
cmake_minimum_required(VERSION 3.16)
project(consumer LANGUAGES CXX)
find_package(hocket ${VERSION} REQUIRED)
foreach(link hocket static)
  add_executable(consumer_${link} consumer.cpp)
  set_target_properties(consumer_${link} PROPERTIES CXX_STANDARD 17 CXX_STANDARD_REQUIRED ON
                        CXX_EXTENSIONS OFF)
  target_compile_options(consumer_${link} PRIVATE -Wall -Wextra -Wpedantic -Werror)
  target_link_libraries(consumer_${link} PRIVATE hocket::${link})
endforeach()

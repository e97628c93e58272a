# SPDX-License-Identifier: Apache-2.0
# The mock CUDA driver, and the tests of device memory (GPU_TESTS). All need NVIDIA's cuda.h, from
# a toolkit or from where scripts/setup puts it.
find_path(HOCKET_CUDA_INCLUDE cuda.h DOC "the folder that has cuda.h, for the tests"
          HINTS $ENV{CUDA_HOME}/include /usr/local/cuda/include
                $ENV{HOME}/.cache/hocket-cuda/nvidia/cu13/include)
if(NOT HOCKET_CUDA_INCLUDE OR CMAKE_CROSSCOMPILING)
  message(STATUS "No cuda.h (`make setup` fetches it), or a cross build: GPU memory is not tested")
  return()
endif()

add_library(cuda_headers INTERFACE)
target_include_directories(cuda_headers INTERFACE ${PROJECT_SOURCE_DIR}/tests/gpu)
target_compile_options(cuda_headers INTERFACE -idirafter${HOCKET_CUDA_INCLUDE})

# In a folder of its own, where nothing finds it by chance.
add_library(mock_cuda SHARED tests/gpu/mock_driver.c tests/gpu/mock_event.c tests/gpu/mock_memory.c
            tests/gpu/mock_stream.c)
set_target_properties(mock_cuda PROPERTIES OUTPUT_NAME cuda SOVERSION 1
                      LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/mock_cuda)
target_compile_definitions(mock_cuda PRIVATE _GNU_SOURCE)
target_link_libraries(mock_cuda PUBLIC cuda_headers PRIVATE Threads::Threads)
set(on_mock_cuda LD_LIBRARY_PATH=${PROJECT_BINARY_DIR}/mock_cuda)

foreach(f ${GPU_TESTS})
  get_filename_component(stem ${f} NAME_WE)
  hocket_unit_test(${f})
  target_link_libraries(${stem} PRIVATE cuda_headers)
  add_dependencies(${stem} mock_cuda)
  set_tests_properties(${stem} PROPERTIES ENVIRONMENT ${on_mock_cuda} LABELS threads)
  add_dependencies(thread_tests ${stem})
endforeach()
target_link_libraries(mock_cuda_test PRIVATE mock_cuda)

hocket_script_test(gpu/run_perf_cuda ${PROJECT_BINARY_DIR}/bin)

add_executable(hung_stream_rank tests/gpu/hung_stream_rank.c)
target_link_libraries(hung_stream_rank PRIVATE hocket_static mock_cuda)
hocket_script_test(gpu/run_why_gpu ${PROJECT_BINARY_DIR}/bin)

# The program of bench/gpu/run. The test checks that each method gives the right result.
add_executable(gpu_timing bench/gpu/gpu_timing.c)
target_compile_definitions(gpu_timing PRIVATE _GNU_SOURCE)
target_link_libraries(gpu_timing PRIVATE hocket_static mock_cuda)
add_test(NAME bench_gpu COMMAND ${PROJECT_SOURCE_DIR}/bench/gpu/run --build ${PROJECT_BINARY_DIR}
                                --mib 1 --calls 1 --rounds 1 --transport shm)

# SPDX-License-Identifier: Apache-2.0
# The mock CUDA driver, and the tests of device memory (GPU_TESTS). All need NVIDIA's cuda.h, from
# a toolkit or from where scripts/setup puts it.
find_path(HOCKET_CUDA_INCLUDE cuda.h DOC "the folder that has cuda.h, for the tests"
          HINTS $ENV{CUDA_HOME}/include /usr/local/cuda/include
                $ENV{HOME}/.cache/hocket-cuda/nvidia/cu13/include)
if(NOT HOCKET_CUDA_INCLUDE OR CMAKE_CROSSCOMPILING)
  hocket_missing_tests(gpu "needs cuda.h (`make setup` fetches it) and a native build")
  return()
endif()

add_library(cuda_headers INTERFACE)
target_include_directories(cuda_headers INTERFACE ${PROJECT_SOURCE_DIR}/tests/gpu)
target_compile_options(cuda_headers INTERFACE -idirafter${HOCKET_CUDA_INCLUDE})

# In a folder of its own, where nothing finds it by chance.
add_library(mock_cuda SHARED tests/gpu/mock_driver.c tests/gpu/mock_event.c tests/gpu/mock_memory.c
            tests/gpu/mock_module.c tests/gpu/mock_stream.c)
file(STRINGS src/codec/kernels.ptx kernels REGEX "\\.entry hki_kernel_")
list(TRANSFORM kernels REPLACE ".*hki_kernel_([a-z0-9_]+).*" "\\1")
foreach(codec ${kernels})
  add_library(mock_kernel_${codec} OBJECT tests/gpu/mock_kernel.c)
  target_compile_definitions(mock_kernel_${codec} PRIVATE _GNU_SOURCE HKI_KERNEL=${codec}
                             CODEC_SOURCE="codec/${codec}.c")
  target_include_directories(mock_kernel_${codec} PRIVATE include src)
  target_link_libraries(mock_kernel_${codec} PRIVATE cuda_headers)
  target_link_libraries(mock_cuda PRIVATE mock_kernel_${codec})
endforeach()
set_target_properties(mock_cuda PROPERTIES OUTPUT_NAME cuda SOVERSION 1
                      LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/mock_cuda)
target_compile_definitions(mock_cuda PRIVATE _GNU_SOURCE)
target_link_libraries(mock_cuda PUBLIC cuda_headers PRIVATE Threads::Threads)
set(on_mock_cuda LD_LIBRARY_PATH=${PROJECT_BINARY_DIR}/mock_cuda)

add_library(gpu_test_support STATIC tests/gpu/gpu_job.c tests/gpu/gpu_operation.c)
target_compile_definitions(gpu_test_support PRIVATE BINARY_DIR="${PROJECT_BINARY_DIR}")
target_link_libraries(gpu_test_support PUBLIC test_support cuda_headers)

# `make gpu-check` runs the tests with the label `gpu`. Those load the mock or the system's driver,
# as HOCKET_TEST_GPU says; the others always use the mock.
foreach(f ${GPU_TESTS})
  get_filename_component(stem ${f} NAME_WE)
  hocket_unit_test(${f})
  add_dependencies(${stem} mock_cuda)
  add_dependencies(thread_tests ${stem})
  if(f MATCHES "/tests/gpu/gpu_[a-z_]*\\.c$")
    target_link_libraries(${stem} PRIVATE gpu_test_support)
    set_tests_properties(${stem} PROPERTIES LABELS "gpu;threads")
  else()
    target_link_libraries(${stem} PRIVATE cuda_headers)
    set_tests_properties(${stem} PROPERTIES ENVIRONMENT ${on_mock_cuda} LABELS threads)
  endif()
endforeach()
target_link_libraries(mock_cuda_test PRIVATE mock_cuda)

# Only `make gpu-check` runs these: a sample of the conformance tests on each profile of the mock.
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS tests/gpu/mock_driver.c)
file(STRINGS tests/gpu/mock_driver.c cuda_profiles REGEX "{\\.name = \"[a-z_]+\",")
list(TRANSFORM cuda_profiles REPLACE ".*\"([a-z_]+)\".*" "\\1")
foreach(profile ${cuda_profiles})
  set(stems gpu_collectives_test gpu_send_recv_test)
  set(cases "*")
  set(settings MOCK_CUDA_PROFILE=${profile} HOCKET_TEST_GPU=mock)
  if(profile STREQUAL stub) # it has no device memory
    set(stems conformance_test)
    set(cases "*_auto")
    list(APPEND settings LD_PRELOAD=$<TARGET_FILE:mock_cuda> HOCKET_TEST_SAMPLE=0)
  endif()
  foreach(stem ${stems})
    add_test(NAME ${stem}_with_${profile} CONFIGURATIONS profiles
             COMMAND env -u HOCKET_TEST_GPU_ALL ${settings} $<TARGET_FILE:${stem}> ${cases})
    set_tests_properties(${stem}_with_${profile} PROPERTIES LABELS gpu)
  endforeach()
endforeach()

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

if(TARGET mock_verbs)
  set(over_rdma gpu_requests_test)
  if(NOT HOCKET_SANITIZE)
    list(APPEND over_rdma gpu_collectives_test gpu_send_recv_test)
  endif()
  foreach(stem ${over_rdma})
    add_dependencies(${stem} mock_verbs)
    add_test(NAME ${stem}_on_rdma COMMAND ${stem})
    set_tests_properties(${stem}_on_rdma PROPERTIES LABELS "gpu;threads"
                         ENVIRONMENT "${on_mock};HOCKET_TEST_NETWORK=ib")
  endforeach()
endif()

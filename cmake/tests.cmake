# Unit tests stand beside the code as src/<room>/<name>_test.c; whole-library tests in tests/. All
# are cmocka programs.
find_library(CMOCKA_LIBRARY cmocka)
find_path(CMOCKA_INCLUDE cmocka.h)
if(NOT CMOCKA_LIBRARY OR NOT CMOCKA_INCLUDE)
  message(FATAL_ERROR "HOCKET_TESTS needs cmocka (Debian: libcmocka-dev)")
endif()

# Not in bin, which users put on their PATH.
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/tests)

# The C and script tests that `make check-slow` runs instead of `make check`.
set(SLOW_TESTS fault_test scale_test torture_test run_bench_patterns run_tour)
foreach(name ${SLOW_TESTS})
  set(${name}_tier CONFIGURATIONS slow full)
endforeach()

# Adds tests/PATH.sh under its base name, with a folder as first argument. Exit code 77: skipped.
# Further arguments are options of add_test.
function(hocket_script_test path folder)
  get_filename_component(name ${path} NAME)
  set(script ${PROJECT_SOURCE_DIR}/tests/${path}.sh)
  if(NOT EXISTS ${script})
    message(FATAL_ERROR "The test script ${script} is missing: update cmake/tests.cmake")
  endif()
  add_test(NAME ${name} COMMAND ${script} ${folder} ${ARGN} ${${name}_tier})
  set_tests_properties(${name} PROPERTIES SKIP_RETURN_CODE 77)
endfunction()

# Adds a test that runs pytest with these arguments.
function(hocket_pytest name)
  add_test(NAME ${name}
           COMMAND ${PROJECT_SOURCE_DIR}/tests/run_python.sh ${PROJECT_BINARY_DIR} ${ARGN})
  set_tests_properties(${name} PROPERTIES SKIP_RETURN_CODE 77)
endfunction()

# Adds the tests NAME and NAME_slow: the cases of these files by their markers.
# With several SHARDS, they become NAME_1, NAME_slow_1 and so on.
function(hocket_pytest_tiers name)
  cmake_parse_arguments(PARSE_ARGV 1 arg "" "SHARDS;LABEL" "FILES")
  foreach(f ${arg_FILES})
    file(STRINGS ${f} uses REGEX "pytest\\.mark\\.slow")
    if(uses)
      list(APPEND slow_files ${f})
    endif()
  endforeach()
  foreach(k RANGE 1 ${arg_SHARDS})
    if(arg_SHARDS GREATER 1)
      set(suffix _${k})
    endif()
    set(shard --shard=${k}/${arg_SHARDS})
    hocket_pytest(${name}${suffix} ${arg_FILES} ${shard} -m "not slow")
    set_property(TEST ${name}${suffix} PROPERTY LABELS ${arg_LABEL})
    if(slow_files)
      hocket_pytest(${name}_slow${suffix} ${slow_files} ${shard} -m slow CONFIGURATIONS slow full)
      set_property(TEST ${name}_slow${suffix} PROPERTY LABELS slow ${arg_LABEL})
    endif()
  endforeach()
endfunction()

# Reports the tests that cannot be built as one skip, so that they do not vanish.
function(hocket_missing_tests name why)
  message(STATUS "No tests of ${name}: ${why}")
  add_test(NAME ${name}_tests COMMAND sh -c "echo 'SKIP: ${why}' && exit 77")
  set_tests_properties(${name}_tests PROPERTIES SKIP_RETURN_CODE 77 LABELS threads)
endfunction()

file(GLOB_RECURSE UNIT_TESTS CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/src/*_test.c
     ${PROJECT_SOURCE_DIR}/tools/*_test.c ${PROJECT_SOURCE_DIR}/tests/*_test.c)
find_path(VERBS_INCLUDE infiniband/verbs.h)
if(NOT VERBS_INCLUDE OR CMAKE_CROSSCOMPILING)
  hocket_missing_tests(rdma "needs infiniband/verbs.h (Debian: libibverbs-dev) and a native build")
  list(FILTER UNIT_TESTS EXCLUDE REGEX "/tests/rdma/")
endif()
set(needs_cuda "/(tests/gpu/[^/]*|device_test|gpu_memory_test)\\.c$") # see gpu_tests.cmake
set(GPU_TESTS ${UNIT_TESTS})
list(FILTER GPU_TESTS INCLUDE REGEX ${needs_cuda})
list(FILTER UNIT_TESTS EXCLUDE REGEX ${needs_cuda})
# Labels: `threads` for ThreadSanitizer (ranks as threads), `golden` for those that `make bless`
# rewrites.
set(THREAD_TESTS async_test conformance_test endurance_test mismatch_test os_test recorder_test
    semantics_test shrink_test stats_test train_test train_wire_test local_sgd_test train_state_test
    wire_test p2p_fast_path_test threads_test watch_test)
set(TEST_INCLUDES ${PROJECT_SOURCE_DIR}/src ${PROJECT_SOURCE_DIR}/tests/support
    ${PROJECT_SOURCE_DIR}/tools ${CMOCKA_INCLUDE})
if(CMAKE_CROSSCOMPILING_EMULATOR)
  add_compile_definitions(TEST_EMULATED)
endif()
# The simulated network and ranks, and the command's code for plans.
add_library(test_support STATIC tests/support/sim/sim.c tests/support/sim/world.c
            "$<FILTER:$<TARGET_OBJECTS:tool_objects>,INCLUDE,/tools/(plans|sim)/[a-z]*\\.c>")
target_include_directories(test_support PUBLIC ${TEST_INCLUDES})
target_compile_definitions(test_support PUBLIC _GNU_SOURCE)
target_link_libraries(test_support PUBLIC hocket_static ${CMOCKA_LIBRARY})
function(hocket_unit_test f)
  get_filename_component(stem ${f} NAME_WE)
  add_executable(${stem} ${f})
  target_compile_definitions(${stem} PRIVATE SOURCE_DIR="${PROJECT_SOURCE_DIR}"
                             BINARY_DIR="${PROJECT_BINARY_DIR}")
  target_link_libraries(${stem} PRIVATE test_support)
  add_test(NAME ${stem} COMMAND ${stem} ${${stem}_tier})
  # cmocka exits with 0 even if it skipped every case. It would list failures after the skips.
  set_tests_properties(${stem} PROPERTIES
                       SKIP_REGULAR_EXPRESSION "PASSED  . 0 test.* SKIPPED TEST.S.\n$")
  if(stem IN_LIST THREAD_TESTS)
    set_tests_properties(${stem} PROPERTIES LABELS threads)
  elseif(stem MATCHES "golden")
    set_tests_properties(${stem} PROPERTIES LABELS golden)
  endif()
endfunction()
foreach(f ${UNIT_TESTS})
  hocket_unit_test(${f})
endforeach()

# corpus_test has all fuzz targets under their own names. fuzz/run builds one with libFuzzer.
add_library(fuzzed_tools STATIC tools/topo/capture.c tools/topo/tree.c tools/common/output.c
            tools/common/tool.c tools/topo/devices.c tools/topo/matrix.c tools/topo/pci.c
            tools/topo/xml.c)
file(GLOB DOCTOR_CHECKS CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/tools/doctor/doctor*checks.c)
target_sources(fuzzed_tools PRIVATE ${DOCTOR_CHECKS} tools/doctor/doctor_job.c
               tools/common/checklist.c)
file(GLOB WHY_ANALYSIS CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/tools/why/*.c)
list(FILTER WHY_ANALYSIS EXCLUDE REGEX "/why\\.c$")
target_sources(fuzzed_tools PRIVATE ${WHY_ANALYSIS})
target_include_directories(fuzzed_tools PUBLIC tools)
target_link_libraries(fuzzed_tools PUBLIC test_support)
file(GLOB FUZZ_SOURCES CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/fuzz/*.c)
foreach(f ${FUZZ_SOURCES})
  get_filename_component(stem ${f} NAME_WE)
  string(APPEND FUZZ_TARGETS "TARGET(${stem})")
  if(HOCKET_SANITIZE MATCHES fuzzer)
    add_executable(fuzz_${stem} ${f})
    target_link_libraries(fuzz_${stem} PRIVATE test_support fuzzed_tools -fsanitize=fuzzer)
  else()
    set_property(SOURCE ${f} PROPERTY COMPILE_DEFINITIONS LLVMFuzzerTestOneInput=fuzz_${stem})
  endif()
endforeach()
# tools/ has headers with the same paths as some that this target needs, and would come first.
set_property(SOURCE ${PROJECT_SOURCE_DIR}/fuzz/p2p.c ${PROJECT_SOURCE_DIR}/fuzz/flight.c
             PROPERTY INCLUDE_DIRECTORIES ${TEST_INCLUDES})
target_sources(corpus_test PRIVATE ${FUZZ_SOURCES})
target_compile_definitions(corpus_test PRIVATE "FUZZ_TARGETS=${FUZZ_TARGETS}")
target_link_libraries(corpus_test PRIVATE fuzzed_tools)
target_link_libraries(rates_test PRIVATE fuzzed_tools)
target_link_libraries(doctor_security_test PRIVATE fuzzed_tools)
target_link_libraries(doctor_verdicts_test PRIVATE fuzzed_tools)

# What `make suite NAME=tsan` builds. A name in THREAD_TESTS without a test is an error here.
add_custom_target(thread_tests)
add_dependencies(thread_tests hocket_command ${THREAD_TESTS})

# A libibverbs without a device. Tests that cover the path between hosts run again on it.
if(TARGET rdma_test)
  add_library(mock_verbs SHARED tests/rdma/mock_verbs.c)
  set_target_properties(mock_verbs PROPERTIES OUTPUT_NAME ibverbs SOVERSION 1
                        LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/mock_verbs)
  target_compile_definitions(mock_verbs PRIVATE _GNU_SOURCE SOURCE_DIR="${PROJECT_SOURCE_DIR}")
  target_link_options(mock_verbs PRIVATE
                      LINKER:--version-script=${PROJECT_SOURCE_DIR}/tests/rdma/mock_verbs.map)
  add_dependencies(thread_tests mock_verbs rdma_test rdma_faults_test)
  set_tests_properties(rdma_test rdma_faults_test PROPERTIES LABELS threads)
  set(on_mock HOCKET_LIBIBVERBS=${PROJECT_BINARY_DIR}/mock_verbs/libibverbs.so.1)
  set_tests_properties(conformance_test rdma_test PROPERTIES ENVIRONMENT ${on_mock})
  set(mismatch_test_arguments 1 threads)
  foreach(stem async_test mismatch_test semantics_test shrink_test wire_test)
    add_test(NAME ${stem}_on_rdma COMMAND ${stem} ${${stem}_arguments} CONFIGURATIONS slow full)
    set_tests_properties(${stem}_on_rdma PROPERTIES LABELS "slow;threads"
                         ENVIRONMENT "${on_mock};HOCKET_TEST_NETWORK=ib")
  endforeach()
  set(profile_table ${PROJECT_SOURCE_DIR}/tests/rdma/mock_verbs.h)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${profile_table})
  file(STRINGS ${profile_table} profile_rows REGEX "^    {\"")
  foreach(row ${profile_rows})
    string(REGEX MATCH "[a-z_]+" profile "${row}")
    add_test(NAME conformance_on_rdma_${profile} COMMAND conformance_test rdma_3)
    set_tests_properties(conformance_on_rdma_${profile} PROPERTIES
                         ENVIRONMENT "${on_mock};MOCK_VERBS_PROFILE=${profile}")
  endforeach()
  hocket_script_test(rdma/run_rdma_cli ${PROJECT_BINARY_DIR}/bin)
endif()

include(${PROJECT_SOURCE_DIR}/cmake/gpu_tests.cmake)

# An NVML without a GPU, as a current and an old driver has it. scripts/setup fetches the header.
set(nvml_include $ENV{HOME}/.cache/hocket-nvml/nvidia/cu13/include)
file(GLOB nvml_header CONFIGURE_DEPENDS ${nvml_include}/nvml.h)
if(nvml_header)
  foreach(mock mock_nvml mock_nvml_old)
    add_library(${mock} SHARED tests/topo/mock_nvml.c)
    set_target_properties(${mock} PROPERTIES OUTPUT_NAME nvidia-ml SOVERSION 1
                          C_VISIBILITY_PRESET default
                          LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/${mock})
    target_compile_definitions(${mock} PRIVATE _GNU_SOURCE)
    target_include_directories(${mock} PRIVATE tools)
    target_include_directories(${mock} SYSTEM PRIVATE ${nvml_include})
  endforeach()
  target_compile_definitions(mock_nvml_old PRIVATE OLD_DRIVER)
endif()

# A host with 128 CPUs: to be linked, to be preloaded, and under the command.
add_library(mock_host OBJECT tests/support/mock_host.c)
set_target_properties(mock_host PROPERTIES POSITION_INDEPENDENT_CODE ON C_VISIBILITY_PRESET default)
target_compile_definitions(mock_host PRIVATE _GNU_SOURCE)
target_link_libraries(mock_host PUBLIC ${CMAKE_DL_LIBS})
add_library(mock_host_preload SHARED)
set_target_properties(mock_host_preload PROPERTIES OUTPUT_NAME mock_host
                      LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/tests)
target_link_libraries(mock_host_preload PRIVATE mock_host)
add_executable(mock_host_hocket $<TARGET_OBJECTS:tool_objects>)
target_link_libraries(mock_host_hocket PRIVATE mock_host hocket_static)
target_link_libraries(placement_test PRIVATE mock_host)
add_dependencies(placement_test mock_host_hocket)
target_link_libraries(membarrier_test PRIVATE mock_host)
target_link_options(membarrier_test PRIVATE LINKER:--wrap=hki_fence_all)
target_sources(recorder_test PRIVATE python/hocket/native/monitor/evidence.c)
target_include_directories(recorder_test PRIVATE python/hocket/native)
target_link_options(shrink_test PRIVATE LINKER:--wrap=hki_comm_break)
target_link_options(tcp_reconnect_test PRIVATE
                    LINKER:--wrap=hki_tcp_read_sample,--wrap=hki_tcp_unsent)

# Only this test's own copy of the handshake reads HOCKET_WIRE_VERSION.
target_sources(process_test PRIVATE ${PROJECT_SOURCE_DIR}/src/bootstrap/peers.c)
target_compile_definitions(process_test PRIVATE HOCKET_FAULTS)

# Only the barrier in hk_comm_destroy reveals some mismatches. On a busy host a rank can miss its
# short timeout, so this test's copy waits longer.
target_sources(mismatch_test PRIVATE ${PROJECT_SOURCE_DIR}/src/comm/destroy.c)
target_compile_definitions(mismatch_test PRIVATE LEAVE_US=20000000u LEAVE_THREADS_US=10000000u)

# A build with planted faults must be caught by perf, the training example and the conformance
# suite.
add_library(hocket_faulty STATIC ${PROJECT_SOURCE_DIR}/src/exec/step.c
            ${PROJECT_SOURCE_DIR}/src/exec/small_step.c
            $<FILTER:$<TARGET_OBJECTS:hocket_objects>,EXCLUDE,src/exec/[a-z_]*step\\.c>)
target_include_directories(hocket_faulty PUBLIC ${PROJECT_SOURCE_DIR}/include
                           PRIVATE ${PROJECT_SOURCE_DIR}/src)
target_compile_definitions(hocket_faulty PRIVATE _GNU_SOURCE HOCKET_BUILD HOCKET_FAULTS)
target_link_libraries(hocket_faulty PUBLIC Threads::Threads m)
function(hocket_faulty_program name)
  add_executable(faulty_${name} ${ARGN})
  set_target_properties(faulty_${name} PROPERTIES OUTPUT_NAME ${name}
                        RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/faulty/bin)
  target_include_directories(faulty_${name} PRIVATE ${TEST_INCLUDES})
  target_compile_definitions(faulty_${name} PRIVATE _GNU_SOURCE)
  target_link_libraries(faulty_${name} PRIVATE hocket_faulty ${CMOCKA_LIBRARY})
endfunction()
hocket_faulty_program(hocket $<TARGET_OBJECTS:tool_objects>)
foreach(f ${EXAMPLES} tests/api/conformance_test.c)
  get_filename_component(stem ${f} NAME_WE)
  hocket_faulty_program(${stem} ${f})
endforeach()
hocket_script_test(fault/fault_test ${PROJECT_BINARY_DIR})

# The programs that scripts run: each NAME_rank.c of these folders, and those listed.
file(GLOB RANK_PROGRAMS CONFIGURE_DEPENDS tests/diagnosis/*_rank.c tests/rdma/*_rank.c
     tests/combinations/*_rank.c tests/recovery/*_rank.c tests/support/*_rank.c)
foreach(f ${RANK_PROGRAMS} tests/cli/bad_calls.c tests/deployment/denied.c tests/support/by_id.c
        bench/rdma/rdma_stream.c)
  get_filename_component(program ${f} NAME_WE)
  add_executable(${program} ${f})
  target_compile_definitions(${program} PRIVATE _GNU_SOURCE)
  target_link_libraries(${program} PRIVATE hocket_static)
endforeach()
target_include_directories(rdma_stream PRIVATE bench)

# FAKE_CPUS. A sanitizer's runtime allows no preload, so the random C programs link it.
target_sources(random_rank PRIVATE tests/support/many_cpus.c)
target_link_libraries(random_rank PRIVATE ${CMAKE_DL_LIBS})
if(NOT HOCKET_SANITIZE)
  add_library(many_cpus SHARED tests/support/many_cpus.c)
  set_target_properties(many_cpus PROPERTIES C_VISIBILITY_PRESET default
                        LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/tests)
  target_compile_definitions(many_cpus PRIVATE _GNU_SOURCE)
  target_link_libraries(many_cpus PRIVATE ${CMAKE_DL_LIBS})
endif()

# Multi-process tests: scripts over the command and the examples.
foreach(script api/run_single_copy security/run_secret
        cli/run_bad_input cli/run_examples cli/run_settings cli/run_test cli/run_tour cli/run_trace
        cli/run_tune deployment/run_containers deployment/run_limits deployment/run_places)
  hocket_script_test(${script} ${PROJECT_BINARY_DIR}/bin)
endforeach()
hocket_script_test(cli/run_many_ranks ${PROJECT_BINARY_DIR}/tests)
hocket_script_test(diagnosis/run_stats_summary ${PROJECT_BINARY_DIR}/bin)
# Each test_NAME.py of these folders is the test run_NAME.
file(GLOB PYTEST_FILES CONFIGURE_DEPENDS tests/deployment/test_*.py tests/diagnosis/test_*.py
     tests/combinations/test_*.py tests/topo/test_*.py tests/recovery/test_spot_hosts.py)
list(FILTER PYTEST_FILES EXCLUDE REGEX "/test_monitor.py$") # `make suite NAME=side-effects` runs it
# The files that import PyTorch share a few processes, see below.
set(imports_torch
    "/test_(torch[^/]*|advice_safety|job_identity|liveness|ray|trace_ddp|trace_steps)\\.py$")
set(torch_files ${PYTEST_FILES})
list(FILTER PYTEST_FILES EXCLUDE REGEX ${imports_torch})
foreach(f ${PYTEST_FILES})
  string(REGEX REPLACE ".*/test_(.*)\\.py$" "run_\\1" name ${f})
  set(label "")
  if(name MATCHES "^run_(why_history|why_lines|spot_hosts)$")
    set(label unsanitized) # Python cannot load a sanitized library
  endif()
  hocket_pytest_tiers(${name} FILES ${f} SHARDS 1 LABEL ${label})
endforeach()
# `make bench NAME=ladder` works, and its rungs agree.
add_test(NAME ladder
         COMMAND ${PROJECT_SOURCE_DIR}/bench/training/ladder --quick --build ${PROJECT_BINARY_DIR})
# `make bench` works, and shared memory and TCP give it the same checksums.
add_test(NAME bench
         COMMAND ${PROJECT_SOURCE_DIR}/bench/collectives/run --build ${PROJECT_BINARY_DIR} --brief
                 -b 4K -e 4K --rounds 1 --settings HOCKET_TRANSPORT=tcp)
hocket_script_test(cli/run_bench_patterns ${PROJECT_BINARY_DIR}/bin)
set_tests_properties(bench run_bench_patterns PROPERTIES LABELS unsanitized)
# The seconds in docs/tour.md are those of an ordinary build.
set_tests_properties(run_tour PROPERTIES LABELS unsanitized)
# Sanitizers need more address space, and more system calls, than they leave.
set_tests_properties(run_limits run_containers PROPERTIES LABELS unsanitized)
if(NOT HOCKET_SANITIZE)
  # They compile the library again, so only the full tier runs them.
  hocket_script_test(packaging/run_consumers ${PROJECT_BINARY_DIR} CONFIGURATIONS full)
  hocket_script_test(packaging/run_make ${PROJECT_BINARY_DIR} CONFIGURATIONS full)
  hocket_pytest(run_install tests/packaging/test_install.py CONFIGURATIONS full)
  hocket_pytest(run_conda tests/packaging/test_conda.py CONFIGURATIONS full)
  hocket_pytest_tiers(run_ci SHARDS 1
                      FILES tests/packaging/test_ci.py tests/packaging/test_suite.py)
endif()

# The tests of the Python package. Those of PyTorch run in a few shards, since each must import it.
file(GLOB python_files CONFIGURE_DEPENDS tests/python/test_*.py)
list(FILTER python_files EXCLUDE REGEX "/test_torch_gpu[^/]*$") # `make gpu-check` runs them
list(FILTER python_files EXCLUDE REGEX "_side_effects.py$") # `make suite NAME=side-effects` runs it
list(PREPEND torch_files ${python_files})
list(FILTER torch_files INCLUDE REGEX ${imports_torch})
list(REMOVE_ITEM python_files ${torch_files})
include(ProcessorCount)
set(ENV{FAKE_CPUS} 0)
ProcessorCount(shards)
if(shards LESS 3)
  set(shards 3)
elseif(shards GREATER 12)
  set(shards 12)
endif()
hocket_pytest_tiers(run_python_torch FILES ${torch_files} SHARDS ${shards} LABEL unsanitized)
hocket_pytest_tiers(run_python FILES ${python_files} SHARDS 1 LABEL unsanitized)
# Files of earlier releases. Those that need PyTorch are left to `make compat`.
hocket_pytest(run_stored_files tests/compat/test_stored_files.py -k "not test_torch")
set_property(TEST run_stored_files PROPERTY LABELS unsanitized)

set_property(TEST ${SLOW_TESTS} APPEND PROPERTY LABELS slow)

# Long tests start first, so that no CPU is idle at the end. A new build has no times to go by.
get_property(long DIRECTORY PROPERTY TESTS)
list(FILTER long INCLUDE REGEX
     "^run_(python|doctor|networks|places|test|why)|^(conformance|death|eager|grow|process)_test$")
set_tests_properties(${long} PROPERTIES COST 50)
list(FILTER long INCLUDE REGEX "^run_python")
set_tests_properties(${long} PROPERTIES COST 100)
set_tests_properties(run_connectivity_slow PROPERTIES COST 75) # a minute, mostly of waiting

# No test chooses by what was tuned on this machine.
get_property(tests DIRECTORY PROPERTY TESTS)
set_property(TEST ${tests} APPEND PROPERTY ENVIRONMENT XDG_CACHE_HOME=${PROJECT_BINARY_DIR}/cache)

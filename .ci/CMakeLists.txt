# SPDX-License-Identifier: Apache-2.0
# The stages of .ci/release, as CTest tests. They have their own project, because most of them
# configure the main one and run its tests.
cmake_minimum_required(VERSION 3.21)
project(release NONE)
enable_testing()

add_test(NAME build COMMAND ${PROJECT_SOURCE_DIR}/stage build
                            "scripts/setup mpi && make test-setup")
set_tests_properties(build PROPERTIES FIXTURES_SETUP build)

# stage(LABEL NAME COMMAND [SHARDS]): a shard runs the shell command with its number in place of {}.
# Keep each under 20 minutes, so that an interruption loses little. An hour counts as a hang.
function(stage label name command)
  if(ARGN)
    foreach(k RANGE 1 ${ARGN})
      string(REPLACE "{}" ${k} shard "${command}")
      stage(${label} ${name}.${k} "${shard}")
    endforeach()
  elseif(label STREQUAL LABEL)
    set(script [[commit=$(git describe --always --dirty)
                 "$0" "$1" "$2" && echo "$commit" > "$1.passed"]])
    add_test(NAME ${name} COMMAND sh -c "${script}" ${PROJECT_SOURCE_DIR}/stage ${name} ${command})
    set_tests_properties(${name} PROPERTIES LABELS ${label} RUN_SERIAL ON TIMEOUT 3600
                         FIXTURES_REQUIRED build)
  endif()
endfunction()

# ---- Before a release. Sweeps are sampled by the run's seed, unless the command says otherwise.

set(all "HOCKET_TEST_SAMPLE=all")
set(seed "--seed $HOCKET_TEST_SAMPLE")
set(torch_2_14 "HOCKET_TORCH=2.14.1 make test-setup BUILD=build-torch-2.14 && \
    tests/run_python.sh build-torch-2.14 -k torch") # a CUDA build, which has 5 GB

stage(release compat "${all} make compat")
stage(release lint "${all} make lint")
stage(release lint-extension "make lint-extension")
stage(release readme "tests/packaging/readme.py build")
stage(release packages "${all} make wheel")
stage(release aarch64 "make aarch64")
stage(release check "make check-full CTEST_FLAGS='-E run_python -I {},,3'" 3)
stage(release python "${all} tests/run_python.sh build --shard={}/5 tests/python \
    tests/diagnosis/{test_advice_safety,test_torch_why_servers,test_trace_ddp,test_trace_steps}.py"
      5)
stage(release cpus "make check FAKE_CPUS=16")
stage(release fallback "tests/run_fallback.sh build")
stage(release asan "make asan CTEST_FLAGS='-C slow'")
stage(release tsan "make tsan")
stage(release asan-extension "make asan-extension")
stage(release fuzz "make fuzz-check")
stage(release model "make model")
stage(release exhaustive.deaths "${all} ROUNDS=1000 build/tests/death_test")
stage(release exhaustive.refusals "${all} build/tests/refusals_test all")
stage(release exhaustive.grow "${all} build/tests/grow_test all")
stage(release faults "make faults ARGS=--quick")
stage(release recovery "make recovery torchft ARGS=--quick")
stage(release spot-hosts "make spot-hosts ARGS='--spot-jobs 4'")
stage(release frameworks "make frameworks")
stage(release lab "make lab-check")
stage(release latency "make latency-check ARGS=--quick")
stage(release wire "make wire ARGS=--quick")
stage(release gradient-wire.text "${all} make gradient-wire ARGS='--only frameworks text'")
stage(release gradient-wire.images "${all} make gradient-wire ARGS='--only images'")
# 20 new faults cannot show a rate of 98 %, but none may blame an innocent rank.
stage(release why "make why-check ARGS=--quick && \
    make why-check ARGS=\"--quick ${seed} --outliers 2\" && \
    tests/campaigns/why_links --quick --no-rates ${seed}")
stage(release monitoring "make monitoring ARGS='-k \"promtool or recovered or page\"'")
stage(release doctor "${all} make doctor-check")
stage(release show "make show-check")
stage(release side-effects "make side-effects ARGS=--quick")
stage(release rdma "make rdma-check ARGS=--quick")
stage(release gpu "make gpu-check")
stage(release jax "make jax-check ARGS=--quick")
stage(release clusters "make clusters ARGS=--quick")
stage(release clients "make clients ARGS=--quick")
stage(release torch-suite "make torch-suite ARGS=--quick")
stage(release torch-differential "make torch-differential ARGS=\"--programs 40 ${seed}\"")
stage(release torch-progress "make torch-progress ARGS=\"${seed}\"")
stage(release torch-versions "make torch-versions ARGS=--quick")
stage(release torch-cuda-build "${torch_2_14} --shard=$((HOCKET_TEST_SAMPLE % 40 + 1))/40")
# Lines come from CPython's frames. These have Python 3.9, and for the native backend 3.10 and 3.14.
stage(release python-versions "PYTEST_ADDOPTS='-k \"mismatch or SIGINT-hocket\"' \
    make torch-versions ARGS='2.7 2.9 2.10 --tests why_lines'")

# ---- The whole of what is sampled above. These see HOCKET_TEST_SAMPLE=all.

stage(campaigns aarch64 "make aarch64")
stage(campaigns fallback "tests/run_fallback.sh build")
stage(campaigns asan "make asan CTEST_FLAGS='-I {},,4'" 4)
stage(campaigns tsan "make tsan CTEST_FLAGS='-I {},,3'" 3)
stage(campaigns asan-extension "PYTEST_ADDOPTS=--shard={}/8 make asan-extension" 8)
stage(campaigns fuzz "make fuzz-check")
stage(campaigns model "make model ARGS='--large --shard={}/3'" 3)
stage(campaigns faults.1 "make faults ARGS='--killed 200 --stopped 24 --cut 24 --crashed 36'")
stage(campaigns faults.2 "make faults ARGS='--calm 40 --paused 40 --suspended 20 --outage 40'")
stage(campaigns recovery "make recovery ARGS='tests/recovery/test_ddp_campaign.py --shard={}/3'" 3)
stage(campaigns spot-hosts "make spot-hosts ARGS=--shard={}/5" 5)
stage(campaigns torchft "make torchft ARGS=--shard={}/2" 2)
stage(campaigns lab "make lab-check")
stage(campaigns latency "PYTEST_ADDOPTS=--shard={}/2 make latency-check ARGS=programs" 2)
stage(campaigns latency.3 "make latency-check ARGS='links groups failures why'")
stage(campaigns latency.4 "make latency-check ARGS=contract")
stage(campaigns firewalls "make firewalls")
# The losses and bytes do not depend on the rate of the links.
stage(campaigns wire.digits "make wire ARGS='--rate 1gbit --tasks digits'")
stage(campaigns wire.text "make wire ARGS='--rate 1gbit --tasks text'")
stage(campaigns why.ranks "make why-check")
stage(campaigns why.links "set -x && tests/campaigns/why_links --no-rates --seed $RANDOM")
stage(campaigns monitoring "make monitoring")
stage(campaigns show "make show-check")
stage(campaigns side-effects "make side-effects")
stage(campaigns rdma "make rdma-check ARGS=--shard={}/4" 4)
stage(campaigns gpu "make gpu-check CUDA_TORCH=1")
stage(campaigns jax "make jax-check JAX=0.12.2 ARGS=--shard={}/3" 3)
stage(campaigns jax.oldest "JAX_PROGRAMS=100 make jax-check JAX=0.10.2")
stage(campaigns jax.netket "make jax-check ARGS=--netket")
stage(campaigns clusters "make clusters ARGS=--shard={}/2" 2)
stage(campaigns clients "make clients ARGS=--shard={}/13" 13)
stage(campaigns torch-suite.3 "make torch-suite ARGS='--ranks 3'")
stage(campaigns torch-suite.4 "make torch-suite ARGS='--ranks 4'")
stage(campaigns torch-differential "make torch-differential")
stage(campaigns torch-progress "make torch-progress ARGS=\"--late '*/ranks=$(({} + 1))/*'\"" 7)
stage(campaigns torch-versions "make torch-versions ARGS=--shard={}/4" 4)
stage(campaigns torch-cuda-build "${torch_2_14} --shard={}/6" 6)
stage(campaigns python-versions # 2.16 adds Python 3.15, but has 5 GB
      "make torch-versions ARGS='2.7 2.9 2.10 2.16 --tests why_lines --shard={}/4'" 4)

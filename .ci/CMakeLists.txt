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
stage(release lint "${all} make lint && make suite NAME=linters")
stage(release lint-extension "make suite NAME=lint-extension")
stage(release readme "tests/packaging/readme.py build")
stage(release packages "${all} make wheel")
stage(release aarch64 "make suite NAME=aarch64")
stage(release check "make check-full CTEST_FLAGS='-E run_python -I {},,3'" 3)
stage(release python "${all} tests/run_python.sh build --shard={}/5 tests/python \
    tests/diagnosis/{test_advice_safety,test_torch_why_servers,test_trace_ddp,test_trace_steps}.py"
      5)
stage(release cpus "make check FAKE_CPUS=16")
stage(release fallback "tests/run_fallback.sh build")
stage(release asan "make suite NAME=asan CTEST_FLAGS='-C slow'")
stage(release tsan "make suite NAME=tsan")
stage(release asan-extension "make suite NAME=asan-extension")
stage(release fuzz "make suite NAME=fuzz")
stage(release model "make suite NAME=model")
stage(release exhaustive.deaths "${all} ROUNDS=1000 build/tests/death_test")
stage(release exhaustive.refusals "${all} build/tests/refusals_test all")
stage(release exhaustive.grow "${all} build/tests/grow_test all")
stage(release faults "make suite NAME=faults ARGS=--quick")
stage(release recovery
      "make suite NAME=recovery ARGS=--quick && make suite NAME=torchft ARGS=--quick")
stage(release spot-hosts "make suite NAME=spot-hosts ARGS='--spot-jobs 4'")
stage(release frameworks "make suite NAME=frameworks")
stage(release lab "make suite NAME=lab")
stage(release latency "make suite NAME=latency ARGS=--quick")
stage(release wire "make bench NAME=wire ARGS=--quick")
stage(release gradient-wire.text "${all} make gradient-wire ARGS='--only frameworks text'")
stage(release gradient-wire.images "${all} make gradient-wire ARGS='--only images'")
# 20 new faults cannot show a rate of 98 %, but none may blame an innocent rank.
stage(release why "make suite NAME=why ARGS=--quick && \
    make suite NAME=why ARGS=\"--quick ${seed} --outliers 2\" && \
    tests/campaigns/why_links --quick --no-rates ${seed}")
stage(release monitoring "make suite NAME=monitoring ARGS='-k \"promtool or recovered or page\"'")
stage(release doctor "${all} make suite NAME=doctor")
stage(release show "make suite NAME=show")
stage(release side-effects "make suite NAME=side-effects ARGS=--quick")
stage(release rdma "make rdma-check ARGS=--quick")
stage(release gpu "make gpu-check")
stage(release jax "make suite NAME=jax ARGS=--quick")
stage(release clusters "make clusters ARGS=--quick")
stage(release clients "make suite NAME=clients ARGS=--quick")
stage(release torch-suite "make suite NAME=torch-suite ARGS=--quick")
stage(release torch-differential
      "make suite NAME=torch-differential ARGS=\"--programs 40 ${seed}\"")
stage(release torch-progress "make suite NAME=torch-progress ARGS=\"${seed}\"")
stage(release torch-versions "make torch-versions ARGS=--quick")
stage(release torch-cuda-build "${torch_2_14} --shard=$((HOCKET_TEST_SAMPLE % 40 + 1))/40")
# Lines come from CPython's frames. These have Python 3.9, and for the native backend 3.10 and 3.14.
stage(release python-versions "PYTEST_ADDOPTS='-k \"mismatch or SIGINT-hocket\"' \
    make torch-versions ARGS='2.7 2.9 2.10 --tests why_lines'")

# ---- The whole of what is sampled above. These see HOCKET_TEST_SAMPLE=all.

stage(campaigns aarch64 "make suite NAME=aarch64")
stage(campaigns fallback "tests/run_fallback.sh build")
stage(campaigns asan "make suite NAME=asan CTEST_FLAGS='-I {},,4'" 4)
stage(campaigns tsan "make suite NAME=tsan CTEST_FLAGS='-I {},,3'" 3)
stage(campaigns asan-extension "PYTEST_ADDOPTS=--shard={}/8 make suite NAME=asan-extension" 8)
stage(campaigns fuzz "make suite NAME=fuzz")
stage(campaigns model "make suite NAME=model ARGS='--large --shard={}/3'" 3)
stage(campaigns faults.1
      "make suite NAME=faults ARGS='--killed 200 --stopped 24 --cut 24 --crashed 36'")
stage(campaigns faults.2
      "make suite NAME=faults ARGS='--calm 40 --paused 40 --suspended 20 --outage 40'")
stage(campaigns recovery
      "make suite NAME=recovery ARGS='tests/recovery/test_ddp_campaign.py --shard={}/3'" 3)
stage(campaigns spot-hosts "make suite NAME=spot-hosts ARGS=--shard={}/5" 5)
stage(campaigns torchft "make suite NAME=torchft ARGS=--shard={}/2" 2)
stage(campaigns lab "make suite NAME=lab")
stage(campaigns latency "PYTEST_ADDOPTS=--shard={}/2 make suite NAME=latency ARGS=programs" 2)
stage(campaigns latency.3 "make suite NAME=latency ARGS='links groups failures why'")
stage(campaigns latency.4 "make suite NAME=latency ARGS=contract")
stage(campaigns firewalls "make firewalls")
# The losses and bytes do not depend on the rate of the links.
stage(campaigns wire.digits "make bench NAME=wire ARGS='--rate 1gbit --tasks digits'")
stage(campaigns wire.text "make bench NAME=wire ARGS='--rate 1gbit --tasks text'")
stage(campaigns why.ranks "make suite NAME=why")
stage(campaigns why.links "set -x && tests/campaigns/why_links --no-rates --seed $RANDOM")
stage(campaigns monitoring "make suite NAME=monitoring")
stage(campaigns show "make suite NAME=show")
stage(campaigns side-effects "make suite NAME=side-effects")
stage(campaigns rdma "make rdma-check ARGS=--shard={}/4" 4)
stage(campaigns gpu "make gpu-check CUDA_TORCH=1")
stage(campaigns jax "make suite NAME=jax JAX=0.12.2 ARGS=--shard={}/3" 3)
stage(campaigns jax.oldest "JAX_PROGRAMS=100 make suite NAME=jax JAX=0.10.2")
stage(campaigns jax.netket "make suite NAME=jax ARGS=--netket")
stage(campaigns clusters "make clusters ARGS=--shard={}/2" 2)
stage(campaigns clients "make suite NAME=clients ARGS=--shard={}/13" 13)
stage(campaigns torch-suite.3 "make suite NAME=torch-suite ARGS='--ranks 3'")
stage(campaigns torch-suite.4 "make suite NAME=torch-suite ARGS='--ranks 4'")
stage(campaigns torch-differential "make suite NAME=torch-differential")
stage(campaigns torch-progress
      "make suite NAME=torch-progress ARGS=\"--late '*/ranks=$(({} + 1))/*'\"" 7)
stage(campaigns torch-versions "make torch-versions ARGS=--shard={}/4" 4)
stage(campaigns torch-cuda-build "${torch_2_14} --shard={}/6" 6)
stage(campaigns python-versions # 2.16 adds Python 3.15, but has 5 GB
      "make torch-versions ARGS='2.7 2.9 2.10 2.16 --tests why_lines --shard={}/4'" 4)

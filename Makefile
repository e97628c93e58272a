# hocket: one front door. `make` builds the library, the `hocket` command and the examples. It needs
# a C compiler, CMake and Ninja, and installs nothing. What needs more, such as `make demo` and
# `make check`, installs it (Debian, root or sudo); with NO_INSTALL=1 it names the packages instead.
BUILD ?= build
JOBS ?= $(shell FAKE_CPUS=0 nproc)
CMAKE_FLAGS ?=
CMAKE_TARGET = all
PREFIX ?= /usr/local
export CTEST_OUTPUT_ON_FAILURE = 1

# Quotes a path for the shell. A leading ~/ still expands.
quote = $(subst '~/,~/','$(subst ','\'',$(1))')
BUILD_DIR = $(call quote,$(BUILD))

MORE = $(filter-out all install demo,$(MAKECMDGOALS))
DEMO = $(filter demo,$(MAKECMDGOALS))
SETUP = $(if $(MORE)$(DEMO),scripts/setup $(if $(MORE),,demo),NO_INSTALL=1 scripts/setup build)
# After the first `make check` every `make` builds the tests too.
NEED_TESTS = check check-slow check-full test-programs bless rdma-check gpu-check show-check \
	pictures doctor-check benchmarks recovery why-check jax-check latency-check \
	torch-differential torch-progress recovery-loops spot-hosts asan-extension verdicts
TESTS = $(if $(filter $(NEED_TESTS),$(MAKECMDGOALS)),-DHOCKET_TESTS=ON)
# CMake reads this only for a new build folder. A later change would compile everything again.
LAUNCHER = CMAKE_C_COMPILER_LAUNCHER="$${CMAKE_C_COMPILER_LAUNCHER-$$(command -v ccache)}"
# So that builds in different folders share their objects.
export CCACHE_NOHASHDIR = 1

# These goals, and any with ARGS=--quick, run a sample of the large sweeps. HOCKET_TEST_SAMPLE=N
# selects another sample, and HOCKET_TEST_SAMPLE=all runs every combination.
SAMPLED = $(filter check check-slow asan ubsan tsan asan-extension aarch64 --quick, \
	$(MAKECMDGOALS) $(ARGS))
ifneq ($(filter check-full,$(MAKECMDGOALS)),)
override HOCKET_TEST_SAMPLE := all
else ifndef HOCKET_TEST_SAMPLE
HOCKET_TEST_SAMPLE := $(if $(SAMPLED),0,all)
else ifeq ($(shell echo $(call quote,$(HOCKET_TEST_SAMPLE)) | grep -xE 'all|[0-9]+'),)
$(error HOCKET_TEST_SAMPLE=$(HOCKET_TEST_SAMPLE): give a number, or all)
endif
export HOCKET_TEST_SAMPLE
# Many tests mostly wait.
TEST_JOBS ?= $(shell echo $$((2 * $(JOBS))))
PYTEST = scripts/python $(BUILD_DIR) --pytest && tests/run_python.sh $(BUILD_DIR)

.PHONY: all setup demo check check-full python wheel torch-suite clients asan ubsan tsan sanitized \
	bench faults ladder lab lab-check wire show-check aarch64 model install tidy fmt bless fuzz \
	docs docs-check pictures lint lint-extension clean compat benchmarks torch-differential sweep \
	rdma-check gpu-check doctor-check why-check test-programs clusters recovery asan-extension \
	test-python test-setup fuzz-check recovery-loops torchft jax-check side-effects torch-versions \
	spot-hosts latency-check gradient-wire check-slow firewalls wheel-check torch-progress \
	frameworks monitoring verdicts

all: setup
	@$(LAUNCHER) cmake -S . -B $(BUILD_DIR) -G Ninja $(TESTS) $(CMAKE_FLAGS) > $(BUILD_DIR).log 2>&1 \
		|| { cat $(BUILD_DIR).log; exit 1; }
	@rm -f $(BUILD_DIR).log
	@cmake --build $(BUILD_DIR) -j $(JOBS) --target $(CMAKE_TARGET)

setup:
	@$(SETUP)

# On a terminal Ninja overwrites one line. Elsewhere it would print hundreds.
demo: setup
	@if [ -t 1 ]; then $(MAKE) -s -o setup all; \
		else output=$$($(MAKE) -s -o setup all) || { echo "$$output"; exit 1; }; fi
	@examples/demo $(BUILD_DIR)

# check-slow runs the expensive tests that CI adds to check. check-full runs both, and every case of
# their sweeps. The timeout only guards against hangs. With FAKE_CPUS=N, each process sees N CPUs.
check check-slow check-full: test-setup
	@$(if $(FAKE_CPUS),preload=$$(realpath -e $(BUILD_DIR)/tests/libmany_cpus.so) && \
		LD_PRELOAD=$$preload) tests/run $(BUILD_DIR) -j $(TEST_JOBS) \
		--timeout $(if $(filter all,$(HOCKET_TEST_SAMPLE)),5400,900) \
		$(if $(filter check-slow,$@),-L slow) $(CTEST_FLAGS)

# The Python environment is set up during the build, since most of that uses one CPU.
test-setup: setup
	@$(MAKE) --no-print-directory -j 2 -o setup test-programs test-python

test-programs: all

# Python cannot load a sanitized library.
test-python: setup
	@scripts/python $(BUILD_DIR) $$(echo $(call quote,$(CMAKE_FLAGS)) \
		| grep -qsE 'HOCKET_SANITIZE(:STRING)?=[a-z]' - $(BUILD_DIR)/CMakeCache.txt \
		&& echo --pytest || echo --if-needed)

# `make asan GOAL=test-programs` only builds.
# The tests know from the compiler that they are sanitized, and take fewer combinations.
# With CCACHE_BASEDIR, clones share the objects too.
sanitized: export CCACHE_BASEDIR = $(CURDIR)
sanitized:
	@$(MAKE) --no-print-directory $(or $(GOAL),check) BUILD=build-$(NAME) \
		CMAKE_FLAGS="-DHOCKET_SANITIZE=$(SANITIZE)" \
		CTEST_FLAGS="-LE unsanitized $(CTEST_FLAGS)"

asan ubsan:
	@$(MAKE) --no-print-directory sanitized NAME=asan SANITIZE=address,undefined
tsan:
	@$(MAKE) --no-print-directory sanitized NAME=tsan SANITIZE=thread CMAKE_TARGET=thread_tests \
		CTEST_FLAGS="-L threads $(CTEST_FLAGS)"

# The tests of the PyTorch extension, which is built with ASan and UBSan.
asan-extension: all test-python
	@tests/run_extension_sanitized.sh $(BUILD_DIR) $(ARGS)

# make bench [BASE=rev] [ARGS="--op all_gather -n 4"] [ARGS="--only patterns --tcp"]: compares
# collectives and call patterns with Open MPI, MPICH and Intel MPI, or with another revision.
bench: all
	@$(if $(BASE),,scripts/setup python || true) # what is missing is left out
	@bench/collectives/run --build $(BUILD_DIR) $(if $(BASE),--base $(BASE)) $(ARGS)

# make sweep [ARGS="numpy c/shm --cpu-time"]: times each feature through each interface, compared
# with MPI, mpi4py or Gloo. PyTorch between hosts needs root.
sweep: all
	@scripts/setup python lab
	@bench/interfaces/sweep --build $(BUILD_DIR) $(ARGS)

# make benchmarks [ARGS="tcp pytorch"]: measures again, and rewrites the figures of
# docs/benchmarks.md and the README. Needs root and an idle machine.
benchmarks: all
	@scripts/setup bench
	@bench/regenerate --build $(BUILD_DIR) $(ARGS)

# make verdicts [ARGS="rates traces links faults"]: what the link probe, `hocket doctor`, `top` and
# `why` conclude from live measurements, beside the expected figures. Needs root and an idle
# machine.
verdicts: all test-python
	@scripts/setup faults
	@bench/verdicts/run $(BUILD_DIR) $(ARGS)

# make ladder [LADDER_ARGS="--rounds 2 --parts rungs,overlap"]: what each way of reducing gradients
# gives, by wall clock (docs/guides/buckets.md).
ladder: all
	@cmake --build $(BUILD_DIR) --target ladder
	@bench/training/ladder --build $(BUILD_DIR) $(LADDER_ARGS)

# A cluster of network namespaces with shaped links; needs root. lab-check: only the checks of
# results and bytes.
lab: all
	@scripts/setup lab
	@bench/collectives/lab --build $(BUILD_DIR) $(ARGS)

lab-check: all
	@scripts/setup lab
	@bench/collectives/lab --build $(BUILD_DIR) --quick

# make wire [ARGS=--quick]: trains two models over links of 100 Mbit/s, with and without what makes
# that faster (docs/guides/slow-networks.md). Needs root.
wire: all
	@scripts/setup lab
	@bench/training/wire --build $(BUILD_DIR) $(ARGS)

# make gradient-wire [ARGS="--only frameworks text images lowrank"]: Lightning, Trainer and
# pretrained models train with HOCKET_GRADIENT_WIRE. Needs root and Hugging Face.
gradient-wire: all
	@scripts/setup lab
	@scripts/with_torch $(BUILD_DIR) tests/training/gradient_wire.py $(BUILD_DIR) $(ARGS)

# make faults [ARGS=--quick]: kills, stops and cuts off ranks of running jobs, and checks what the
# others report.
faults: all
	@scripts/setup faults
	@tests/campaigns/run --build $(BUILD_DIR) $(ARGS)

# make firewalls [ARGS=--quick]: runs jobs on emulated hosts behind firewalls and proxies. Needs
# root.
firewalls: all test-python
	@scripts/setup faults
	@$(if $(filter --quick,$(ARGS)),,HOCKET_TEST_SAMPLE=all) \
		tests/run_python.sh $(BUILD_DIR) tests/firewalls $(ARGS:--quick=)

# make latency-check [ARGS="--quick contract why"]: runs tests between emulated hosts with a round
# trip of 40 ms. Needs root.
latency-check: all test-python
	@scripts/setup faults
	@tests/latency/run $(BUILD_DIR) $(ARGS:--quick=)

# make clusters [ARGS="--quick slurm ray"]: starts Slurm, Open MPI, MPICH and Ray on emulated hosts,
# runs jobs under them, and replays a Kubernetes start-up. Needs root.
clusters: all
	@scripts/setup clusters
	@tests/clusters/run $(BUILD_DIR) $(ARGS)

# make recovery [ARGS="--quick kills"]: kills, stops and partitions ranks of jobs that shrink and
# grow, and checks that they continue correctly; without ARGS also DDP jobs. Partitions need root.
recovery: all
	@$(PYTEST) -s tests/recovery/test_campaign.py $(ARGS)
	@$(if $(ARGS),,scripts/python $(BUILD_DIR) --if-needed && \
		$(PYTEST) -s tests/recovery/test_ddp_campaign.py)

# make spot-hosts [ARGS="--spot-jobs 10 --spot-api numpy"]: jobs on emulated hosts in two sites get
# kills, notices, silences and joins at random times. Needs root.
spot-hosts: all test-python
	@scripts/setup lab
	@tests/run_python.sh $(BUILD_DIR) tests/recovery/test_spot_campaign.py $(ARGS)

# 300 random training loops lose a rank each, and must end with the weights of an undisturbed run.
recovery-loops: all test-python
	@HOCKET_TEST_SAMPLE=all tests/run_python.sh $(BUILD_DIR) \
		tests/python/test_torch_recovery_loops.py $(ARGS)

# make torchft [ARGS=--quick]: hocket.torchft under torchft, whose HSDP must survive 20 kills.
torchft: all
	@scripts/with_torch $(BUILD_DIR) tests/torchft/main.py $(BUILD_DIR) -s $(ARGS)

# make frameworks [ARGS="newest -k notice"]: Transformers, Lightning and Accelerate lose ranks, in
# the newest and an older release. Needs root and Hugging Face.
frameworks: all
	@scripts/setup faults
	@scripts/with_torch $(BUILD_DIR) tests/frameworks/main.py $(ARGS)

# make jax-check [ARGS=--quick] [JAX="0.12.2"]: hocket.jax against Gloo, newest and oldest release.
jax-check: all
	@scripts/setup python lab
	@JAX="$(JAX)" tests/jax/check $(BUILD_DIR) $(ARGS)

# make why-check [ARGS=--quick]: injects 300 faults, and checks what `hocket why` says of each.
# Without ARGS it also runs jobs on real trainers, which it installs.
why-check: all
	@scripts/with_torch $(BUILD_DIR) tests/campaigns/why --build $(BUILD_DIR) $(ARGS)
	@$(if $(ARGS),,$(MAKE) -s test-python && HOCKET_TEST_SAMPLE=all \
		tests/run_python.sh $(BUILD_DIR) tests/python/test_torch_why*.py \
		&& scripts/with_torch $(BUILD_DIR) tests/campaigns/why_trainers.py)

# make monitoring [ARGS="-k hang"]: the alert rules with Prometheus and node_exporter on emulated
# hosts, and `hocket report` on a Trainer job, in a browser. Needs root.
monitoring: all test-python
	@scripts/setup monitoring
	@tests/run_python.sh $(BUILD_DIR) tests/monitoring $(ARGS)

# make side-effects [ARGS=--quick] [PYTHONS='3.9 3.15']: ends 300 jobs on each Python while their
# stacks are taken, and compares processes on hocket with one on Gloo.
PYTHONS ?= 3.9 3.15
side-effects: all test-python
	@HOCKET_TEST_PYTHONS='$(PYTHONS)' tests/run_python.sh $(BUILD_DIR) $(ARGS:--quick=) \
		tests/diagnosis/test_monitor.py tests/python/test_torch_side_effects.py

# Runs `hocket doctor` on planted faults, and 20 times in a row on healthy jobs.
doctor-check: all test-python
	@$(PYTEST) tests/diagnosis/test_doctor.py tests/diagnosis/test_trace_checks.py \
		tests/diagnosis/test_trace_ddp.py --rounds 20 $(ARGS)

# make rdma-check [ARGS=--quick] [ARGS="--remote 'ssh HOST' --address ADDRESS"]: tests the RDMA
# transport on this host's device, or else on Soft-RoCE in two virtual machines.
rdma-check: all
	@tests/rdma/check --build $(BUILD_DIR) $(ARGS)

# make gpu-check [ARGS=--mock]: tests operations on device memory, on this host's GPU or else on the
# mock driver, and says which. Then builds the CUDA example with nvcc, and runs it on a GPU only.
# CUDA_TORCH=1 also installs the CUDA build of PyTorch, and runs it on the mock against Gloo.
gpu-check: all
	@tests/gpu/check --build $(BUILD_DIR) $(ARGS)
	@tests/gpu/cuda_example.sh $(BUILD_DIR)/bin
	@scripts/with_torch $(BUILD_DIR) tests/python/gpu_check.py $(ARGS)
	@$(if $(filter-out 0,$(CUDA_TORCH)),tests/gpu/cuda_torch/run $(BUILD_DIR))

# Opens the pages of `hocket show` and `hocket trace` in a browser, and checks their figures.
show-check: all
	@scripts/with_browser $(BUILD_DIR) -m pytest -p no:cacheprovider -ra tests/cli

# The tests of what depends on the CPU, for aarch64, under qemu.
aarch64:
	@scripts/setup aarch64
	@tests/packaging/aarch64 build-aarch64

# make compat [ARGS="-k trace"]: programs of the last release and files of all, against this
# build (docs/reference/compatibility.md). Needs the git history.
compat: all
	@scripts/setup compat
	@scripts/with_torch $(BUILD_DIR) tests/compat/main.py $(ARGS)

# make model [ARGS=--large]: how ranks share memory on a machine that reorders loads and stores, and
# how they shrink and grow (tests/models).
model:
	@scripts/setup model
	@tests/models/run
	@tests/models/recovery.py $(ARGS)

# make install [PREFIX=/usr/local] [DESTDIR=/tmp/staged]. By ldconfig programs find the library at
# once.
install: all
	@DESTDIR=$(call quote,$(DESTDIR)) cmake --install $(BUILD_DIR) --prefix $(call quote,$(PREFIX))
	-@[ -n $(call quote,$(DESTDIR)) ] || [ "$$(id -u)" != 0 ] || ldconfig

# build/venv: hocket for Python, and CPU torch if it can be had. `make check` sets it up too.
python: setup
	@scripts/python $(BUILD_DIR)

# build/dist: the source distribution and wheels for x86-64 and aarch64, each tried in an empty
# environment.
wheel:
	@scripts/setup wheel
	@scripts/wheel $(BUILD_DIR)

# Builds a wheel with the PyTorch extension, and runs the README's job from it.
wheel-check: all test-python
	@tests/run_python.sh $(BUILD_DIR) tests/packaging/test_wheel.py

# make torch-suite [ARGS="--quick"] [ARGS="--backend gloo"]: PyTorch's own tests of
# torch.distributed (docs/reference/pytorch.md, tests/python/suite).
torch-suite: all
	@scripts/with_torch $(BUILD_DIR) tests/python/suite/suite.py \
		--log $(BUILD_DIR)/torch-suite $(ARGS)

# make torch-versions [ARGS=--quick] [ARGS="2.4 2.9"]: a DDP job and a short set of tests on
# each supported PyTorch release. Needs micromamba or conda.
torch-versions: all test-python
	@tests/packaging/torch_versions.py $(BUILD_DIR) $(ARGS:--quick=)

# make torch-differential [ARGS="--programs 200 --seed 7"]: random programs on Gloo and on hocket.
torch-differential: all
	@scripts/with_torch $(BUILD_DIR) tests/python/differential/main.py $(ARGS)

# make torch-progress [ARGS="--programs 200 --seed 7"] [ARGS="--late '*'"]: whatever ends on Gloo
# must end in its place.
torch-progress: all
	@scripts/with_torch $(BUILD_DIR) tests/python/differential/progress/main.py $(ARGS)

# make clients [ARGS="--quick"]: programs that know gloo only, on hocket in its place
# (bench/frameworks.md).
clients: all
	@scripts/with_torch $(BUILD_DIR) tests/python/clients/clients.py $(BUILD_DIR) $(ARGS)

# Checks the layers, names and lengths that CONTRIBUTING.md asks for.
tidy: all
	@scripts/tidy $(BUILD_DIR)
	@scripts/lint --layers

# Checks every file that is not in .lint-exempt, that the GPU kernels' PTX is current, and that each
# linter rejects a planted fault.
lint:
	@scripts/lint
	@scripts/kernels --check
	@$(PYTEST) tests/packaging/test_lint.py

# Runs clang-tidy on the PyTorch extension.
lint-extension: all
	@scripts/setup lint
	@scripts/with_torch $(BUILD_DIR) scripts/lint_extension.py

# Formats what differs from HEAD.
fmt:
	@scripts/format

# Rewrites golden files from what the code says now; the diff is the review.
bless: all
	@cd $(BUILD_DIR) && BLESS=1 ctest -L golden $(CTEST_FLAGS)

# make fuzz T=plan_text [SECONDS=60]
fuzz:
	@scripts/setup fuzz
	@fuzz/run $(T) $(or $(SECONDS),60)

# Fuzzes every target for SECONDS, or with 2000 inputs in the sampled tier.
fuzz-check:
	@scripts/setup fuzz
	@fuzz/run all $(or $(SECONDS),10)

# Regenerates the reference pages.
docs: all
	@scripts/docs $(BUILD_DIR)/bin/hocket

# Fails on a stale generated page or a broken link, then checks that planted faults are found.
docs-check: all
	@scripts/docs --check $(BUILD_DIR)/bin/hocket
	@scripts/check_links
	@$(PYTEST) tests/packaging/test_docs.py

# Redraws the algorithms, the trace page and `hocket top` in docs/pictures.
pictures: all python
	@scripts/with_browser $(BUILD_DIR) scripts/pictures $(BUILD_DIR)/bin/hocket
	@scripts/with_browser $(BUILD_DIR) tests/cli/test_trace_page.py docs/pictures/trace_page.png
	@scripts/with_browser $(BUILD_DIR) scripts/top_picture $(BUILD_DIR) docs/pictures/top.png

clean:
	@rm -rf build build-*

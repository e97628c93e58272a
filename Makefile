# hocket: one front door. `make` builds the library, the `hocket` command and the examples. It needs
# a C compiler, CMake and Ninja, and installs nothing. What needs more, such as `make demo` and
# `make check`, installs it (Debian, root or sudo); with NO_INSTALL=1 it names the packages instead.
BUILD ?= build
JOBS ?= $(shell nproc)
CMAKE_FLAGS ?=
CMAKE_TARGET = all
PREFIX ?= /usr/local
export CTEST_OUTPUT_ON_FAILURE = 1

# Quotes a path for the shell. A leading ~/ still expands.
quote = $(subst '~/,~/','$(subst ','\'',$(1))')
BUILD_DIR = $(call quote,$(BUILD))

MORE = $(filter-out all install,$(MAKECMDGOALS))
SETUP = $(if $(MORE),scripts/setup,NO_INSTALL=1 scripts/setup build)
# After the first `make check` every `make` builds the tests too.
NEED_TESTS = check test-programs bless rdma-check gpu-check show-check pictures doctor-check \
	benchmarks recovery
TESTS = $(if $(filter $(NEED_TESTS),$(MAKECMDGOALS)),-DHOCKET_TESTS=ON)

.PHONY: all setup demo check python wheel torch-suite clients asan ubsan tsan sanitized bench \
	faults ladder lab lab-check wire show-check aarch64 model install tidy fmt bless fuzz docs \
	docs-check pictures lint lint-extension clean compat benchmarks torch-differential \
	rdma-check gpu-check doctor-check why-check test-programs clusters recovery

all: setup
	@cmake -S . -B $(BUILD_DIR) -G Ninja $(TESTS) $(CMAKE_FLAGS) > $(BUILD_DIR).log 2>&1 \
		|| { cat $(BUILD_DIR).log; exit 1; }
	@rm -f $(BUILD_DIR).log
	@cmake --build $(BUILD_DIR) -j $(JOBS) --target $(CMAKE_TARGET)

setup:
	@$(SETUP)

demo: all
	@examples/demo $(BUILD_DIR)

# Python cannot load a sanitized library. The timeout only guards against hangs.
check: all
	@grep -q '^HOCKET_SANITIZE:STRING=.' $(BUILD_DIR)/CMakeCache.txt \
		|| scripts/python $(BUILD_DIR) --if-needed
	@tests/run $(BUILD_DIR) -j $(JOBS) --timeout 900 $(CTEST_FLAGS)

test-programs: all

# `make asan GOAL=test-programs` only builds.
# Debug information and optimization as usual; the tests know from the compiler that they are
# sanitized and take fewer combinations.
sanitized:
	@$(MAKE) --no-print-directory $(or $(GOAL),check) BUILD=build-$(NAME) \
		CMAKE_FLAGS="-DHOCKET_SANITIZE=$(SANITIZE)" \
		CTEST_FLAGS="-LE unsanitized $(CTEST_FLAGS)"

asan ubsan:
	@$(MAKE) --no-print-directory sanitized NAME=asan SANITIZE=address,undefined
tsan:
	@$(MAKE) --no-print-directory sanitized NAME=tsan SANITIZE=thread CMAKE_TARGET=thread_tests \
		CTEST_FLAGS="-L threads $(CTEST_FLAGS)"

# make bench [BASE=rev] [ARGS="--op all_gather -n 4"] [ARGS="--only patterns --tcp"]: compares
# collectives and call patterns with Open MPI, MPICH and Intel MPI, or with another revision.
bench: all
	@$(if $(BASE),,scripts/setup python || true) # what is missing is left out
	@bench/collectives/run --build $(BUILD_DIR) $(if $(BASE),--base $(BASE)) $(ARGS)

# make benchmarks [ARGS="tcp pytorch"]: measures again, and rewrites the figures of
# docs/benchmarks.md and the README. Needs root and an idle machine.
benchmarks: all
	@scripts/setup bench
	@bench/regenerate --build $(BUILD_DIR) $(ARGS)

# make ladder [LADDER_ARGS="--rounds 2 --parts rungs,overlap"]: what each way of reducing gradients
# gives, by wall clock (docs/train.md).
ladder: all
	@bench/training/ladder --build $(BUILD_DIR) $(LADDER_ARGS)

# A cluster of network namespaces with shaped links; needs root. lab-check: its checks alone, passed
# over where there can be no lab.
lab: all
	@scripts/setup lab
	@bench/collectives/lab --build $(BUILD_DIR) $(ARGS)

lab-check: all
	@scripts/setup lab
	@bench/collectives/lab --build $(BUILD_DIR) --quick || [ $$? = 77 ]

# make wire [ARGS=--quick]: trains two models over links of 100 Mbit/s, with and without what makes
# that faster (docs/slow-networks.md). Needs root; passed over where there can be no lab.
wire: all
	@scripts/setup lab
	@bench/training/wire --build $(BUILD_DIR) $(ARGS) || [ $$? = 77 ]

# make faults [ARGS=--quick]: kills, stops and cuts off ranks of running jobs, and checks what the
# others report.
faults: all
	@scripts/setup faults
	@bench/faults/run --build $(BUILD_DIR) $(ARGS)

# make clusters [ARGS="--quick slurm ray"]: starts Slurm, Open MPI, MPICH and Ray on emulated hosts,
# runs jobs under them, and replays a Kubernetes start-up. Needs root.
clusters: all
	@scripts/setup clusters
	@tests/clusters/run $(BUILD_DIR) $(ARGS)

# make recovery [ARGS="--quick kills"]: kills, stops and partitions ranks of jobs that shrink and
# grow, and checks that they continue correctly; without ARGS also DDP jobs. Partitions need root.
recovery: all
	@tests/recovery/campaign.py $(BUILD_DIR) $(ARGS)
	@$(if $(ARGS),,scripts/with_torch $(BUILD_DIR) tests/recovery/ddp_campaign.py)

# make why-check [ARGS=--quick]: injects 300 faults, and checks what `hocket why` says of each.
why-check: all
	@scripts/with_torch $(BUILD_DIR) bench/faults/why --build $(BUILD_DIR) $(ARGS) || [ $$? = 77 ]

# Runs `hocket doctor` on planted faults, and 20 times in a row on healthy jobs.
doctor-check: all
	@tests/diagnosis/run_doctor.py $(BUILD_DIR)/bin --rounds 20
	@tests/diagnosis/run_trace_checks.py $(BUILD_DIR)/bin --healthy 20

# make rdma-check [ARGS=--quick] [ARGS="--remote 'ssh HOST' --address ADDRESS"]: tests the RDMA
# transport on this host's device, or else on Soft-RoCE in two virtual machines.
rdma-check: all
	@tests/rdma/check --build $(BUILD_DIR) $(ARGS)

# make gpu-check [ARGS=--mock]: tests operations on device memory, on this host's GPU or else on the
# mock driver, and says which. Then builds the CUDA example with nvcc, and runs it on a GPU only.
gpu-check: all
	@tests/gpu/check --build $(BUILD_DIR) $(ARGS)
	@tests/gpu/cuda_example.sh $(BUILD_DIR)/bin
	@scripts/with_torch $(BUILD_DIR) python/tests/gpu_check.py $(ARGS)

# Opens the pages of `hocket show` and `hocket trace` in a browser, and checks their figures.
show-check: all
	@scripts/with_browser $(BUILD_DIR) tests/cli/run_show.py $(BUILD_DIR)
	@scripts/with_browser $(BUILD_DIR) tests/cli/run_trace_page.py $(BUILD_DIR)

# The tests of what depends on the CPU, for aarch64, under qemu.
aarch64:
	@scripts/setup aarch64
	@tests/packaging/aarch64 build-aarch64

# make compat [ARGS="-k trace"]: programs, binaries and files of earlier releases, against this
# build (docs/compatibility.md). Needs the git history.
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

# make torch-suite [ARGS="--quick"] [ARGS="--backend gloo"]: PyTorch's own tests of
# torch.distributed (docs/torch.md, python/suite).
torch-suite: all
	@scripts/with_torch $(BUILD_DIR) python/suite/suite.py --log $(BUILD_DIR)/torch-suite $(ARGS)

# make torch-differential [ARGS="--programs 200 --seed 7"]: random programs on Gloo and on hocket.
torch-differential: all
	@scripts/with_torch $(BUILD_DIR) python/differential/main.py $(ARGS)

# make clients [ARGS="--quick"]: programs that know gloo only, on hocket in its place
# (docs/torch.md#tested-frameworks).
clients: all
	@scripts/with_torch $(BUILD_DIR) python/clients/clients.py $(BUILD_DIR) $(ARGS)

tidy: all
	@scripts/tidy $(BUILD_DIR)

# Checks every file that is not in .lint-exempt, then that each linter rejects a planted fault.
lint:
	@scripts/lint
	@tests/packaging/lint_test.py

lint-extension: all
	@scripts/setup lint
	@scripts/with_torch $(BUILD_DIR) scripts/lint_extension.py

fmt:
	@scripts/format

# Rewrites golden files from what the code says now; the diff is the review.
bless: all
	@cd $(BUILD_DIR) && BLESS=1 ctest -L golden $(CTEST_FLAGS)

# make fuzz T=plan_text [SECONDS=60]
fuzz: setup
	@fuzz/run $(T) $(or $(SECONDS),60)

docs: all
	@scripts/docs $(BUILD_DIR)/bin/hocket

# Fails on a stale generated page or a broken link, then checks that planted faults are found.
docs-check: all
	@scripts/docs --check $(BUILD_DIR)/bin/hocket
	@scripts/check_links
	@tests/packaging/docs_test.py $(BUILD_DIR)/bin/hocket

# Redraws the algorithms and the trace page in docs/pictures.
pictures: all
	@scripts/with_browser $(BUILD_DIR) scripts/pictures $(BUILD_DIR)/bin/hocket
	@scripts/with_browser $(BUILD_DIR) tests/cli/run_trace_page.py $(BUILD_DIR) \
		docs/pictures/trace_page.png

clean:
	@rm -rf build build-*

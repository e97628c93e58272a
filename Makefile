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
# Only from the command line: WSL, for one, has the host's name in the environment.
ENTRY = $(if $(filter command,$(origin NAME)),$(NAME))
SUITE = BUILD=$(BUILD_DIR) scripts/suite

MORE = $(filter-out all install demo,$(MAKECMDGOALS))
DEMO = $(filter demo,$(MAKECMDGOALS))
SETUP = $(if $(MORE)$(DEMO),scripts/setup $(if $(MORE),,demo),NO_INSTALL=1 scripts/setup build)
# After the first `make check` every `make` builds the tests too.
NEED_TESTS = check check-slow check-full test-programs bless pictures benchmarks
TESTS = $(if $(filter $(NEED_TESTS),$(MAKECMDGOALS)),-DHOCKET_TESTS=ON)
# CMake reads this only for a new build folder. A later change would compile everything again.
LAUNCHER = CMAKE_C_COMPILER_LAUNCHER="$${CMAKE_C_COMPILER_LAUNCHER-$$(command -v ccache)}"
# So that builds in different folders share their objects.
export CCACHE_NOHASHDIR = 1

# These goals and suites, and any with ARGS=--quick, run a sample of the large sweeps.
# HOCKET_TEST_SAMPLE=N selects another sample, and HOCKET_TEST_SAMPLE=all runs every combination.
SAMPLED = $(filter check check-slow asan tsan asan-extension aarch64 --quick, \
	$(MAKECMDGOALS) $(ENTRY) $(ARGS))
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

.PHONY: all setup demo check check-slow check-full test-setup test-programs test-python suite \
	affected bench benchmarks clusters compat firewalls gpu-check gradient-wire rdma-check \
	torch-versions install python wheel tidy lint fmt bless docs docs-check pictures clean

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

# make suite NAME=recovery [ARGS=--quick]: runs a suite of scripts/suites.ini. Without NAME it lists
# the suites and the benchmarks.
suite: $(if $(ENTRY),setup)
	@$(SUITE) suite $(call quote,$(ENTRY)) $(ARGS)

# make affected [BASE=main]: prints the commands of the suites that uncommitted changes can affect,
# or all changes since this branch left BASE.
affected:
	@$(SUITE) affected $(BASE)

# The suites that the manual shows to users.
clusters compat firewalls gpu-check gradient-wire rdma-check torch-versions: setup
	@$(SUITE) suite $(@:-check=) $(ARGS)

# make bench [NAME=sweep] [BASE=rev] [ARGS=...]: runs a benchmark of scripts/suites.ini. The default
# compares collectives with three MPIs, or with another revision.
bench: setup
	@$(SUITE) bench $(call quote,$(or $(ENTRY),collectives)) $(ARGS)

# make benchmarks [ARGS="tcp pytorch"]: measures again, and rewrites the figures of
# docs/benchmarks.md and the README. Needs root and an idle machine.
benchmarks: all
	@scripts/setup bench
	@bench/regenerate --build $(BUILD_DIR) $(ARGS)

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

# Checks the layers, names and lengths that CONTRIBUTING.md asks for.
tidy: all
	@scripts/tidy $(BUILD_DIR)
	@scripts/lint --layers

# Checks every file that is not in .lint-exempt, and that the GPU kernels' PTX is current.
lint:
	@scripts/lint
	@scripts/kernels --check

# Formats what differs from HEAD.
fmt:
	@scripts/format

# Rewrites golden files from what the code says now; the diff is the review.
bless: all
	@cd $(BUILD_DIR) && BLESS=1 ctest -L golden $(CTEST_FLAGS)

# Regenerates the reference pages.
docs: all
	@scripts/docs $(BUILD_DIR)/bin/hocket

# Fails on a stale generated page or a broken link, then checks that planted faults are found.
docs-check: all
	@scripts/docs --check $(BUILD_DIR)/bin/hocket
	@scripts/check_links
	@scripts/python $(BUILD_DIR) --pytest
	@tests/run_python.sh $(BUILD_DIR) tests/packaging/test_docs.py

# Redraws the algorithms, the trace page and `hocket top` in docs/pictures.
pictures: all python
	@scripts/with_browser $(BUILD_DIR) scripts/pictures $(BUILD_DIR)/bin/hocket
	@scripts/with_browser $(BUILD_DIR) tests/cli/test_trace_page.py docs/pictures/trace_page.png
	@scripts/with_browser $(BUILD_DIR) scripts/top_picture $(BUILD_DIR) docs/pictures/top.png

clean:
	@rm -rf build build-*

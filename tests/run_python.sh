#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The tests of the Python package, by the interpreter that `make python` made, on the sources and
# the library of this build. Exit code 77, with the reason, where they cannot run.
# Usage: run_python.sh BUILD [PYTEST_ARGUMENT...]
set -u
build=$(cd "${1:?usage: run_python.sh BUILD}" && pwd)
source=$(cd "$(dirname "$0")/.." && pwd)
skip() { echo "SKIP: all Python tests: $*"; exit 77; }

python=$build/venv/bin/python
[ -x "$python" ] || skip "no $build/venv (make python)"
"$python" -c 'import pytest, numpy' 2> /dev/null || skip "no pytest or NumPy (make python)"
grep -q -e __asan_init -e __tsan_init "$build/libhocket.so" \
    && skip "a sanitized library cannot be loaded by an ordinary interpreter"
. "$source/scripts/python_env.sh"
cd "$source" && exec "$python" -m pytest -p no:cacheprovider -ra --color=no "${@:2}"

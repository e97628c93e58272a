#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Runs pytest by the interpreter that scripts/python made, on the sources, the library and the
# programs of this build. Exit code 77, with the reason, where it cannot run.
# Usage: [HOCKET_TEST_PYTHON=INTERPRETER] run_python.sh BUILD [PYTEST_ARGUMENT...]
set -u
build=$(cd "${1:?usage: run_python.sh BUILD}" && pwd)
source=$(cd "$(dirname "$0")/.." && pwd)
skip() { echo "SKIP: all Python tests: $*"; exit 77; }

python=${HOCKET_TEST_PYTHON:-$build/venv/bin/python}
[ -x "$python" ] || skip "no $build/venv (make python)"
[ -x "$build/venv/bin/pytest" ] || skip "no pytest (make python)"
. "$source/scripts/python_env.sh"
cd "$source" && exec "$python" -m pytest -p no:cacheprovider -ra --color=no "${@:2}"

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Runs the Python tests of computed values and of a group's life again, with the plain kernels and
# the Python backend.
# Usage: run_fallback.sh BUILD [PYTEST_ARGUMENT...]
HOCKET_ISA=ref HOCKET_TORCH_BACKEND=python exec "$(dirname "$0")/run_python.sh" "$@" \
    tests/python/test_{comm,local_sgd,torch}.py \
    tests/python/test_torch_{buffer_lifetime,ddp,edges,ends,life,local_sgd,memory,textbook,wire}.py

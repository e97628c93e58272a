#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Processes on the mock host learn their groups, choose a hierarchical algorithm, and get correct
# results. Usage: run_many_ranks.sh FOLDER_OF_TEST_PROGRAMS
set -eu
output=$(HOCKET_TUNE=off MOCK_HOST='2 2 4 16 32' \
    "$1/mock_host_hocket" perf all_reduce -n 13 -b 64K -e 64K)
echo "$output"
grep -q ' hierarchical_circulant$' <<<"$output"
grep -q 'Out of bounds values : 0 OK' <<<"$output"

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Every operation by every algorithm between processes that fetch all large messages from each
# other's memory. `hocket perf` checks each element.
. "$(dirname "$0")/../support/common.sh"
export HOCKET_SINGLE_COPY=on
runs=0

if why=$(hocket info machine | grep 'single copy not allowed'); then
    echo "SKIP: $why"
    exit 77
fi

# The fallback gives the same results, so only the log tells it from CMA. As a control, a job that
# is denied the system call must try it and log the fallback.
export HOCKET_DEBUG=INFO HOCKET_DEBUG_SUBSYS=SHM
fallback='may not read the memory'
out=$(timeout 60 denied process_vm_readv hocket perf all_gather -n 3 -b 1200000 -e 1200000 2>&1)
code=$?
if [ $code = 77 ]; then
    echo "SKIP: the control with CMA denied: needs seccomp"
elif [ $code != 0 ] || [[ $out != *"$fallback"* ]]; then
    echo "FAIL: with CMA denied: exit code $code; expected 0 and '$fallback': $out"
    exit 1
fi

sizes=(-b 1200000 -e 1200000) # perf repeats a smaller call hundreds of times
[ "${HOCKET_TEST_SAMPLE:-}" != all ] || sizes=(-b 12000 -e 1200000 -f 10)
mapfile -t all < <(hocket info algos |
    awk '/^[a-z_]+$/ {op = $1} /^  [a-z]/ && op != "barrier" {print op, $1}')
while read -r op algo; do
    out=$(timeout 60 hocket perf "$op" -n 3 --algo "$algo" "${sizes[@]}" 2>&1 < /dev/null)
    code=$?
    runs=$((runs + 1))
    [ $code = 0 ] && [[ $out != *"$fallback"* ]] && continue
    fail "$op by $algo: exit code $code; expected 0 and no fallback: $out"
done < <(sample 21 algorithms "${all[@]}")

[ $runs -gt 20 ] || fail "only $runs algorithms"

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# A single flipped bit in one message must make perf, the demo and the conformance suite fail:
# checks that can fail.
# Usage: fault_test.sh BUILD
set -u
faulty=$1/faulty
demo=$(dirname "$0")/../../examples/demo
bad=0
unset HOCKET_FAULT

# detects FAULT TEXT COMMAND...: the command passes without the fault. With it, the command exits
# with code 1 and reports wrong values (TEXT, a basic regex). A crash is no detection.
detects() {
    local fault=$1 text=$2 problem
    shift 2
    if ! "$@" > "$faulty/log" 2>&1 || grep -q -- "$text" "$faulty/log"; then
        problem="fails without a fault"
    else
        HOCKET_FAULT=flip:rank=1,$fault "$@" > "$faulty/log" 2>&1
        local code=$?
        [ $code = 1 ] && grep -q -- "$text" "$faulty/log" && return
        problem="exit code $code; expected 1 and '$text'"
    fi
    echo "FAIL: $*: $problem"
    sed 's/^/    /' "$faulty/log"
    bad=1
}

wrong='Out of bounds values : [1-9][0-9]* FAILED'
for op in all_gather_v reduce_scatter_v all_to_all_v; do
    detects op=1,byte=17 "$wrong" "$faulty/bin/hocket" perf $op -n 2 -b 64 -e 64
done
detects op=3,byte=17 "$wrong" "$faulty/bin/hocket" perf all_reduce -n 2 -b 64 -e 4K -f 4
detects op=3,byte=17 'wrong result' "$faulty/bin/conformance_test" plain
# An exponent bit of a gradient that is not zero, so that the losses change.
detects op=3,byte=9003 'NOT THE SAME' "$demo" "$faulty"
exit $bad

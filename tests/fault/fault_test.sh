#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# A flipped bit or a NaN in one message must make perf, the examples, the demo and the conformance
# suite fail: checks that can fail.
# Usage: fault_test.sh BUILD
set -u
faulty=$1/faulty
examples=$(dirname "$0")/../../examples
bad=0
unset HOCKET_FAULT
# The faults are placed by call number, so the conformance suite must always run the same sample.
export HOCKET_TEST_SAMPLE=0

# detects FAULT TEXT COMMAND...: the command passes without the fault. With it, the command exits
# with code 1 and reports wrong values (TEXT, a basic regex). A crash is no detection.
detects() {
    local fault=$1 text=$2 problem
    shift 2
    if ! "$@" > "$faulty/log" 2>&1 || grep -q -- "$text" "$faulty/log"; then
        problem="fails without a fault"
    else
        HOCKET_FAULT=$fault "$@" > "$faulty/log" 2>&1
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
    detects flip:rank=1,op=1,byte=17 "$wrong" "$faulty/bin/hocket" perf $op -n 2 -b 64 -e 64
done
detects flip:rank=1,op=3,byte=17 "$wrong" "$faulty/bin/hocket" perf all_reduce -n 2 -b 64 -e 4K -f 4
detects flip:rank=1,op=3,byte=17 'wrong result' "$faulty/bin/conformance_test" plain --light
# An exponent bit of a gradient that is not zero, so that the losses change. The demo's jobs of one
# rank have no fault, and `make demo` runs all of it without one.
log=$(HOCKET_FAULT=flip:rank=1,op=3,byte=9003 "$examples/demo" "$faulty" 2>&1)
if [ $? != 1 ] || ! grep -q -- '-n 1: .* ok$' <<< "$log" || [[ $log != *'NOT THE SAME'* ]]; then
    echo "FAIL: the demo: expected exit code 1, and other losses only for several ranks: $log"
    bad=1
fi

detects nan:rank=1,op=3 "$wrong" "$faulty/bin/hocket" perf all_reduce -n 2 -b 64 -e 4K -f 4

# detects_nan CALL TEXT RANKS EXAMPLE [ARGUMENT...]: rank 1 sends NaN in that collective call.
detects_nan() {
    detects "nan:rank=1,op=$1" "$2" \
        "$faulty/bin/hocket" run -n "$3" --timeout 120 -- "$faulty/bin/$4" "${@:5}"
}

detects_nan 1 'sum -*nan' 2 all_reduce
detects_nan 2 'gradients: [1-9]' 2 tensor_parallel
detects_nan 3 'gradients: -*nan' 2 tensor_parallel
detects_nan 1 'inf from the optimum' 2 sharded_optimizer
detects_nan 3 'weights within inf' 4 pipeline
detects_nan 3 'loss -*nan' 2 fault_tolerant --steps 10
detects_nan 3 'loss is not finite' 2 train_digits --epochs 1 --data "$examples/data/digits.csv.gz"
# The root passes the NaN on to all ranks, so that they leave the solver's loop together.
HOCKET_ALGO=all_reduce:reduce_broadcast detects_nan 3 'residuals within inf' 2 solver_cg
# Likewise, since local SGD itself refuses ranks whose weights differ.
HOCKET_ALGO=all_reduce:reduce_broadcast detects_nan 21 'at most inf from' 2 local_sgd
exit $bad

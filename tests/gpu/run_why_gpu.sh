#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The stall warning, the error and `hocket why` name the rank whose CUDA stream hangs.
# shellcheck source=../support/common.sh
. "$(dirname "$0")/../support/common.sh"
export LD_LIBRARY_PATH=$bin/../mock_cuda HOCKET_TIMEOUT=1500ms HOCKET_STALL=500ms

for call in "" send; do
    export HOCKET_FLIGHT_RECORDER=$work/records$call
    mkdir "$HOCKET_FLIGHT_RECORDER"
    expect 1 'HK_TIMEOUT: rank 1: .*earlier work on its CUDA stream' "job $call" \
        hocket run -n 2 -- hung_stream_rank ${call:+"$call"}
    grep -q 'rank 1: .* has waited [0-9]* s for earlier work on its CUDA stream' "$work/out" \
        || fail "no stall warning: $(cat "$work/out")"
    hocket why "$HOCKET_FLIGHT_RECORDER" > "$work/why"
    if ! grep -q '^Rank 1 .* was late' "$work/why" \
        || ! grep -q 'waits for its GPU' "$work/why"; then
        fail "why $call: $(cat "$work/why")"
    fi
done

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The call patterns of `make bench` run, and each detects a wrong result.
# shellcheck source=../support/common.sh
. "$(dirname "$0")/../support/common.sh"

bench=("$source/bench/collectives/run" --build "$bin/.." --out "$work" --rounds 1 --peers none)

expect 0 '^| straggler, 64 B  *|  *[0-9]' "all patterns" "${bench[@]}" --only patterns
patterns=$(sed -n 's/^| \([a-z][a-z0-9_]*\).*/\1/p' "$work/out" | uniq)
expect 0 '^| shift, plain socket' "TCP" "${bench[@]}" --tcp --pattern ping_pong shift_eager
expect 2 'excludes' "options of the other part" "${bench[@]}" --only patterns --op reduce

wrong=$work/wrong_results.so
cc -shared -fPIC -D_GNU_SOURCE -I"$source/include" "$source/tests/cli/wrong_results.c" \
    -o "$wrong" -ldl || fail "cannot build wrong_results.c"
for pattern in $patterns; do
    expect 1 "wrong result of $pattern at 64 bytes" "wrong $pattern" \
        hocket run -n 2 -- env LD_PRELOAD="$wrong" "$bin/patterns" "$pattern" 64
done
expect 1 'wrong result of broadcast' "the driver fails" \
    "${bench[@]}" --pattern broadcast --settings LD_PRELOAD="$wrong"

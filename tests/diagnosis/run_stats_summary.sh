#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The summary of HOCKET_STATS=1 counts zero-copy transfers, and has no such line without any.
# shellcheck source=../support/common.sh
. "$(dirname "$0")/../support/common.sh"

export HOCKET_STATS=1
perf=(hocket perf all_gather -n 2 -b 1M -e 1M --registered)
expect 0 '^  zero-copy: [1-9][0-9]* of the bytes sent$' 'shared buffers' "${perf[@]}"
# The few bytes of perf's own messages are copied.
awk '/^  shm: sent/ { sent = $3 }
     /^  zero-copy:/ { right += $2 <= sent && $2 > sent * 0.99 }
     END { exit right != 2 }' "$work/out" || fail "not the bytes sent: $(cat "$work/out")"
expect 0 '^  tcp: sent [1-9]' 'TCP' "${perf[@]}" --transport tcp
! grep zero-copy "$work/out" || fail "TCP copies all data"

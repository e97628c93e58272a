#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Jobs under the limits that a shell or a batch system sets (`ulimit`): each works, or says which
# limit to raise.
. "$(dirname "$0")/../support/common.sh"

# start RANKS WHICH: the command that starts some ranks of a job, without `hocket run`, which would
# need more than the limits leave it.
start() {
    echo "export HOCKET_RANKS=$1 HOCKET_JOB=limits-$$-$1
        for r in $2; do { HOCKET_RANK=\$r all_reduce; echo exit code \$?; } & done"
}

check soft_descriptors "rank 0 of 8: sum 36, 0 wrong" "ulimit -Sn 20; HOCKET_TIMEOUT=40 \
    HOCKET_ALGO=all_reduce:direct hocket run -n 8 --transport=tcp -- all_reduce"
# Too few to share memory. They may also be too few for TCP.
check descriptors "too few descriptors to share memory" "ulimit -n 16; $(start 4 "0 1 2 3"); wait"
[ "$(grep -c '^exit code 0$' "$work/out")" = 4 ] \
    || { [ "$(grep -c '^exit code 3$' "$work/out")" = 4 ] && grep -q 'ulimit -n' "$work/out"; } \
    || fail "descriptors: neither success nor a clear error on all ranks: $(cat "$work/out")"
# One rank has enough to meet the others, but too few for its connections.
check hard_descriptors "8 exit with 3, 8 ranks blame rank 3: raise \`ulimit -n\` from 16 to 64" \
    "export HOCKET_TRANSPORT=tcp HOCKET_ALGO=all_reduce:direct
    ( $(start 8 "0 1 2 4 5 6 7"); ulimit -n 16; $(start 8 3); wait ) 2>&1 |
    awk -F ': ' '/^rank .: rank 3 /{n++} /^rank 3: /{why = \$NF} /^exit code 3$/{e++}
    END{print e \" exit with 3, \" n \" ranks blame rank 3: \" why}'"
check file_size "rank 0 of 2: sum 3, 0 wrong" "ulimit -f 1000000; hocket run -n 2 -- all_reduce"
check small_file_size "raise \`ulimit -f\`" "ulimit -f 1000; hocket run -n 2 -- all_reduce" 3
# A rank that has closed all that it inherited, as Python's subprocess does.
check inherited "rank 0 of 2: sum 3, 0 wrong" \
    "exec 3< /dev/null; hocket run -n 2 --transport=shm -- bash -c '
    [ \$HOCKET_RANK = 0 ] || for f in /proc/self/fd/*; do n=\${f##*/}
    [ \$n -le 2 ] || eval \"exec \$n>&-\"; done; exec all_reduce'"
check closed_stdio "^exit code 0" "hocket run -n 2 -- sh -c 'head -c 99999 /dev/urandom >&2
    exec all_reduce > /dev/null' <&- >&- 2>&-; echo exit code \$?"
check address_space "raise \`ulimit -v\`" "ulimit -v 150000; hocket run -n 2 -- all_reduce" 3

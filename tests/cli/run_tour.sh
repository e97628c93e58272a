#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Runs every command of docs/tour.md: each block marked "sh" must succeed in all its lines, each
# marked "sh fails" must not. An unmarked block that follows one is its output: each of its lines
# but "..." must be printed, apart from what `mask` hides.
# Usage: run_tour.sh BUILD/bin [DOCUMENT]
set -u
bin=$(cd "${1:?usage: run_tour.sh BUILD/bin [DOCUMENT]}" && pwd)
document=${2:-$(cd "$(dirname "$0")/../.." && pwd)/docs/tour.md}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PATH=$bin:$PATH HOCKET_FLIGHT_RECORDER=$work/records
failures=0
blocks=0
compared=0

# One file a block, named by its line and kind: 00042.runs, 00077.fails. Its output: out.00042
awk -v dir="$work" '
    /^```/ && inside { inside = 0; file = ""; next }
    /^```/ { inside = 1 }
    /^```sh( fails)?$/ {
        file = sprintf("%s/%05d.%s", dir, NR, / fails$/ ? "fails" : "runs"); last = NR; next
    }
    /^```$/ && last { file = sprintf("%s/out.%05d", dir, last) }
    /^```/ { last = 0; next }
    file { print > file }' "$document"

# Hides what differs between runs: hosts, pids, times, and where a signal finds a training job.
mask() {
    sed -E 's/ +/ /g; s/^ //; s/host [^ ,]+,/host HOST,/g; s/pid [0-9]+/pid PID/g
        s/waited [0-9.]+ s/waited TIME/g; s/[0-9]+ of [0-9]+ steps/N steps/
        s/job [0-9a-f]{8}/job JOB/; s/ended [0-9.]+ s ago/ended TIME ago/
        s/noticed by rank [0-9]+/noticed by RANK/; s/^train_digits: [a-z ]+:/train_digits:/
        /waited|noticed/ s/[a-z_]+ (#[0-9]+ )?f(32|64)\[[0-9]+\]( sum)?( #[0-9]+)?/CALL/' "$1"
}

# printed FILE: $work/out has its lines, which the page may have wrapped
printed() {
    local output expected
    output=$(mask "$work/out")
    while IFS= read -r expected; do
        [[ $expected = ... || $output = *"$expected"* ]] && continue
        echo "not printed: $expected"
        return 1
    done < <(mask "$1")
    compared=$((compared + 1))
}

for block in "$work"/[0-9][0-9][0-9][0-9][0-9].*; do
    [ -e "$block" ] || continue
    blocks=$((blocks + 1))
    line=$((10#$(basename "${block%.*}")))
    (cd "$work" && exec timeout 100 bash -e "$block") > "$work/out" 2>&1 < /dev/null
    code=$?
    output=$work/out.$(basename "${block%.*}")
    case $block in
        *.runs) [ $code = 0 ] ;;
        # For the reason told: a communicator that failed, a rank that was killed.
        *) [ $code = 3 ] || [ $code = 137 ] ;;
    esac && { [ ! -e "$output" ] || printed "$output"; } && continue
    failures=$((failures + 1))
    echo "FAIL: line $line, exit code $code: $(head -n 2 "$block")"
    tail -n 12 "$work/out"
done

[ $blocks -gt 0 ] || { echo "FAIL: no commands in $document"; exit 1; }
[ $compared -gt 0 ] || { echo "FAIL: no output of $document was confirmed"; exit 1; }
[ $failures = 0 ] && echo "$blocks blocks ran as told, and $compared printed what the page shows" \
    || echo "$failures of $blocks blocks failed"
exit $((failures > 0))

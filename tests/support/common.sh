# SPDX-License-Identifier: Apache-2.0
# Sourced first by a test script whose argument is BUILD/bin. Sets $bin, $source and the temporary
# folder $work, and puts $bin and the test programs on the PATH. The script fails at its exit if it
# has called `fail`, so any other EXIT trap must end with `finish`.
# shellcheck shell=bash
set -u
bin=$(cd "${1:?usage: $0 BUILD/bin}" && pwd) || exit 2
source=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
work=$(mktemp -d)
failures=0
export LC_ALL=C PATH=$bin:${bin%/*}/tests:$PATH
unset HOCKET_RANK HOCKET_RANKS HOCKET_JOB RANK WORLD_SIZE MASTER_ADDR MASTER_PORT

finish() {
    rm -rf "$work"
    [ $failures = 0 ] || exit 1
}
trap finish EXIT

fail() { echo "FAIL: $*"; failures=$((failures + 1)); }

# sample COUNT SALT ITEM...: prints so many of the items, or all in the full tier (sample.py).
sample() {
    if [ "${HOCKET_TEST_SAMPLE:-}" = all ]; then
        printf '%s\n' "${@:3}"
        return
    fi
    local item
    for item in "${@:3}"; do
        echo "$(md5sum <<< "${HOCKET_TEST_SAMPLE:-0} $2 $item") $item"
    done | sort | head -n "$1" | cut -d ' ' -f 4-
}

# expect CODE TEXT NAME COMMAND...: checks the exit code, and that the output, which stays in
# $work/out, matches the basic regex TEXT.
expect() { expect_output "$@"; } # a script may redefine it to check more
expect_output() {
    timeout 60 "${@:4}" > "$work/out" 2>&1 < /dev/null
    local code=$?
    [ $code = "$1" ] || fail "$3: exit code $code, not $1: $(tail "$work/out")"
    [ -z "$2" ] || grep -q -- "$2" "$work/out" || fail "$3: no '$2' in: $(head "$work/out")"
}

# check NAME TEXT SHELL_COMMAND [CODE]
check() { expect "${4:-0}" "$2" "$1" bash -c "$3"; }

# use_testbed HOSTS: restarts the script with emulated hosts (testbed.py) and no other network.
use_testbed() {
    [ -z "${IN_TESTBED:-}" ] || return 0
    local isolate=(unshare --net --uts)
    [ "$(id -u)" = 0 ] || isolate+=(--map-root-user)
    "${isolate[@]}" true || { echo "SKIP: needs network namespaces"; exit 77; }
    IN_TESTBED=1 "${isolate[@]}" "$source/tests/support/testbed.py" run "$1" "$0" "$bin"
    exit
}

# rank COMMAND...: starts process N of a job, with its output in $work/N.out.
ranks=()
rank() {
    [ ${#ranks[@]} != 0 ] || rm -f "$work"/*.out
    timeout 30 "$@" > "$work/${#ranks[@]}.out" 2>&1 < /dev/null &
    ranks+=($!)
}

# ended NAME [CODE...]: waits for the job. Takes an exit code per process, or one for all (0).
ended() {
    local i code codes=("${@:2}")
    for i in "${!ranks[@]}"; do
        wait "${ranks[i]}"
        code=$?
        [ $code = "${codes[i]:-${2:-0}}" ] \
            || fail "$1: process $i exited with $code: $(cat "$work"/*.out)"
    done
    ranks=()
}

# said [N] TEXT: the output of process N, or of any, matches the basic regex TEXT.
said() {
    local files=("$work"/*.out)
    [ $# = 1 ] || { files=("$work/$1.out"); shift; }
    grep -q -- "$1" "${files[@]}" || fail "no '$1' in: $(cat "${files[@]}")"
}

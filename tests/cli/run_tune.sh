#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# hocket tune, and what jobs make of its file: all ranks choose by it, or none does.
. "$(dirname "$0")/../support/common.sh"
export XDG_CACHE_HOME=$work/cache HOCKET_DEBUG=INFO HOCKET_DEBUG_SUBSYS=TUNING
unset HOCKET_TUNE

# chosen NAME ALGORITHM LINES COMMAND...: an all_reduce of 1000 bytes uses it, and the log has so
# many lines about files
chosen() {
    local name=$1 algorithm=$2 lines=$3; shift 3
    expect 0 "^ *1000 .* $algorithm\$" "$name" "$@"
    [ "$(grep -c ignored "$work/out")" = "$lines" ] || fail "$name: log: $(cat "$work/out")"
}
perf=(hocket perf all_reduce -b 1000 -e 1000)

# ---- It measures and saves, for as many ranks as asked
file=$XDG_CACHE_HOME/hocket/tune
timeout 100 hocket tune -n 2,3 --time 2 > "$work/out" 2>&1 < /dev/null \
    || fail "tune: exit code $?: $(cat "$work/out")"
grep -q ' 3 .* cases are faster now' "$work/out" && grep -q "^saved in $file\$" "$work/out" \
    || fail "tune: said $(cat "$work/out")"
head=$(head -n 1 "$file")
[[ $head == 'hocket tune 1, '*' CPUs: '* ]] || fail "tune: wrote $(cat "$file")"
[ "$(ls "$XDG_CACHE_HOME/hocket")" = tune ] || fail "left behind: $(ls "$XDG_CACHE_HOME/hocket")"

# ---- All ranks choose by it. 3 ranks may have a CPU each or not.
{
    echo "$head"
    echo 'all_reduce 3 own 0-4000 ring'
    echo 'all_reduce 3 shared 0-4000 ring'
    echo 'host0 117'
} > "$file"
cp "$file" "$work/good"
chosen 'a choice' ring 0 "${perf[@]}" -n 3
chosen 'no file' '[a-z_]*' 0 env HOCKET_TUNE="$work/none" "${perf[@]}" -n 3
usual=$(sed -n 's/^ *1000 .* //p' "$work/out")
[ "$usual" != ring ] || fail 'the built-in choice is the tuned one: this test needs another'
chosen on ring 0 env HOCKET_TUNE=on "${perf[@]}" -n 3
chosen off "$usual" 0 env HOCKET_TUNE=off "${perf[@]}" -n 3
chosen 'fewer ranks' one_shot 0 "${perf[@]}" -n 2
chosen 'too many roundings' "$usual" 0 "${perf[@]}" -n 3 --dtype bf16
chosen forced direct 0 "${perf[@]}" -n 3 --algo direct
HOCKET_TUNE=$file hocket info tune > "$work/out"
grep -q "^algorithms, from $file, 20..-..-.. ..:..\$" "$work/out" \
    && grep -q '^  all_reduce  *3  shared  *0-4000  *ring$' "$work/out" \
    && grep -q '^  host0  *117 MB/s$' "$work/out" || fail "info: $(cat "$work/out")"

# ---- What it does not measure stays
timeout 60 hocket tune -n 2 --time 1 > "$work/out" 2>&1 < /dev/null || fail "again: exit code $?"
[ "$(grep -c '^all_reduce 3 .* ring$' "$file")" = 2 ] && grep -qx 'host0 117' "$file" \
    || fail "again: wrote $(cat "$file")"

# ---- A file that is not for this machine, or broken, costs one line and changes nothing
export HOCKET_TUNE=$work/file
sed 's/CPUs: /&Another /' "$work/good" > "$HOCKET_TUNE"
chosen 'other CPUs' "$usual" 1 "${perf[@]}" -n 3
sed 's/tune 1/tune 2/' "$work/good" > "$HOCKET_TUNE"
chosen 'another version' "$usual" 1 "${perf[@]}" -n 3
head -n 2 "$work/good" | head -c -3 > "$HOCKET_TUNE"
chosen 'half a file' "$usual" 1 "${perf[@]}" -n 3
sed -e '1a all_reduce 3 own 0-4000 rnig' -e 's/$/ \r/' "$work/good" > "$HOCKET_TUNE"
chosen 'one bad line' ring 1 "${perf[@]}" -n 3
grep -q 'WARN.*line 2 .*unknown algorithm' "$work/out" || fail "no line number: $(cat "$work/out")"
head -c 100000 /dev/urandom > "$HOCKET_TUNE"
chosen 'no text' "$usual" 1 "${perf[@]}" -n 3
timeout 60 hocket tune -n 2 --time 1 > "$work/out" 2>&1 < /dev/null
[ $? = 2 ] && grep -q 'not a tune' "$work/out" || fail "tune: overwrites: $(cat "$work/out")"

# ---- Ranks that read different files use neither
sed 's/ring/direct/' "$work/good" > "$work/good1"
cp "$work/good" "$work/good0"
cp "$work/good" "$work/good2"
# shellcheck disable=SC2016
chosen 'different files' "$usual" 1 hocket run -n 3 -- \
    sh -c "HOCKET_TUNE=$work/good\$HOCKET_RANK exec ${perf[*]}"
rm "$work/good2"
# shellcheck disable=SC2016
chosen 'a file is missing' "$usual" 1 hocket run -n 3 -- \
    sh -c "HOCKET_TUNE=$work/good\$HOCKET_RANK exec ${perf[*]}"

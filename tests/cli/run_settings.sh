#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Values as people type them in variables, flags and plan files, and the generated manual page.
. "$(dirname "$0")/../support/common.sh"
cd "$work" || exit 1
export XDG_CACHE_HOME=$work/cache

# job VARIABLE=VALUE...: runs a job, and leaves its output in $log
job() { log=$(env "$@" hocket run -n 2 --timeout 1min -- all_reduce 2>&1) || fail "$*: $log"; }

# same 'CANONICAL ARGUMENTS' TYPED ARGUMENTS...: both print the same
same() {
    local words want
    read -ra words <<< "$1"
    shift
    want=$(hocket "${words[@]}") || fail "${words[*]}"
    [ "$(hocket "$@")" = "$want" ] || fail "$*"
}

"$source/scripts/docs" --check "$bin/hocket" || fail 'the manual is out of date'

# Every documented default is a valid value, also in upper case and from a CRLF file.
mapfile -t defaults < <(hocket info env \
    | awk '/^HOCKET/ { sub(/=.*/, ""); name = $0 }
           /^  default:/ { print name "=" toupper($2) "\r" }')
[ "${#defaults[@]}" -gt 20 ] || fail 'hocket info env lists no defaults'
job "${defaults[@]}"
[[ $log != *WARN* && -z $(ls) ]] || fail "defaults: $log $(ls)"
mapfile -t quoted < <(printf '%s\n' "${defaults[@]}" | sed 's/=\(.*\)\r/="\1"/')
job "${quoted[@]}"
[[ $log != *WARN* && -z $(ls) ]] || fail "defaults in quotes: $log $(ls)"
echo 'echo it ran' > "$work/script.py"
HOCKET_PYTHON='"sh"' expect 0 'it ran' 'a program in quotes' hocket run -n 1 script.py
rm script.py out

for word in off 0 False $'no\r' "'off'"; do
    job HOCKET_{TRACE,TUNE,DEBUG,DEBUG_FILE,STATS,WIRE,ALGO,PACE,SECRET_FILE}="$word"
    [[ $log != *hocket* && -z $(ls) ]] || fail "$word: $log $(ls)"
    HOCKET_TUNE=$word hocket info tune | grep -q 'equally fast' || fail "HOCKET_TUNE=$word"
    HOCKET_LIBCRYPTO=$word hocket info | grep -q '^libcrypto *not' || fail "HOCKET_LIBCRYPTO=$word"
done
for word in 1 default auto; do
    job HOCKET_TRACE=$word
    [[ -d $word && $log == *"taken as the path ./$word"* ]] || fail "HOCKET_TRACE=$word: $log"
    rm -r "$word"
done
job HOCKET_TRACE=$'./off \r'
[ -d off ] || fail 'HOCKET_TRACE=./off'
mkdir 'space '
job HOCKET_TRACE='space '
[ ! -e space ] || fail 'an existing path lost its trailing space'
job HOCKET_TRANSPORT=TCP HOCKET_SOCKET_IFNAME='nosuch, lo' HOCKET_PORT_RANGE='21000 - 22000' \
    HOCKET_DEBUG=info HOCKET_DEBUG_SUBSYS='init, net'
[[ $log == *INFO* && $log != *ignored* ]] || fail "lists: $log"

same 'explain all_reduce 1536K --hosts 2+2 --links 1gbit --dtype f16' \
    Explain AllReduce '1.5 MiB' --hosts 2+2 --links '1 Gb/s' --dtype F16 --wire off
same 'sim all_reduce --ranks 8 --bandwidth 1.25 --latency 2000 --network fat-tree:4 --slow 1:0.1' \
    sim all-reduce --ranks '8 ' --bandwidth 10gbit --latency 2ms --network Fat-Tree:4 --slow 1:100M
same 'plan all_reduce ring --hosts 1+1 --rates 0.125,1.25' \
    plan ALL_REDUCE Ring --hosts $'1 + 1\r' --rates '1 gbit, 10gbit'
same 'plan all_reduce ring --cost --alpha 1000 --beta 0.5' \
    plan all_reduce ring --cost --alpha 1ms --beta '500 MB/s'

# --link-rate and --ranks-per-host, against earlier spellings
new='--ranks 4 --ranks-per-host 2 --link-rate 250000000'
same "plan all_reduce ring --cost $new" plan all_reduce ring --cost --per-host 2 --remote-beta 0.25
same "sim all_reduce $new" sim all_reduce --ranks 4 --ranks-per-host 2 --bandwidth 0.25
same "explain all_reduce 1M $new" explain all_reduce 1M --ranks 4 --hosts '0 0 1 1' --links 2gbit
same 'run -n 2 --ranks-per-host 2 printenv HOCKET_HOST_KEY' \
    run --ranks 2 --hosts-of 2 printenv HOCKET_HOST_KEY
for options in "$new" '--ranks 4 --hosts 2+2 --remote-beta 0.25'; do
    check "show $options" '"hosts": .0, 0, 1, 1.*"remoteBeta": 0.25' \
        "hocket show all_reduce ring $options"
done
for command in {doctor,explain,plan,show,sim,top,trace}' --link-rate' \
    {doctor,top,trace}' --link'; do
    check "$command" 'fast: give .*rate' "hocket $command fast" 2
done
for command in 'explain all_reduce 1M' 'sim all_reduce'; do
    check "$command" '10G is read as .* 80 Gbit/s' "hocket $command --link-rate 10G"
done
check bytes '10 is read as 10 bytes per second' 'hocket plan all_reduce ring --link-rate 10'
for command in 'explain all_reduce 1M' {plan,show}' all_reduce ring'; do
    check "$command" 'not a multiple' "hocket $command --ranks-per-host 3" 2
    check "$command" 'not both' "hocket $command --ranks-per-host 2 --hosts 2+2" 2
done

hocket show All_Reduce RING --compare-with 'Direct ' > page.html
grep -q 'plan all_reduce direct' page.html || fail show
hocket perf AllReduce -n 2 -b 1KiB -e 1kb --algo RING > perf.txt
grep -q '^ *1024 .* ring$' perf.txt || fail perf

hocket plan all_reduce ring --hosts 2+1 --rates 1,0.5 | sed 's/, \(span\|inline\).*//' > plan.txt
for edit in '1s/^/\xef\xbb\xbf/' 's/$/\r/' 's/$/ # note/' 's/ /\xc2\xa0/g' 's/send/SEND/'; do
    printf %s "$(sed "$edit" plan.txt)" > edited.txt
    same 'plan plan.txt --cost' plan edited.txt --cost
done
tr '\n' '\r' < plan.txt > AllReduce
same 'plan plan.txt --cost' plan AllReduce --cost

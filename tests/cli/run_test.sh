#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# hocket run and hocket perf as a shell sees them: exit codes, signals, limits, text, leftovers.
. "$(dirname "$0")/../support/common.sh"
hocket=$bin/hocket
mark=run-test-$$

# until SECONDS COMMAND...: polls until the command succeeds
until_true() {
    local deadline=$(($(date +%s%N) / 1000000 + $1 * 1000)); shift
    until "$@"; do
        [ $(($(date +%s%N) / 1000000)) -lt $deadline ] || return 1
        read -rt 0.02 <> <(:) || true
    done
}

# Processes started by expect and start (the mark is in their environment only) that are still
# there.
marked() {
    grep -l "HOCKET_RUN_TEST_RANK=$mark" /proc/[0-9]*/environ 2> /dev/null | tr -dc '0-9\n'
}
nothing_left() { [ -z "$(marked)" ]; }
lines_are() { [ "$(wc -l < "$1" 2> /dev/null || echo 0)" -ge "$2" ]; }

# Like the common one, and no process may be left.
expect() {
    expect_output "${@:1:3}" env HOCKET_RUN_TEST_RANK=$mark "${@:4}"
    until_true 5 nothing_left || fail "$3: left behind: $(marked)"
}

# start NAME ARGS...: hocket run in the background with ranks that tell in $work/NAME that they are
# up; sets launcher
start() {
    local name=$1; shift
    : > "$work/$name"
    HOCKET_RUN_TEST_RANK=$mark "$hocket" run "$@" > "$work/out" 2>&1 < /dev/null &
    launcher=$!
}

# ended NAME CODE: the launcher ends with that code, and nothing is left
ended() {
    local got
    wait $launcher 2> /dev/null
    got=$?
    [ $got = "$2" ] || fail "$1: exit code $got, not $2: $(tail -n 3 "$work/out")"
    until_true 6 nothing_left || fail "$1: left behind: $(marked)"
}

# ---- Exit codes
expect 0 '' 'all ranks well' "$hocket" run -n 3 -- true
expect 0 '' 'many ranks start' "$hocket" run -n 128 -- "$bin/all_reduce"
expect 3 'rank 1 (pid [0-9]*) exited with code 3' 'one rank exits 3' \
    "$hocket" run -n 3 -- sh -c '[ "$HOCKET_RANK" = 1 ] && exit 3; exec sleep 100'
expect 137 'rank 1 (pid [0-9]*) killed by signal 9 (out of memory?)' 'one rank is killed' \
    "$hocket" run -n 3 -- sh -c '[ "$HOCKET_RANK" = 1 ] && kill -9 $$; exec sleep 100'
expect 137 'rank 1 (pid [0-9]*) killed by signal 9' 'two ranks are killed' \
    "$hocket" run -n 3 -- sh -c 'trap "" TERM; echo up >> "$0"
        while [ $(wc -l < "$0") -lt 3 ]; do sleep 0.02; done
        [ $RANK = 0 ] || kill -9 $$' "$work/two"
grep -q 'rank 2 (pid [0-9]*) killed by signal 9' "$work/out" || fail 'the second one is not named'
# Rank 1 leaves while the others need it, but its process ends only after that of rank 0.
leaves=(1:destroy '1:await_exit peer=0' '1:return code=5' barrier)
expect 5 'rank 1 (pid [0-9]*) exited with code 5' 'the cause ends after its victim' \
    "$hocket" run -n 2 -- scripted_rank gather_pids "${leaves[@]}"
for transport in shm tcp; do
    expect 3 'rank 1 (pid [0-9]*) exited with code 0, but other ranks still needed it$' \
        "the cause ends well over $transport" \
        "$hocket" run -n 3 --transport $transport -- \
        scripted_rank gather_pids 1:return 'await_exit peer=1' barrier
    grep -q '\[0\] .* rank 1 (host.*) exited with code 0; ' "$work/out" \
        || fail "rank 0 does not hear of it over $transport: $(cat "$work/out")"
    expect 5 'rank 1 (pid [0-9]*) ended with no data (a.c:7)$' "a reason over $transport" \
        "$hocket" run -n 3 --transport $transport -- \
        scripted_rank gather_pids '1:fail no data (a.c:7)' "${leaves[@]}"
    grep -q '\[0\] .* rank 1 (host.*) ended with no data (a.c:7)$' "$work/out" \
        || fail "rank 0 does not hear the reason over $transport: $(cat "$work/out")"
    expect 5 'ended with a!*$' "a long reason over $transport" \
        "$hocket" run -n 2 --transport $transport -- \
        scripted_rank gather_pids "1:fail a$(printf '!%.0s' {1..300})" "${leaves[@]}"
done
expect 134 'killed by signal 6' 'one rank aborts' \
    "$hocket" run -n 2 -- sh -c '[ "$RANK" = 1 ] && kill -ABRT $$; exec sleep 100'
expect 3 'exited with code 3' 'stopped ranks end too' \
    "$hocket" run -n 2 -- sh -c '[ "$HOCKET_RANK" = 1 ] && kill -STOP $$; exit 3'
expect 3 'did not end within 5 s: killed' 'deaf ranks are killed' \
    "$hocket" run -n 2 -- sh -c \
    'if [ $HOCKET_RANK = 0 ]; then while [ ! -e "$0" ]; do sleep 0.02; done; exit 3; fi
        trap "" TERM; echo > "$0"; while :; do sleep 100; done' "$work/deaf"
expect 124 'time limit of 0.3 s passed' 'time limit' "$hocket" run -n 2 --timeout 300ms -- sleep 100
expect 127 "cannot run 'no-such-program-here'" 'no such program' \
    "$hocket" run -n 2 -- no-such-program-here
expect 126 "cannot run '/etc/passwd'" 'not executable' "$hocket" run -n 2 -- /etc/passwd
echo 'import os, sys; os.write(1, f"{sys.argv[1:]}\n".encode())' > "$work/train.py"
expect 0 "'--lr', '3'" 'a Python file' env -C "$work" "$hocket" run -n 2 train.py --lr 3
chmod +x "$work/train.py"
expect 0 "'a'" 'an executable Python file' "$hocket" run -n 2 "$work/train.py" a
expect 127 'set HOCKET_PYTHON' 'no Python' \
    env HOCKET_PYTHON=no-such-python "$hocket" run -n 2 "$work/train.py"
printf '#!/bin/sh\necho own interpreter\n' > "$work/train.py"
expect 0 'own interpreter' 'a Python file with #!' "$hocket" run -n 2 "$work/train.py"
expect 127 "cannot run 'missing.py'" 'no such Python file' "$hocket" run -n 2 missing.py

# ---- Environment and output
expect 0 '^2 3 2 3 fake-0.1$' 'environment' \
    "$hocket" run -n 3 --hosts-of 2 \
    -- sh -c 'echo $HOCKET_RANK $HOCKET_RANKS $RANK $WORLD_SIZE $HOCKET_HOST_KEY'
expect 0 '^\[1\] hello$' 'prefix' "$hocket" run -n 2 --prefix -- sh -c 'printf hel; echo lo'
expect 0 '^5 6 10.0.0.9 29500 -$' 'second node' \
    "$hocket" run -n 3 --nodes 2 --node 1 --master 10.0.0.9:29500 -- \
    sh -c 'echo $HOCKET_RANK $HOCKET_RANKS $HOCKET_ADDR $HOCKET_PORT ${HOCKET_JOB--}'
expect 0 '^10.0.0.9 29501$' 'second node, for others' \
    "$hocket" run -n 3 --nodes 2 --node 1 --master 10.0.0.9:29500 -- \
    sh -c 'echo $MASTER_ADDR $MASTER_PORT'
expect 0 '^127.0.0.1 [1-9][0-9]*$' 'a meeting place for others' \
    "$hocket" run -n 2 -- sh -c 'echo $MASTER_ADDR $MASTER_PORT'
expect 0 '^line$' 'standard input' sh -c 'echo line | "$0" run -n 2 -- cat' "$hocket"

# ---- Signals: each rank has children, one in a session of its own; all must end
ranks='sleep 100 & setsid sleep 100 & echo up >> "$0"; wait'
for sig in INT:130 TERM:143; do
    start $sig -n 3 -- sh -c "$ranks" "$work/$sig"
    until_true 10 lines_are "$work/$sig" 3 || fail "$sig: ranks did not start"
    kill -${sig%:*} $launcher
    ended $sig ${sig#*:}
done

deaf='trap "" TERM HUP; echo up >> "$0"; while [ -e "$0" ]; do sleep 0.02; done; echo has left'
for second in INT:0 TERM:1; do
    start twice -n 2 -- sh -c "$deaf" "$work/twice"
    until_true 10 lines_are "$work/twice" 2 || fail 'twice: ranks did not start'
    begun=$SECONDS
    kill -TERM $launcher
    until_true 5 grep -q 'ending the ranks' "$work/out" || fail 'twice: the first one is not told'
    sleep ${second#*:}
    kill -${second%:*} $launcher
    ended twice 143
    [ $((SECONDS - begun)) -lt 5 ] || fail "twice: $second did not kill at once"
done

# Slurm repeats its SIGTERM at once, and systemd may add SIGHUP.
for options in '-n 1' '-n 1 --min-ranks 1'; do
    start repeated $options -- sh -c "$deaf" "$work/repeated"
    until_true 10 lines_are "$work/repeated" 1 || fail 'repeated: the rank did not start'
    kill -TERM $launcher
    until_true 5 grep -q 'signal 15' "$work/out" || fail 'repeated: the first one is not told'
    for sig in CONT TERM HUP; do kill -$sig $launcher; done
    sleep 0.1
    rm "$work/repeated"
    ended repeated 143
    grep -q 'has left' "$work/out" || fail "repeated: the rank was killed with $options"
done

start gone -n 3 -- sh -c "$ranks" "$work/gone"
until_true 10 lines_are "$work/gone" 3 || fail 'gone: ranks did not start'
kill -KILL $launcher
ended gone 137

start quit -n 2 -- sh -c 'echo up >> "$0"; while [ -e "$0" ]; do sleep 0.05; done' "$work/quit"
until_true 10 lines_are "$work/quit" 2 || fail 'quit: ranks did not start'
kill -QUIT $launcher
until_true 5 grep -q 'slowest first' "$work/out" || fail 'quit: no table'
rm "$work/quit"
ended quit 0

# The status table of a blocked job: the straggler comes first, and the other rank waits for it.
shows_straggler() {
    local late=' 1 +[0-9]+ +in its own code +barrier #1 '
    local blocked=' 0 +[0-9]+ +waiting +all_reduce #2 f32\[7\] +[0-9]+ of [0-9]+ +rank 1 '
    grep -A 1 -E "^ *$late" "$work/out" | grep -qE "^ *$blocked" && return
    kill -QUIT $launcher
    return 1
}
start status -n 2 --timeout 60 -- \
    sh -c 'echo $RANK $$ >> "$0"; exec "$@"' "$work/status" \
    scripted_rank barrier 1:await_signal 'all_reduce size=7'
until_true 10 lines_are "$work/status" 2 || fail 'status: ranks did not start'
until_true 20 shows_straggler || fail "status: wrong table: $(tail -n 4 "$work/out")"
kill -USR1 "$(awk '$1 == 1 { print $2 }' "$work/status")"
ended status 0

# ---- Wrong command lines: code 2, what is wrong, where to look
expect 2 "no command 'prf'; did you mean 'hocket perf'" 'unknown command' "$hocket" prf
expect 2 "hocket run --help" 'run: unknown option' "$hocket" run -n 2 --tiemout 3 -- true
expect 2 'give -n' 'run: no -n' "$hocket" run -- true
expect 2 'no program: give it' 'run: no program' "$hocket" run -n 2
expect 2 'number from 1' 'run: negative' "$hocket" run -n -2 -- true
expect 2 'needs --node and --master' 'run: no master' "$hocket" run -n 2 --nodes 2 -- true
expect 2 '--node 2 is not below --nodes 2' 'run: node too high' \
    "$hocket" run -n 2 --nodes 2 --node 2 --master h:1 -- true
expect 2 'choose one of auto, ib, shm, tcp' 'run: transport' \
    "$hocket" run -n 2 --transport udp -- true
expect 2 'choose one of all_reduce' 'perf: operation' "$hocket" perf all_reduc -n 2
expect 2 'choose one of binary_tree' 'perf: algorithm' "$hocket" perf all_reduce -n 2 --algo rng
expect 2 'a size such as' 'perf: size' "$hocket" perf all_reduce -n 2 -b 8X
expect 2 'no job: give -n' 'perf: no job' "$hocket" perf all_reduce
expect 2 'is for integer types' 'perf: band of floats' "$hocket" perf all_reduce -n 2 --redop band
expect 2 'choose one of machine' 'info: part' "$hocket" info nonsense
expect 0 'Start a job' 'commands by question' "$hocket"
for c in run perf info explain; do expect 0 'Example' "$c --help" "$hocket" $c --help; done

# ---- explain: the slow link is the limit, and the choice is among those that are listed
expect 0 ' hierarchical_circulant .* chosen; the link of host 0 is busy' 'explain' \
    "$hocket" explain all_reduce 16M --hosts 3+2+1
expect 0 ' hierarchical_direct .* chosen; the link of host 3 is busy' 'explain: a slow link' \
    "$hocket" explain all_reduce 16M --hosts 1+1+1+1 --links 1gbit,1gbit,1gbit,100mbit
expect 0 ' hierarchical_direct  *1[01][0-9]\.' 'explain: a codec on a slow link' \
    "$hocket" explain all_reduce 4M --hosts 1+1+1 --links 1gbit,1gbit,100mbit --wire fp8
expect 0 'hierarchical_ring  *0  *2097152  *6291456$' 'explain: levels' \
    "$hocket" explain all_reduce 1M --ranks 16 --ranks-per-numa 8 --ranks-per-l3 4
expect 0 'hierarchical_ring  *2097152  *4194304  *12582912$' 'sim: levels' \
    "$hocket" sim all_reduce hierarchical_ring --bytes 1M --ranks 32 --ranks-per-host 16 \
    --ranks-per-numa 8 --ranks-per-l3 4
expect 0 "$("$hocket" explain all_reduce 1K --hosts 16 | grep leaders)" 'explain: one host' \
    "$hocket" explain all_reduce 1K --ranks 16
expect 2 'cannot exceed --ranks-per-host' 'sim: groups' "$hocket" sim all_reduce --ranks-per-numa 2
expect 2 'cannot exceed the 12 ranks' 'explain: groups' \
    "$hocket" explain all_reduce 1M --ranks 12 --ranks-per-numa 99
expect 2 'hosts has groups' 'explain: groups twice' \
    "$hocket" explain all_reduce 1M --hosts '8 l3 4' --ranks-per-l3 2
expect 2 'has 2 rates, but there are 3 hosts' 'explain: rates' \
    "$hocket" explain all_reduce 4M --hosts 1+1+1 --links 1gbit,1gbit

# ---- sites: 1 MiB takes 84 ms on an uplink of 100 Mbit/s, and crosses it once in each direction
racks='0 1 0 1 0 1 0 1'
network=(--link-rate 1gbit --uplink-rate 100mbit --site-round-trip 4ms)
eight=(--ranks 8 --ranks-per-host 1 "${network[@]}")
expect 0 ' site_ring  *[89].\... ms  *chosen; the uplink of site . is busy' 'explain: sites' \
    "$hocket" explain all_reduce 1M "${eight[@]}" --sites "$racks"
expect 0 ' site_ring  *14680064  *0  *0  *2097152$' 'explain: bytes between sites' \
    "$hocket" explain all_reduce 1M "${eight[@]}" --sites "$racks"
expect 0 '^  \(direct\|ring\|circulant\) .* chosen' 'explain: detected sites keep the order' \
    "$hocket" explain all_reduce 1M "${eight[@]}" --sites "$racks detected"
expect 0 ' site_direct  *2.\... ms  *chosen' 'explain: a codec on the uplinks' \
    "$hocket" explain all_reduce 1M "${eight[@]}" --sites "$racks" --wire fp8
expect 0 'hosts 2+2+2+2 l3 1 sites 2,' 'explain: groups and sites' \
    "$hocket" explain all_reduce 1M --hosts '2+2+2+2 sites 2' --ranks-per-l3 1
expect 0 '^site_ring  *[89].\... ms' 'sim: sites' \
    "$hocket" sim all_reduce site_ring --bytes 1M "${eight[@]}" --sites "$racks"
expect 0 'busiest link (.* site .) transfers' 'sim: the uplink is the limit' \
    "$hocket" sim all_reduce site_ring --bytes 1M "${eight[@]}" --sites 5+3
expect 0 '^site_direct  *2\... ms' 'sim: a small call pays the delay once' \
    "$hocket" sim all_reduce site_direct --bytes 64 "${eight[@]}" --sites 4
expect 0 'site_ring  *14680064  *0  *0  *2097152$' 'sim: bytes between sites' \
    "$hocket" sim all_reduce site_ring --bytes 1M "${eight[@]}" --sites 4
expect 0 'site_ring  *7340032  *0  *0  *3145728$' 'plan: sites for each number of ranks' \
    "$hocket" plan all_gather --compare --ranks 8,16 --ranks-per-host 2 --sites 2 --bytes 1M
for sites in "$racks" '3+5' '4 detected'; do
    call=(plan all_gather site_ring --bytes 1M --ranks 8 --ranks-per-host 1 --sites "$sites")
    "$hocket" "${call[@]}" > "$work/sites.txt"
    expect 0 'bytes between sites  *-  *1048576$' "plan: a file with sites $sites" \
        "$hocket" plan "$work/sites.txt" --check --cost
    expect 0 "$("$hocket" "${call[@]}" --cost "${network[@]}" | grep estimated)" \
        "plan: the time of a file with sites $sites" \
        "$hocket" plan "$work/sites.txt" --cost "${network[@]}"
done
for command in 'explain all_reduce 1M' 'plan all_reduce ring' 'sim all_reduce ring'; do
    read -ra call <<< "$command"
    expect 2 'need --sites' "$command: no sites" "$hocket" "${call[@]}" "${eight[@]}"
    expect 2 'all hosts' "$command: short sites" "$hocket" "${call[@]}" "${eight[@]}" --sites 2+2
    expect 2 'two sites or more' "$command: one site" "$hocket" "${call[@]}" "${eight[@]}" --sites 8
done
expect 2 'leave out --sites' 'explain: sites twice' \
    "$hocket" explain all_reduce 1M --hosts '1+1+1 sites 2' --sites 2
expect 2 'plans for equal links' 'explain: sites and rates' \
    "$hocket" explain all_reduce 1M --hosts 1+1+1 --sites 2 --link-rate 1gbit,1gbit,100mbit

slurm=(SLURM_TOPOLOGY_ADDR=top.rack3.node.example SLURM_TOPOLOGY_ADDR_PATTERN=switch.switch.node)
expect 0 '^site top.rack3 (SLURM_TOPOLOGY_ADDR)$' 'topo: Slurm' env "${slurm[@]}" "$hocket" topo
expect 0 '^site a (HOCKET_SITE)$' 'topo: a site' env "${slurm[@]}" HOCKET_SITE=a "$hocket" topo
for setting in HOCKET_SITE=off SLURM_TOPOLOGY_ADDR_PATTERN=node; do
    env "${slurm[@]}" $setting "$hocket" topo 2>&1 | grep '^site' && fail "topo: $setting"
done
expect 0 '^site rack1 (declared): ranks 1,3$' 'topo: the sites of a job' \
    "$hocket" run -n 4 --ranks-per-host 1 -- \
    sh -c 'HOCKET_SITE=rack$((HOCKET_RANK % 2)) exec "$0" topo' "$hocket"

# ---- topo: two packages with GPUs, as hwloc describes them; this machine by hwloc, and without; a
# job
machine=$(dirname "$0")/../golden/topo/two_packages
"$hocket" topo --from "$machine.xml" 2>&1 | diff "$machine.txt" - || fail 'topo: another drawing'
expect 0 '>CPU 31</text>' 'topo: picture' "$hocket" topo --from "$machine.xml" --svg
if python3 -c 'import ctypes; ctypes.CDLL("libhwloc.so.15")' 2> /dev/null; then
    said=$("$hocket" topo --capture "$work/by_hwloc.xml" 2>&1) && [ -z "$said" ] \
        && grep -q '<!DOCTYPE topology' "$work/by_hwloc.xml" || fail "topo: by hwloc: $said"
    expect 0 'core: CPUs 0' 'topo: by hwloc' "$hocket" topo
    # The speed of a real eth0 would follow that in the file.
    HOCKET_LIBIBVERBS=off HWLOC_XMLFILE=$machine.xml "$hocket" topo 2>&1 \
        | sed 's,\(Gbit/s\).*,\1,' \
        | diff "$machine.txt" - || fail "topo: hwloc's objects"
else
    echo 'SKIP: topo: no hwloc here; `make setup` installs it'
fi
: > "$work/libhwloc.so.15"
expect 0 'no hwloc' 'topo: capture' \
    env LD_LIBRARY_PATH="$work" "$hocket" topo --capture "$work/here.xml"
expect 0 'core: CPUs 0' 'topo: this machine' "$hocket" topo --from "$work/here.xml"
echo "$(hostname) 117" > "$work/links"
expect 0 "host $(hostname), link 117 MB/s: ranks 0-2" 'topo: hosts' env HOCKET_TUNE="$work/links" \
    "$hocket" run -n 3 -- "$hocket" topo --from "$machine.xml"
expect 2 "no topology in $machine.txt" 'topo: no XML' "$hocket" topo --from "$machine.txt"

# ---- perf
expect 0 'Out of bounds values : 0 OK' 'perf, own ranks' \
    "$hocket" perf all_reduce -n 2 -b 8 -e 64K -f 16 --json "$work/perf.json"
grep -q '"op": "all_reduce", "ranks": 2' "$work/perf.json" \
    || fail "perf: JSON: $(head -c 300 "$work/perf.json")"
python3 -m json.tool "$work/perf.json" > /dev/null || fail 'perf: the JSON is not valid'
python3 - "$work/perf.json" "$work/out" <<'END' || fail 'perf: the means'
import json, re, sys
printed = dict(re.findall(r"^# +(\d+) +(\S+)", open(sys.argv[2]).read(), re.M))
for r in json.load(open(sys.argv[1]))["results"]:
    assert r["mean_us"] >= max(r["min_us"], r["p50_us"] / 2) > 0, r
    assert abs(float(printed[str(r["bytes"])]) - r["mean_us"]) < 0.01, r
END
expect 0 ' 1250 .*0 OK' 'perf, fresh inputs' \
    sh -c '"$0" perf all_reduce -n 2 --fresh -b 1000 -e 1250 -f 1.25 | tr "\n" " "' "$hocket"
expect 2 '--fresh is for collective' 'perf: fresh' "$hocket" perf send_recv -n 2 --fresh
expect 2 'a number above 1' 'perf: factor' "$hocket" perf all_reduce -n 2 -f 1
expect 0 '0 OK' 'perf in a job' "$hocket" run -n 3 -- "$hocket" perf all_gather -b 1 -e 4K
for op in all_gather_v reduce_scatter_v all_to_all_v gather_v scatter_v; do
    expect 0 ' 1000 .* [a-z]*$' "perf $op" "$hocket" perf $op -n 3 --dtype i16 -b 1 -e 2000 -f 2000
done
for op in scan exscan; do
    expect 0 '0 OK' "perf $op" "$hocket" perf $op -n 3 --dtype i16 -b 2 -e 200K -f 320
    expect 0 '0 OK' "perf $op in place" "$hocket" perf $op -n 3 --in-place -b 4K -e 4K
    expect 2 'has no animation' "show $op" "$hocket" show $op
done
# Both rates are defined in the header, with the factors of nccl-tests.
for op in all_reduce:1.5 all_gather:0.75 reduce_scatter:0.75 all_to_all:0.75 broadcast:1; do
    expect 0 "algbw = full vector / p50, busbw = algbw \* ${op#*:}\$" "perf: busbw of ${op%:*}" \
        "$hocket" perf "${op%:*}" -n 4 -b 8K -e 8K
done
# A size is that of the full vector, whatever the operation.
expect 0 'all_gather of 8192 bytes (the full vector)' 'explain: size' \
    "$hocket" explain all_gather 8K --hosts 2+2
expect 2 'all_to_all_v cannot be in place' 'perf: in place' "$hocket" perf all_to_all_v --in-place
expect 0 '0 OK' 'perf send_recv' "$hocket" perf send_recv -n 3 --matrix -b 8 -e 8
expect 0 'create_env' 'perf init' "$hocket" perf init -n 2
expect 2 'cannot write' 'perf: JSON file' "$hocket" perf barrier -n 2 --json /no/such/folder/x

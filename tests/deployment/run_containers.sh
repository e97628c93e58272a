#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Jobs in containers: next to no /dev/shm, system calls that fail, fewer CPUs than the machine has,
# and ranks in containers of their own. What this machine does not allow is passed over.
. "$(dirname "$0")/../support/common.sh"
cd "$bin" || exit 1 # stays reachable when a mount hides a build under /tmp
as=$([ "$(id -u)" = 0 ] || echo --map-root-user)

passed_over() { echo "SKIP: $*"; }

# ---- System calls that fail, on all ranks or on one: there is another way without each of them
perf="hocket perf all_reduce -b 8 -e 256K -f 64 --registered"
right="# Out of bounds values : 0 OK"
denied io_uring_setup true
if [ $? = 77 ]; then
    passed_over "system calls that fail: no seccomp here"
else
    for calls in memfd_create membarrier,madvise,sched_getaffinity,sched_setaffinity; do
        check "all ranks without $calls" "$right" "denied $calls hocket run -n 3 -- $perf"
        check "rank 1 without $calls" "$right" "hocket run -n 3 -- sh -c '
            [ \$RANK = 1 ] && exec denied $calls $perf
            exec $perf'"
    done
    check "the filter denies autobind" "Invalid argument" \
        "denied autobind python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind(str())'" 1
    for transport in shm tcp; do
        check "$transport without autobind" "$right" \
            "denied autobind hocket run -n 3 --transport=$transport -- $perf"
    done
    check "no more threads" "cannot start the progress thread: check \`ulimit -u\`" \
        "hocket run -n 2 -- denied clone,clone3 pipeline" 3
fi

# ---- CPUs
export FAKE_CPUS=0 # these need the real ones: see many_cpus.c
cpu=$(taskset -cp $$ | grep -oE '[0-9]+$')
check "one CPU of several" "CPUs        1 usable" "taskset -c $cpu hocket info machine"
group=/sys/fs/cgroup/cpu/hocket-test-$$
if mkdir $group 2> /dev/null && [ -e $group/cpu.cfs_quota_us ]; then
    cat $group/cpu.cfs_period_us > $group/cpu.cfs_quota_us
    check "the time of one CPU" "CPUs        1 usable" \
        "echo \$\$ > $group/cgroup.procs; hocket info machine"
    check "4 ranks on the time of one CPU" "$right" \
        "echo \$\$ > $group/cgroup.procs; hocket run -n 4 -- $perf"
    rmdir $group
else
    rmdir $group 2> /dev/null
    passed_over "a quota of CPU time: no control groups here that this user can make"
fi

# ---- Containers
# shellcheck disable=SC2086
if ! unshare $as -mpuf --mount-proc true 2> /dev/null; then
    passed_over "containers: no namespaces here (root has them)"
    exit 0
fi
check "a full /dev/shm" "$right" "unshare $as -m sh -ec '
    mount -t tmpfs -o size=64k none /dev/shm
    head -c 64k /dev/zero > /dev/shm/full
    hocket run -n 8 -- $perf'"
killed_job() { # killed_job VARIABLES
    echo "unshare $as -m sh -c '
    mount -t tmpfs none /dev/shm && mount -t tmpfs none /tmp || exit 1
    ${1:-} ./hocket run -n 3 -- ../tests/scripted_rank barrier 1:sigkill barrier
    code=\$?
    echo exit code \$code, records: \$(find /dev/shm -name \*.hkflight | wc -l), \
        other files: \$(find /dev/shm /tmp -mindepth 1 ! -name \*.hkflight | wc -l)'"
}
check "a killed job" "exit code 137, records: 3, other files: 0" "$(killed_job)"
check "a killed job without the flight recorder" "exit code 137, records: 0, other files: 0" \
    "$(killed_job HOCKET_FLIGHT_RECORDER=off)"

# A rank in a container has a host name, a /dev/shm and process numbers of its own: each is process
# 1. They share the machine's memory all the same.
container="unshare $as -mpuf --kill-child --mount-proc sh -c '
    hostname rank-\$HOCKET_RANK; mount -t tmpfs none /dev/shm; exec \"\$@\"' sh"
check "each rank in its container" "rank 3 of 4 on rank-3, shared memory" "
    export HOCKET_DEBUG=INFO HOCKET_JOB=containers-$$ HOCKET_RANKS=4
    for r in 0 1 2 3; do HOCKET_RANK=\$r $container all_reduce & pids+=(\$!); done
    for pid in \${pids[*]}; do wait \$pid || exit; done"

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Ranks meet on machines as they are found: without a network; where the host's own name means
# 127.0.1.1, as Debian and Ubuntu have it; under a name that appears late; on two hosts that share
# the address of docker0, and on hosts with many networks. They notice when the network between them
# is cut. In namespaces of its own; exit code 77 where there can be none.
. "$(dirname "$0")/../support/common.sh"
use_testbed 2
export HOCKET_INIT_TIMEOUT=20

# ---- A machine without a network
rank hocket run -n 4 -- all_reduce
ended "no interface at all"
rank hocket run -n 4 --hosts-of 2 -- all_reduce
ended "no interface at all, two pretended hosts" 3
said "no network interface, not even loopback, is up"
ip link set lo up
rank hocket run -n 4 --hosts-of 2 -- all_reduce
ended "loopback only, two pretended hosts"
rank hocket run -n 3 --transport tcp -- all_reduce
ended "loopback only, TCP"
HOCKET_PORT_RANGE=5000-5002 rank hocket run -n 3 --transport tcp -- all_reduce
ended "as many ports as ranks"
HOCKET_PORT_RANGE=5000-5002 rank hocket run -n 4 --transport tcp -- all_reduce
ended "too few ports" 3
said "all ports of HOCKET_PORT_RANGE=5000-5002 are in use: each process needs one"
six=/proc/sys/net/ipv6/conf/all/disable_ipv6
if [ -w $six ]; then
    echo 1 > $six
    rank hocket run -n 2 --transport tcp -- all_reduce
    ended "loopback only, without IPv6"
    echo 0 > $six
else
    echo "SKIP: loopback without IPv6: cannot write $six"
fi
for r in 0 1; do
    rank env RANK=$r WORLD_SIZE=2 LOCAL_WORLD_SIZE=2 MASTER_ADDR=no.such.host.invalid \
        MASTER_PORT=29500 all_reduce
done
ended "loopback only, torchrun's variables with a name that nobody knows"
for r in 0 1; do rank by_id $r 2 "$work/loopback.id"; done
ended "loopback only, an id"

# connect INTERFACE0 INTERFACE1 PREFIX: a direct link between PREFIX.1 and PREFIX.2
connect() {
    ip -n host0 link add "$1" up type veth peer name "$2" netns host1
    ip -n host1 link set "$2" up
    ip -n host0 addr add "$3.1/24" dev "$1"
    ip -n host1 addr add "$3.2/24" dev "$2"
}

# ---- Two hosts, nodea and nodeb. 10.9.0.0/24 joins them. Both have a docker0 of the same address,
# and nodea a network that nodeb has a way to, but where nobody answers.
# The interfaces that lead nowhere must be listed first, so the link to the switch is replaced.
for n in 0 1; do
    ip -n host$n link del eth0
    ip -n host$n link add docker0 type bridge
    ip -n host$n addr add 172.17.0.1/16 dev docker0
    ip -n host$n link set docker0 up
    ip -n host$n link add eth0 type bridge
    ip -n host$n link set eth0 up
done
ip -n host0 addr add 10.8.0.1/24 dev eth0
ip -n host1 route add 10.8.0.0/24 dev eth0
connect eth1 eth1 10.9.0
printf '127.0.0.1 localhost\n127.0.1.1 nodea\n10.9.0.2 nodeb\n' > "$work/hosts.0"
printf '127.0.0.1 localhost\n127.0.1.1 nodeb\n10.9.0.1 nodea\n' > "$work/hosts.1"

# on HOST COMMAND...: a rank there
names=(nodea nodeb)
on() {
    # shellcheck disable=SC2016
    rank ip netns exec "host$1" unshare -u sh \
        -c 'hostname $1; mount --bind "$2" /etc/hosts; shift 2; exec "$@"' \
        sh "${names[$1]}" "$work/hosts.$1" "${@:2}"
}

# pair ADDRESS [NAME=VALUE...] COMMAND...: a job with one rank on each host
pair() {
    for r in 0 1; do
        on $r env HOCKET_RANK=$r HOCKET_RANKS=2 HOCKET_ADDR="$1" HOCKET_PORT=29500 "${@:2}"
    done
}

pair nodea all_reduce
ended "two hosts by hand"
if grep -q __asan_init "$(command -v all_reduce)"; then
    echo "SKIP: two hosts without a boot id: LeakSanitizer needs /proc"
else
    pair nodea HOCKET_DEBUG=INFO sh -c 'mount -t tmpfs none /proc && exec all_reduce'
    ended "two hosts without a boot id or namespace numbers"
    said "rank 1 of 2 on nodeb, TCP"
fi
printf 'nodea 800 Mbit/s # given\nother 12\nnodeb fast\n' | tee "$work/before" > "$work/links"
# One stream, since a rate is not stored if the probe chooses more, as it may under load.
pair nodea HOCKET_TUNE="$work/links" HOCKET_SOCKETS=1 HOCKET_DEBUG=INFO HOCKET_DEBUG_SUBSYS=TUNING \
    hocket perf all_reduce -b 1M -e 1M
ended "two hosts with an edited link file"
said "nodea, whose link has 100 MB/s"
said "links: line 3 is ignored"
[[ $(< "$work/links") == "$(< "$work/before")"$'\n# hocket links 1\nnodeb '[1-9]* ]] \
    || fail "link file: $(< "$work/links")"
on 0 hocket run -n 2 --nodes 2 --node 0 --master nodea:29500 -- all_reduce
on 1 hocket run -n 2 --nodes 2 --node 1 --master nodea:29500 -- all_reduce
ended "two hosts by hocket run"
on 0 env RANK=0 WORLD_SIZE=2 LOCAL_WORLD_SIZE=1 MASTER_ADDR=localhost MASTER_PORT=29500 all_reduce
on 1 env RANK=1 WORLD_SIZE=2 LOCAL_WORLD_SIZE=1 MASTER_ADDR=nodea MASTER_PORT=29500 all_reduce
ended "two hosts by MASTER_ADDR, which is localhost to rank 0"
for r in 0 1 2; do
    on $((r / 2)) env SLURM_PROCID=$r SLURM_NTASKS=3 SLURM_NNODES=2 SLURM_JOB_ID=77 \
        SLURM_STEP_ID=0 SLURM_JOB_NODELIST='node[a-b]' all_reduce
done
ended "two hosts by Slurm's variables"
on 0 by_id 0 3 "$work/two.id"
on 1 by_id 1 3 "$work/two.id"
on 1 by_id 2 3 "$work/two.id"
ended "two hosts, an id"
pair 10.9.0.1 sh -c 'hostname twin; exec all_reduce'
ended "two hosts of one name"
pair 10.9.0.1 HOCKET_HOST_KEY=any all_reduce
ended "two hosts that are said to be one"
for r in 0 1 2; do
    on $((r > 0)) env HOCKET_HOST_KEY=$r HOCKET_RANK=$r HOCKET_RANKS=3 \
        HOCKET_ADDR=10.9.0.1 HOCKET_PORT=29500 HOCKET_DEBUG=INFO HOCKET_DEBUG_SUBSYS=TUNING \
        all_reduce
done
ended "a host that is said to be two"
! grep "whose link has" "$work"/*.out || fail "what two hosts share was measured as their links"

# ---- The network between two hosts is cut: neither end is told, as by a switch or a firewall. Each
# sends to an address that no card has.
pair 10.9.0.1 HOCKET_HEARTBEAT_TIMEOUT=1 train_digits --epochs 1000000
until grep -q "epoch  *3" "$work/0.out" || ! kill -0 "${ranks[0]}" 2> /dev/null; do
    read -rt 0.05 <> <(:) || true
done
ip -n host0 neigh replace 10.9.0.2 lladdr 02:00:00:00:00:01 dev eth1 nud permanent
ip -n host1 neigh replace 10.9.0.1 lladdr 02:00:00:00:00:01 dev eth1 nud permanent
ended "a network that is cut" 3
said 0 "rank 1 (host nodeb, pid [0-9]*) is not reachable from rank 0"
said 1 "rank 0 (host nodea, pid [0-9]*) is not reachable from rank 1"
for n in 0 1; do ip -n host$n neigh flush all nud permanent; done

# ---- Names that appear late, or never
cp "$work/hosts.1" "$work/known"
sed -i '/nodea/d' "$work/hosts.1"
pair nodea all_reduce
until grep -q "still trying: the host name 'nodea' cannot be resolved" "$work/1.out"; do
    kill -0 "${ranks[1]}" 2> /dev/null || break
    read -rt 0.05 <> <(:) || true
done
cat "$work/known" > "$work/hosts.1"
ended "a name that appears after some seconds"
on 1 env HOCKET_INIT_TIMEOUT=300ms HOCKET_RANK=1 HOCKET_RANKS=2 HOCKET_ADDR=nodec \
    HOCKET_PORT=29500 all_reduce
ended "a name that never appears" 3
said "the host name 'nodec' cannot be resolved"

# ---- Networks
pair nodea HOCKET_SOCKET_IFNAME=ib0 all_reduce
ended "an interface that does not exist" 3
said "no network interface that is up passes HOCKET_SOCKET_IFNAME=ib0: there are .*eth1"
ip -n host1 link set eth1 down
ip -n host1 link set eth1 name enp3s0 up
for filter in eth1,enp =eth1,enp3s0 10.9.0.0/16 ^docker,lo,eth0; do
    pair nodea HOCKET_SOCKET_IFNAME=$filter all_reduce
    ended "an interface with another name on each host, by $filter"
done
ip -n host1 link set enp3s0 down
ip -n host1 link set enp3s0 name eth1 up
if [ -e /proc/net/if_inet6 ]; then
    for n in 0 1; do
        for i in eth0 eth1 docker0; do ip -n host$n -4 addr flush dev $i; done
        printf '127.0.0.1 localhost\nfd00:9::1 nodea\n' > "$work/hosts.$n"
    done
    ip -n host0 addr add fd00:9::1/64 dev eth1 nodad
    ip -n host1 addr add fd00:9::2/64 dev eth1 nodad
    on 0 hocket run -n 2 --nodes 2 --node 0 --master nodea:29500 -- all_reduce
    on 1 hocket run -n 2 --nodes 2 --node 1 --master nodea:29500 -- all_reduce
    ended "two hosts with IPv6 only"
    on 0 hocket run -n 1 --nodes 2 --node 0 --master '[fd00:9::1]:29500' -- all_reduce
    on 1 hocket run -n 1 --nodes 2 --node 1 --master '[fd00:9::1]:29500' -- all_reduce
    ended "two hosts with IPv6 only, by number"
    on 0 by_id 0 2 "$work/six.id"
    on 1 by_id 1 2 "$work/six.id"
    ended "two hosts with IPv6 only, an id"
else
    echo "SKIP: two hosts with IPv6 only: the kernel has no IPv6"
fi

# ---- Ranks meet by a slow network, and use a fast one. The speeds are invented, in the files where
# the kernel shows them.
speeds='mount -t tmpfs none /sys/class/net
    mkdir /sys/class/net/eth1 /sys/class/net/eth2
    echo 1000 > /sys/class/net/eth1/speed
    echo 25000 > /sys/class/net/eth2/speed
    exec "$@"'
connect eth2 eth2 10.7.0
for n in 0 1; do ip -n host$n addr add 10.6.0.$((n + 1))/24 dev eth1; done
over_speeds() { pair 10.6.0.1 sh -c "$speeds" sh hocket perf broadcast -b 1M -e 1M; }
came() { ip netns exec host1 cat /sys/class/net/"$1"/statistics/rx_bytes; }
slow=$(came eth1) fast=$(came eth2)
over_speeds
ended "a slow network and a fast one"
slow=$(($(came eth1) - slow)) fast=$(($(came eth2) - fast))
((slow < 100000 && fast > 1000000)) || fail "$slow bytes by the slow one, $fast by the other"

for n in 0 1; do
    ip -n host$n neigh replace 10.7.0.$((2 - n)) lladdr 02:00:00:00:00:01 \
        dev eth2 nud permanent
done
over_speeds
ended "a fast network that leads nowhere"

# ---- Twenty networks on each host, of which they share the last one. Packets to the others get
# lost.
for n in 0 1; do
    ip -n host$n link set eth1 down
    ip -n host$n link set eth2 down
    net=10.10$n
    for i in {1..19}; do
        echo "link add net$i type veth peer name end$i"
        echo "addr add $net.$i.1/24 dev net$i"
        echo "link set net$i up"
        echo "link set end$i up"
    done | ip -n host$n -batch -
    ip -n host$n route add default dev eth0
done
connect virbr1 docker1 10.5.0
on 0 by_id 0 4 "$work/many.id"
on 0 by_id 1 4 "$work/many.id"
on 1 by_id 2 4 "$work/many.id"
on 1 by_id 3 4 "$work/many.id"
ended "twenty networks, an id"

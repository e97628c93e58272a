#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Ranks on two hosts with a secret, without one, and with different ones; without libsodium; with
# files that are no secret. In namespaces of its own; exit code 77 where there can be none.
# Usage: run_secret.sh BUILD/bin
set -u
bin=$(cd "${1:?usage: run_secret.sh BUILD/bin}" && pwd)
if [ -z "${IN_PLACES:-}" ]; then
    command -v ip > /dev/null || { echo "SKIP: needs iproute2"; exit 77; }
    [ "$(id -u)" = 0 ] && unshare -nm true 2> /dev/null \
        || { echo "SKIP: no namespaces here (root has them)"; exit 77; }
    exec env IN_PLACES=1 unshare -nm "$0" "$@"
fi
export PATH=$bin:$PATH HOCKET_INIT_TIMEOUT=20
unset HOCKET_RANK HOCKET_RANKS HOCKET_JOB HOCKET_SECRET_FILE RANK WORLD_SIZE MASTER_ADDR MASTER_PORT
work=$(mktemp -d)
export HOME=$work
trap 'rm -rf "$work"' EXIT
failures=0
ranks=()

fail() { echo "FAIL: $*"; cat "$work"/*.out; failures=$((failures + 1)); }

# ---- Two hosts
mount -t tmpfs none /run
mkdir /run/netns
for n in a b; do
    ip netns add $n
    ip -n $n link set lo up
done
ip link add va type veth peer name vb
ip link set va netns a name eth0
ip link set vb netns b name eth0
ip -n a addr add 10.9.0.1/24 dev eth0
ip -n b addr add 10.9.0.2/24 dev eth0
for n in a b; do ip -n $n link set eth0 up; done

# on a|b [NAME=VALUE...]: the next rank, there
on() {
    local rank=${#ranks[@]}
    [ "$rank" != 0 ] || rm -f "$work"/*.out
    ip netns exec "$1" timeout 30 env HOCKET_RANK="$rank" HOCKET_RANKS=2 HOCKET_ADDR=10.9.0.1 \
        HOCKET_PORT=29500 "${@:2}" all_reduce > "$work/$rank.out" 2>&1 < /dev/null &
    ranks+=($!)
}

# ended NAME CODE...: rank by rank
ended() {
    local name=$1 got=()
    shift
    for pid in "${ranks[@]}"; do
        wait "$pid"
        got+=($?)
    done
    [ "${got[*]}" = "$*" ] && echo "ok: $name" || fail "$name: exit codes ${got[*]}, not $*"
    ranks=()
}

said() { grep -q -- "$2" "$work/$1.out" || fail "rank $1 does not say '$2'"; }
quiet() { [ ! -s "$work/$1.out" ] || ! grep -q WARN "$work/$1.out" || fail "rank $1 warns"; }

# ---- A secret
head -c 32 /dev/urandom | base64 > "$work/one"
head -c 32 /dev/urandom | base64 > "$work/other"
chmod 600 "$work/one" "$work/other"
on a
on b
ended "no secret" 0 0
said 0 "ranks on 2 hosts and no secret: until all have come, whoever reaches port 29500"
quiet 1
on a HOCKET_SECRET_FILE="$work/one"
on b HOCKET_SECRET_FILE="$work/one"
ended "the same secret" 0 0
quiet 0
for n in a b; do
    on $n HOCKET_SECRET_FILE="$work/one" HOCKET_DEBUG=TRACE HOCKET_DEBUG_SUBSYS=ALL \
        HOCKET_TRACE="$work/trace" HOCKET_SECURITY=private
done
ended "the same secret, and everything is encrypted" 0 0
said 0 hocket # it does log
grep -rqFf "$work/one" "$work"/*.out "$work/trace" && fail "the secret is in a log or a trace"
on a HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=2
on b HOCKET_SECRET_FILE="$work/other"
ended "different secrets" 3 3
said 0 "refused a process at 10.9.0.2: it has another secret"
said 1 "it has another secret, or none. Put the same secret file on each host"
on a HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=2
on b
ended "a secret on rank 0 only" 3 3
said 0 "refused a process at 10.9.0.2: it has no secret file"
said 1 "it has a secret, this one has none"
on a HOCKET_INIT_TIMEOUT=2
on b HOCKET_SECRET_FILE="$work/one"
ended "a secret on rank 1 only" 3 3
said 0 "refused a process at 10.9.0.2: it has a secret file, and this host has none"


# Without a secret he would be rank 1, as "no secret" shows.
on a HOCKET_SECRET_FILE="$work/one"
on b HOCKET_RANK=1 HOCKET_INIT_TIMEOUT=2
wait "${ranks[1]}"
on b HOCKET_RANK=1 HOCKET_SECRET_FILE="$work/one"
ended "a stranger comes before rank 1" 0 3 0

on a HOCKET_SECURITY=secret
on b HOCKET_SECURITY=secret
ended "a secret is wanted, and there is none" 3 3
said 0 "HOCKET_SECURITY is set, but ranks on several hosts have no secret: put the same secret file"
said 1 "HOCKET_SECURITY is set, but ranks on several hosts have no secret: put the same secret file"
mkdir -p "$HOME/.config/hocket"
cp "$work/one" "$HOME/.config/hocket/secret"
on a HOCKET_SECURITY=secret
on b HOCKET_SECURITY=secret
ended "a secret in its usual place" 0 0
quiet 0
rm -r "$HOME/.config"

# ---- libsodium
on a
on b HOCKET_LIBSODIUM=/nowhere
ended "no secret, and no libsodium on one host" 0 0
said 0 "has no libsodium: whoever reaches the ports of this job can take a rank's place"
on a HOCKET_LIBSODIUM=/nowhere
on b
ended "no secret, and no libsodium on rank 0's host" 0 0
said 0 "has no libsodium: whoever reaches the ports of this job can take a rank's place"
on a HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=1
on b HOCKET_SECRET_FILE="$work/one" HOCKET_LIBSODIUM=/nowhere
ended "a secret, and no libsodium on one host" 3 3
said 1 "this host has no libsodium, by which ranks .* prove .*: install it"
on a HOCKET_SECRET_FILE="$work/one" HOCKET_LIBSODIUM=/nowhere HOCKET_INIT_TIMEOUT=2
on b HOCKET_SECRET_FILE="$work/one"
ended "a secret, and no libsodium on rank 0's host" 3 3
said 0 "refused a process at 10.9.0.2: this host has no libsodium"

# ---- Files that are no secret

# bad NAME: rank 0 does not start with $work/file
bad() {
    on a HOCKET_SECRET_FILE="$work/file"
    ended "$1" 3
    said 0 "the secret file $work/file.* $2"
    rm -rf "$work/file"
}
bad "no file" "No such file"
mkdir "$work/file"
bad "a folder" "is no file"
cp "$work/one" "$work/file"
chmod 604 "$work/file"
bad "a file for everybody" "can be read or written by others: set its mode by .chmod 600"
cp "$work/one" "$work/file"
chown 65534 "$work/file"
bad "a file of another user" "belongs to another user"
(umask 077; echo password > "$work/file")
bad "a password" "is too short for a secret: write at least 32 random bytes"

[ $failures = 0 ] && echo "who has no secret stays out"
exit $((failures > 0))

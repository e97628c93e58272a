#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Ranks on two hosts with a secret, without one, and with different ones; without libsodium; with
# files that are no secret. In namespaces of its own; exit code 77 where there can be none.
. "$(dirname "$0")/../support/common.sh"
[ "$(id -u)" = 0 ] || { echo "SKIP: needs root"; exit 77; }
use_testbed 2
export HOME=$work HOCKET_INIT_TIMEOUT=20
unset HOCKET_SECRET_FILE

# on HOST [NAME=VALUE...]: the next rank, there
on() {
    rank ip netns exec "host$1" env HOCKET_RANK=${#ranks[@]} HOCKET_RANKS=2 HOCKET_ADDR=10.77.0.1 \
        HOCKET_PORT=29500 "${@:2}" all_reduce
}

quiet() { ! grep WARN "$work/$1.out" || fail "rank $1 warns"; }

# ---- A secret
head -c 32 /dev/urandom | base64 > "$work/one"
head -c 32 /dev/urandom | base64 > "$work/other"
chmod 600 "$work/one" "$work/other"
on 0
on 1
ended "no secret" 0 0
said 0 "ranks on 2 hosts and no secret: until all have come, whoever reaches port 29500"
quiet 1
on 0 HOCKET_SECRET_FILE="$work/one"
on 1 HOCKET_SECRET_FILE="$work/one"
ended "the same secret" 0 0
quiet 0
for n in 0 1; do
    on $n HOCKET_SECRET_FILE="$work/one" HOCKET_DEBUG=TRACE HOCKET_DEBUG_SUBSYS=ALL \
        HOCKET_TRACE="$work/trace" HOCKET_SECURITY=private
done
ended "the same secret, and everything is encrypted" 0 0
said 0 hocket # it does log
grep -rqFf "$work/one" "$work"/*.out "$work/trace" && fail "the secret is in a log or a trace"
on 0 HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=2
on 1 HOCKET_SECRET_FILE="$work/other"
ended "different secrets" 3 3
said 0 "refused a process at 10.77.0.2: it has another secret"
said 1 "it has another secret, or none. Put the same secret file on each host"
on 0 HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=2
on 1
ended "a secret on rank 0 only" 3 3
said 0 "refused a process at 10.77.0.2: it has no secret file"
said 1 "it has a secret, this one has none"
on 0 HOCKET_INIT_TIMEOUT=2
on 1 HOCKET_SECRET_FILE="$work/one"
ended "a secret on rank 1 only" 3 3
said 0 "refused a process at 10.77.0.2: it has a secret file, and this host has none"

# Without a secret he would be rank 1, as "no secret" shows.
on 0 HOCKET_SECRET_FILE="$work/one"
on 1 HOCKET_RANK=1 HOCKET_INIT_TIMEOUT=2
wait "${ranks[1]}"
on 1 HOCKET_RANK=1 HOCKET_SECRET_FILE="$work/one"
ended "a stranger comes before rank 1" 0 3 0

on 0 HOCKET_SECURITY=secret
on 1 HOCKET_SECURITY=secret
ended "a secret is wanted, and there is none" 3 3
said 0 "HOCKET_SECURITY is set, but ranks on several hosts have no secret: put the same secret file"
said 1 "HOCKET_SECURITY is set, but ranks on several hosts have no secret: put the same secret file"
for file in off "$work/one"; do
    for n in 0 1; do
        rank ip netns exec host$n env HOCKET_SECURITY=secret HOCKET_SECRET_FILE="$file" \
            by_id $n 2 "$work/${file##*/}.id"
    done
    ended "an id, and the secret file $file" 0 0
    if [ "$file" = off ]; then said 0 "no secret file: whoever can read"; else quiet 0; fi
done
mkdir -p "$HOME/.config/hocket"
cp "$work/one" "$HOME/.config/hocket/secret"
on 0 HOCKET_SECURITY=secret
on 1 HOCKET_SECURITY=secret
ended "a secret in its usual place" 0 0
quiet 0
rm -r "$HOME/.config"

# ---- libsodium
on 0
on 1 HOCKET_LIBSODIUM=/nowhere
ended "no secret, and no libsodium on one host" 0 0
said 0 "has no libsodium: whoever reaches the ports of this job can take a rank's place"
on 0 HOCKET_LIBSODIUM=/nowhere
on 1
ended "no secret, and no libsodium on rank 0's host" 0 0
said 0 "has no libsodium: whoever reaches the ports of this job can take a rank's place"
on 0 HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=1
on 1 HOCKET_SECRET_FILE="$work/one" HOCKET_LIBSODIUM=/nowhere
ended "a secret, and no libsodium on one host" 3 3
said 1 "this host has no libsodium, by which ranks .* prove .*: install it"
on 0 HOCKET_SECRET_FILE="$work/one" HOCKET_LIBSODIUM=/nowhere HOCKET_INIT_TIMEOUT=2
on 1 HOCKET_SECRET_FILE="$work/one"
ended "a secret, and no libsodium on rank 0's host" 3 3
said 0 "refused a process at 10.77.0.2: this host has no libsodium"

# ---- Files that are no secret

# bad NAME: rank 0 does not start with $work/file
bad() {
    on 0 HOCKET_SECRET_FILE="$work/file"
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

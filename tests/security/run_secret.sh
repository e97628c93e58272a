#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Ranks on two hosts with one secret, with none yet, and with different ones; without libcrypto;
# with files that are no secret. In namespaces of its own; exit code 77 where there can be none.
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
said 0 "refused a process at 10.77.0.2: it lacks this host's secret file"
said 0 "a copy of $work/one"
said 1 "10.77.0.1 has another secret: copy that host's to HOCKET_SECRET_FILE"
on 0 HOCKET_SECRET_FILE="$work/one" HOCKET_INIT_TIMEOUT=2
on 1 HOME="$work"
ended "only rank 0 names its file" 3 3
said 1 "copy its HOCKET_SECRET_FILE to"

# ---- The file in the home folder
place=.config/hocket/secret
homes() { rm -rf "$work"/home? && mkdir "$work"/home{0,1}; }
at_home() { on "$1" HOME="$work/home$1" "${@:2}"; }
created_nothing() { [ -z "$(find "$work"/home? -mindepth 1)" ] || fail "$1 has created a file"; }

homes
for n in 0 1; do on $n HOME="$work/home0"; done
ended "one home folder" 0 0
quiet 0
[ "$(stat -c %a "$work/home0/$place")" = 600 ] || fail "others can read the secret"
at_home 0
at_home 1 HOCKET_RANK=1
wait "${ranks[1]}"
cp -p "$work/home0/$place" "$work/home1/$place"
at_home 1 HOCKET_RANK=1
ended "a host with another home folder, before and after the copy" 0 3 0
said 1 ".scp -p 10.77.0.1:$place ~/$place.. Or set HOCKET_SECURITY=off on all ranks"

sed -i 's/.$/x/' "$work/home1/$place"
for n in 0 1; do at_home $n HOCKET_SECURITY=off; done
ended "off ignores the files" 0 0
quiet 0
by_ids() {
    for n in 0 1; do
        rank ip netns exec host$n env HOME="$work/home$n" HOCKET_INIT_TIMEOUT=2 \
            by_id $n 2 "$work/$1"
    done
}
by_ids generated.id
ended "an id ignores generated files" 0 0
cp "$work/one" "$work/home0/$place"
by_ids written.id
ended "an id does not replace the user's file" 3 3
homes
by_ids none.id
ended "an id alone" 0 0
created_nothing "a job with an id"
for n in 0 1; do on 0 HOME="$work/home$n" HOCKET_TRANSPORT=tcp; done
ended "one host" 0 0
for n in 0 1; do on 0 HOME=/proc HOCKET_TRANSPORT=tcp HOCKET_LIBCRYPTO=off; done
ended "one host without a home folder or libcrypto" 0 0
created_nothing "a job on one host"

printf 'root:x:0:0::%s:/bin/sh\n' "$work/home0" > "$work/passwd"
mount --bind "$work/passwd" /etc/passwd
on 0 HOME=
on 1 HOME="$work/home0"
ended "no HOME" 0 0
umount /etc/passwd

# broken NAME TEXT VARIABLE...: rank 0 fails with that text once another host comes, even one that
# has the same fault
broken() {
    at_home 0 "${@:3}"
    at_home 1
    ended "$1" 3 3
    said 0 "$2"
    said 1 "10.77.0.1 has no usable secret file or libcrypto"
    for n in 0 1; do on $n HOME="$work/home0" "${@:3}"; done
    ended "$1 on both hosts" 3 3
    for n in 0 1; do said $n "$2"; done
}
ln -sf "$work/nowhere" "$work/home0/$place"
broken "a dangling link" "the secret file $work/home0/$place: No such file"
broken "a read-only home" "cannot create the secret file /proc/$place.*SECURITY=off" HOME=/proc
broken "no file" "HOCKET_SECRET_FILE is off, but" HOCKET_SECRET_FILE=off
broken "no libcrypto" "this host has no usable libcrypto.*libssl3" HOCKET_LIBCRYPTO=off

# ---- FIPS mode, as fips_module(7) sets it. OpenSSL 1.1.1 has no such setting
printf '%s\n' 'openssl_conf = init' '[init]' 'alg_section = algorithms' '[algorithms]' \
    'default_properties = fips=yes' > "$work/fips.cnf"
if ! hocket info | grep -q '^libcrypto *OpenSSL 1'; then
    fips=OPENSSL_CONF=$work/fips.cnf refuses="has a libcrypto that refuses .* FIPS mode.*all ranks"
    broken "FIPS mode" "this host $refuses" "$fips"
    on 0 HOCKET_TRANSPORT=tcp HOCKET_SECURITY=private
    on 0 HOCKET_TRANSPORT=tcp HOCKET_SECURITY=private "$fips"
    ended "FIPS mode on one rank of a host" 3 3
    said 0 "rank 1 (host .*) $refuses"
    for n in 0 1; do on $n HOCKET_SECURITY=off "$fips"; done
    ended "off in FIPS mode" 0 0
    env "$fips" hocket info | grep -q '^libcrypto .*FIPS' || fail "hocket info in FIPS mode"
fi

# ---- Ranks never settle for less
for level in off secret private; do
    on 0 HOCKET_INIT_TIMEOUT=1
    on 1 HOCKET_SECURITY=$level
    ended "$level on rank 1 only" 3 3
    said 1 "HOCKET_SECURITY differs: default .*, $level"
done
on 0 HOCKET_SECURITY=off HOCKET_INIT_TIMEOUT=1 HOCKET_LIBCRYPTO=off
on 1
ended "off on rank 0 only" 3 3
said 1 "HOCKET_SECURITY differs: off at 10.77.0.1, default here"
on 0 HOCKET_INIT_TIMEOUT=1
on 1 HOCKET_SECURITY=off HOCKET_LIBCRYPTO=off
ended "off without libcrypto on rank 1 only" 3 3
said 1 "HOCKET_SECURITY differs"
on 0 HOCKET_INIT_TIMEOUT=1
on 1 HOCKET_LIBCRYPTO=off
ended "no libcrypto on rank 1's host" 3 3
said 0 "Refused: a process at 10.77.0.2: it has no usable secret file or libcrypto"
said 1 "this host has no usable libcrypto: install OpenSSL"
on 0 HOCKET_SECURITY=off
on 1 HOCKET_SECURITY=off HOCKET_LIBCRYPTO=off
ended "off, and no libcrypto on rank 1's host" 0 0
on 0 HOCKET_SECURITY=off HOCKET_LIBCRYPTO=off
on 1 HOCKET_SECURITY=off
ended "off, and no libcrypto on rank 0's host" 0 0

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
(umask 077; printf '%40s\r\n' '' > "$work/file")
bad "white space" "is blank"
(umask 077; head -c 32 /dev/zero > "$work/file")
bad "zeros" "is blank"

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Installs a build into a prefix of its own, without root, moves it, and builds outside programs
# against it: C by pkg-config, C++17 by find_package, shared and static. Looks at what the shared
# library exports. Then builds a project that has hocket as a part, by add_subdirectory and by
# FetchContent.
. "$(dirname "$0")/../support/common.sh"
build=$bin # the argument is BUILD here
here=$(cd "$(dirname "$0")" && pwd)

quietly() { "$@" > "$work/log" 2>&1 || { fail "$*: $(tail -n 12 "$work/log")"; return 1; }; }

quietly cmake --install "$build" --prefix "$work/first" || exit 1
mv "$work/first" "$work/moved prefix" # found relative to itself, blanks included
prefix="$work/moved prefix"
for f in include/hocket/{hocket,train,unstable/status}.h bin/hocket; do
    [ -e "$prefix/$f" ] || fail "not installed: $f"
done
library=$(find "$prefix" -name libhocket.so)
[ -n "$library" ] && [ -n "$(find "$prefix" -name libhocket.a)" ] \
    || { fail "no libraries in $(find "$prefix" -type f)"; exit 1; }

# Exports and name.
others=$(nm -D --defined-only "$library" | awk '$2 != "A" && $3 !~ /^hk_/ { print $3 }')
[ -z "$others" ] || fail "exported, but not hk_*: $(echo $others | head -c 300)"
[ "$(nm -D --defined-only "$library" | grep -c ' T hk_')" -ge 50 ] \
    || fail "fewer than 50 exported hk_* functions"
quietly nm "$library" "${library%.so}.a" && grep -E 'hki_(sim|world)_|cmocka' "$work/log" \
    && fail "the libraries contain test code"
version=$("$prefix/bin/hocket" info | awk '/^hocket/ { print $2 }')
objdump -p "$library" | grep -q "SONAME *libhocket\.so\.0\$" \
    || fail "the SONAME is not libhocket.so.0"

# Headers that stand alone, in C11 and C++17, warnings being errors.
for lang in c:c11 c++:c++17; do
    for header in hocket train; do
        echo "#include <hocket/$header.h>" > "$work/alone.h"
        quietly cc -x "${lang%%:*}" -std="${lang##*:}" -Wall -Wextra -Wpedantic -Werror \
            -fsyntax-only -I"$prefix/include" "$work/alone.h"
    done
done

# A type and a reduction that are exchanged: the compiler says so by itself.
cat > "$work/exchanged.c" <<'END'
#include <hocket/hocket.h>
hk_status f(int *x, hk_comm *c) { return hk_all_reduce(x, x, 4, HK_SUM, HK_I32, c, NULL, NULL); }
END
cc -Werror -fsyntax-only -I"$prefix/include" "$work/exchanged.c" 2> /dev/null \
    && fail "a type and a reduction can be exchanged unseen"

# runs PROGRAM TEXT: two ranks, with the installed command
runs() {
    timeout 60 "$prefix/bin/hocket" run -n 2 --timeout 30 -- "$1" > "$work/out" 2>&1 \
        || { fail "$1: exit code $?: $(cat "$work/out")"; return; }
    grep -q "$2" "$work/out" || fail "$1: no '$2' in: $(cat "$work/out")"
}

# C, by pkg-config. A flag with a blank in it comes back escaped, hence eval.
export PKG_CONFIG_PATH
PKG_CONFIG_PATH=$(dirname "$(find "$prefix" -name hocket.pc)")
export LD_LIBRARY_PATH
LD_LIBRARY_PATH=$(dirname "$library")
if command -v pkg-config > /dev/null; then
    [ "$(pkg-config --modversion hocket)" = "$version" ] \
        || fail "hocket.pc says $(pkg-config --modversion hocket), not $version"
    flags=$(pkg-config --cflags --libs hocket)
    eval "quietly cc -std=c11 -Wall -Wextra -Wpedantic -Werror \"\$here/consumers/consumer.c\"" \
        "-o \"\$work/consumer\" $flags" \
        && runs "$work/consumer" 'C consumer: rank 0 of 2, right'
else
    echo "SKIP: the C consumer: needs pkg-config"
fi

# C++17, by find_package; the shared one finds its library by the run path that CMake writes.
unset LD_LIBRARY_PATH
quietly cmake -S "$here/consumers/cxx" -B "$work/cxx" -DCMAKE_PREFIX_PATH="$prefix" \
    -DVERSION="${version%.*}" && \
    quietly cmake --build "$work/cxx" && {
    runs "$work/cxx/consumer_hocket" 'C++ consumer: rank 0, right'
    runs "$work/cxx/consumer_static" 'C++ consumer: rank 0, right'
}

# As a part of another project, which gets the two libraries and nothing else.
mkdir "$work/part"
(cd "$here/../.." && tar cf - CMakeLists.txt cmake include src tools) | tar xf - -C "$work/part"
tar czf "$work/part.tar.gz" -C "$work" part
for from in $(sample 1 parent part part.tar.gz); do
    parent=$work/parent-$from
    quietly cmake -S "$here/consumers/parent" -B "$parent" -G Ninja -DCMAKE_BUILD_TYPE=Debug \
        -DHOCKET="$work/$from" && \
        quietly cmake --build "$parent" || continue
    runs "$parent/consumer_hocket" 'C consumer: rank 0 of 2, right'
    runs "$parent/consumer_static" 'C consumer: rank 0 of 2, right'
    quietly cmake --install "$parent" --prefix "$parent/prefix"
    [ "$(ls "$parent/prefix")" = programs ] \
        || fail "hocket installs itself with its parent: $(ls "$parent/prefix")"
    [ -z "$(find "$parent" -name hocket -type f)" ] || fail "the parent builds the command"
done

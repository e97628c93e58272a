#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# `make` and `make install` where there is nothing but a C compiler, CMake and Ninja: both work and
# install no package; what is missing is named. All paths may contain spaces.
# Usage: run_make.sh
set -u
source=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { echo "FAIL: $*"; exit 1; }

have() {
    for tool; do
        ln -s "$(command -v "$tool")" "$work/bin/$tool" || fail "no $tool here"
    done
}
# plain_make ARGUMENT...: with the tools of $work/bin alone
plain_make() {
    env -i HOME="$work" PATH="$work/bin" make -C "$checkout" BUILD="$build" \
        CMAKE_FLAGS=-DCMAKE_BUILD_TYPE=Debug "$@" > "$work/out" 2>&1
}

checkout="$work/my checkout"
build="$checkout/my build"
mkdir "$work/bin" "$checkout"
cp -r "$source"/{Makefile,CMakeLists.txt,bench,cmake,examples,include,python,scripts,src,tools} \
    "$checkout"
have sh sed id make nproc cat rm cc as ld ar ranlib
plain_make && fail "it builds without CMake"
grep -q 'apt-get install cmake ninja-build$' "$work/out" \
    || fail "it does not name CMake and Ninja alone: $(cat "$work/out")"

have cmake
ln -s "$(command -v ninja || command -v ninja-build)" "$work/bin/ninja"
plain_make || fail "make: $(tail -n 20 "$work/out")"
"$build/bin/hocket" run -n 2 --timeout 30 -- "$build/bin/all_reduce" > "$work/out" 2>&1 \
    || fail "the first program: $(cat "$work/out")"

# installs FOLDER ARGUMENT...: `make install` with these arguments puts a working command there
installs() {
    plain_make install "${@:2}" || fail "make install ${*:2}: $(tail -n 20 "$work/out")"
    "$1/bin/hocket" --version || fail "not installed in $1: $(tail -n 3 "$work/out")"
}
installs "$work/staged/opt/hk" PREFIX=/opt/hk DESTDIR="$work/staged"
installs "$work/my stage/Ann's  (new) & hk" PREFIX="/Ann's  (new) & hk" DESTDIR="$work/my stage"
# sh and zsh pass a tilde in PREFIX=~/hk on as it is.
installs "$work/staged$work/my hk" 'PREFIX=~/my hk' 'DESTDIR=~/staged'

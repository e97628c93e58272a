#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Tests the PyTorch extension under ASan and UBSan, with assertions on and warnings as errors.
# Python, torch and the library of BUILD are not instrumented. The arguments replace the default
# selection of tests. Exits with 77 if BUILD has no torch.
# Usage: run_extension_sanitized.sh BUILD [PYTEST_ARGUMENT...]
set -euo pipefail
build=$(cd "${1:?usage: run_extension_sanitized.sh BUILD [PYTEST_ARGUMENT...]}" && pwd)
source=$(cd "$(dirname "$0")/.." && pwd)
shift
python=$build/venv/bin/python
if ! compgen -G "$build/venv/lib/python*/site-packages/torch/__init__.py" > /dev/null; then
    echo "SKIP: the sanitized extension: no PyTorch in $build/venv (make python)"
    exit 77
fi
. "$source/scripts/python_env.sh"
cd "$source"

# The flags must follow the package's own, so CXX is a wrapper. The package's cache key ignores CXX,
# so the folder's name depends on the flags.
flags="-O0 -g1 -UNDEBUG -D_GLIBCXX_ASSERTIONS -fsanitize=address,undefined"
flags+=" -fno-sanitize-recover=all -Wall -Wextra -Wno-missing-field-initializers -Werror"
cache=$build/extension-sanitized/$(cksum <<< "$flags" | cut -d' ' -f1)
mkdir -p "$cache"
printf '#!/bin/sh\nLD_PRELOAD= exec g++ "$@" %s\n' "$flags" > "$cache/c++"
chmod +x "$cache/c++"
CXX=$(printf %q "$cache/c++")
export CXX HOCKET_TORCH_CACHE=$cache HOCKET_TORCH_BACKEND=native

# Tests expect some ranks to die, so any report in a file fails the run. GCC's UBSan prints only to
# stderr; it aborts, as assertions do, and ASan reports that. Python and torch leak at exit.
reports=$(mktemp -d)
trap 'rm -rf "$reports"' EXIT
export ASAN_OPTIONS=log_path=$reports/asan:handle_abort=1:detect_leaks=0:malloc_context_size=8
ASAN_OPTIONS+=:quarantine_size_mb=32 # a larger one slows each fork
ASAN_OPTIONS+=:allocator_may_return_null=1 # a test asks for 4 PiB, which then logs only a warning
export UBSAN_OPTIONS=log_path=$reports/ubsan:abort_on_error=1
# ASan intercepts __cxa_throw only if libstdc++ is loaded at startup.
runtimes=$(for name in asan ubsan stdc++; do g++ "-print-file-name=lib$name.so"; done | xargs)

# The command prints the path of the extension that it has loaded.
if ! extension=$(LD_PRELOAD=$runtimes "$python" -m hocket.torch build); then
    cat "$cache"/*.log "$reports"/* 2> /dev/null || true
    exit 1
fi
for symbol in __asan_report_load __ubsan_handle_add_overflow_abort __glibcxx_assert_fail; do
    grep -q "$symbol" "$extension" || { echo "FAILED: $extension lacks $symbol"; exit 1; }
done
echo "sanitized extension: $extension"

if [ $# = 0 ] && [ "${HOCKET_TEST_SAMPLE:-}" = all ]; then
    for file in tests/python/test_torch*.py; do
        [[ $file =~ test_torch_(build|fallback|gpu) ]] || set -- "$@" "$file"
    done
elif [ $# = 0 ]; then
    set -- tests/python/test_torch{,_allocator,_buffer_lifetime,_contract_*,_fork,_futures,_life}.py
fi
# Python's faulthandler would keep ASan from printing the stack of an abort.
code=0
LD_PRELOAD="$runtimes ${LD_PRELOAD:-}" "$python" -m pytest -p no:cacheprovider -p no:faulthandler \
    -ra --color=no -m 'not unsanitized' "$@" || code=$?
if grep -rahv 'WARNING: AddressSanitizer failed to allocate 0x10000000000000 ' "$reports"; then
    echo "FAILED: the sanitizers reported errors"
    exit 1
fi
exit "$code"

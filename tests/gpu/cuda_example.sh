#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Compiles and links examples/cuda_all_reduce.cu with nvcc, and runs it if there is a GPU. The mock
# driver cannot run kernels.
# shellcheck source=../support/common.sh
. "$(dirname "$0")/../support/common.sh"
example=cuda_all_reduce
build=$(dirname "$bin")

"$source/scripts/nvcc" -O2 --Werror all-warnings -Xcompiler -Wall,-Wextra -I"$source/include" \
    "$source/examples/$example.cu" "$build/libhocket.a" -o "$work/$example" \
    || { fail "nvcc cannot build $example.cu"; exit; }

timeout 60 hocket perf all_reduce -n 1 -e 8 --device cuda > "$work/out" 2>&1 < /dev/null
if grep -q 'cannot load the CUDA driver\|finds no GPU\|mock CUDA device' "$work/out"; then
    echo "$example.cu: compiled and linked by nvcc, but NOT RUN: there is no GPU"
    exit
fi
gpu=$(sed -n 's/^# rank 0 on .*: GPU 0, //p' "$work/out")
[ -n "$gpu" ] || { fail "cannot use the GPU: $(cat "$work/out")"; exit; }
for n in 1 2 3; do
    for transport in shm tcp; do
        expect 0 ', 0 wrong$' "$example, $n ranks, $transport" \
            hocket run -n $n --timeout 50 --transport $transport -- "$work/$example"
    done
done
[ "$failures" != 0 ] || echo "$example.cu: compiled by nvcc, and passed on $gpu"

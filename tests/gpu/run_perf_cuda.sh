#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# `hocket perf --device cuda` on the mock driver: each operation, the choice of GPUs, and errors.
# shellcheck source=../support/common.sh
. "$(dirname "$0")/../support/common.sh"
export LD_LIBRARY_PATH=$bin/../mock_cuda
perf=(hocket perf --device cuda -b 257K -e 257K) # above 256K, perf makes few calls

# passes ARGUMENT...: all elements are right, and the mock reports no violation on stderr.
passes() {
    expect 0 '^# Out of bounds values : 0 OK' "$*" "${perf[@]}" "$@"
    if grep -v '^[# ]' "$work/out"; then fail "$*: unexpected output"; fi
}
printed() { grep -q -- "$1" "$work/out" || fail "no '$1' in: $(cat "$work/out")"; }

for op in all_reduce all_gather reduce_scatter broadcast reduce gather scatter all_to_all \
    all_gather_v reduce_scatter_v all_to_all_v gather_v scatter_v send_recv; do
    passes "$op" -n 2
done
for op in all_reduce all_gather reduce_scatter; do
    passes "$op" -n 3 --in-place --dtype bf16 --transport tcp
done
passes send_recv -n 3 --matrix

# Three ranks share the mock's two GPUs.
passes all_reduce -n 3 --algo ring --json "$work/json"
printed '^# rank 0 on .*: GPU 0, mock CUDA device 0$'
printed '^# rank 1 on .*: GPU 1, mock CUDA device 1$'
printed '^# rank 2 on .*: GPU 0, mock CUDA device 0$'
printed 'cuMemAlloc buffers'
expect 0 '^cuda 3 mock CUDA device 1$' json python3 -c '
import json, sys
report = json.load(open(sys.argv[1]))
print(report["device"], len(report["gpus"]), report["gpus"][1])' "$work/json"
expect 0 'Wire format int8 *: [3-9]\.' "--wire" \
    hocket run -n 2 --hosts-of 1 -- "${perf[@]}" all_reduce --wire int8

expect 2 "cpu.*cuda" "unknown device" hocket perf all_reduce -n 1 --device tpu
expect 2 'init has no buffers: remove --device cuda' init "${perf[@]}" init -n 1
expect 2 'barrier has no buffers: remove --device cuda' barrier "${perf[@]}" barrier -n 1
expect 2 'registered .*: remove it' --registered "${perf[@]}" all_reduce -n 1 --registered
expect 2 'fresh .*: remove it' --fresh "${perf[@]}" all_reduce -n 1 --fresh

expect 3 'out of GPU memory for [0-9]* bytes: lower -e' "too large" \
    "${perf[@]}" all_reduce -n 1 -b 1000000G -e 1000000G
expect 3 'finds no GPU: check nvidia-smi' "no GPU" \
    env MOCK_CUDA_INIT_ERROR=100 "${perf[@]}" all_reduce -n 1
expect 3 'cuInit failed: CUDA_ERROR_UNKNOWN' "driver error" \
    env MOCK_CUDA_INIT_ERROR=999 "${perf[@]}" all_reduce -n 1

# These files hide any driver that the machine has.
export LD_LIBRARY_PATH=$work
touch "$work/libcuda.so.1"
expect 3 'cannot load the CUDA driver .*--device cpu' "no driver" "${perf[@]}" all_reduce -n 1
expect 0 'malloc buffers' "cpu needs no driver" "${perf[@]}" all_reduce -n 1 --device cpu
ln -sf "$bin/../libhocket.so" "$work/libcuda.so.1"
expect 3 'libcuda.so.1 has no cu.*: install a driver' "old driver" "${perf[@]}" all_reduce -n 1

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# What the commands say about RDMA ports, and how a job of processes fails without one. The mock
# libibverbs moves no data between processes, so no job here gets that far.
# shellcheck source=tests/support/common.sh
. "$(dirname "$0")/../support/common.sh"
export HOCKET_LIBIBVERBS=$bin/../mock_verbs/libibverbs.so.1

expect 0 '' 'info rdma' hocket info rdma
diff "$work/out" - << END || fail 'info rdma: another list'
  mock0:1, RoCE, 2.5 Gbit/s, no NUMA node, active
  mock1:1, InfiniBand, 400 Gbit/s, NUMA node 0, active, selected
  mock1:2, InfiniBand, 10 Gbit/s, NUMA node 0, down
END
expect 0 'mock0:1.*selected' 'info: filter' env HOCKET_IB_HCA=^mock1 hocket info
expect 0 'no active port among mock1:2' 'info: down' env HOCKET_IB_HCA=mock1:2 hocket info
expect 0 '^  RDMA mock1:1, InfiniBand, 400 Gbit/s, NUMA node 0, active$' topo hocket topo

# refused TEXT VARIABLE=VALUE: rank 1 has the setting, and rank 0 fails with the text too.
refused() {
    export HOCKET_JOB=rdma-$$-$RANDOM HOCKET_RANKS=2 HOCKET_TRANSPORT=ib
    rank env HOCKET_RANK=0 rdma_rank 1
    rank env HOCKET_RANK=1 "$2" rdma_rank 1
    ended "$2" 3
    said 0 "rank 1 cannot use RDMA: $1"
    said 1 "rank 1 cannot use RDMA: $1"
    unset HOCKET_JOB HOCKET_RANKS HOCKET_TRANSPORT
}
refused 'no libibverbs with HOCKET_LIBIBVERBS=off: unset it' HOCKET_LIBIBVERBS=off
refused 'no libibverbs with HOCKET_LIBIBVERBS=libm.so.6' HOCKET_LIBIBVERBS=libm.so.6
refused 'no active port among mock1:2: check the link and the subnet manager' HOCKET_IB_HCA=mock1:2
HOCKET_IB_HCA=mock0 refused \
    'HOCKET_IB_GID_INDEX=1 is no GID of mock0:1: unset it, or use 3 (192.0.2.1)' \
    HOCKET_IB_GID_INDEX=1
# shellcheck disable=SC2016
expect 0 'RDMA uses mock0:1, because not all ranks are in the subnet of the faster mock1:1' \
    'rank 1 lacks InfiniBand' hocket run -n 2 --transport ib -- \
    sh -c '[ "$HOCKET_RANK" = 0 ] || export MOCK_VERBS_PROFILE=container; exec rdma_rank 0'
expect 3 'rank [01] of 2: RDMA on mock1:1 is not encrypted.*HOCKET_SECURITY=secret' private \
    env HOCKET_SECURITY=private hocket run -n 2 --transport ib -- rdma_rank 1
expect 0 'whose link has 50000 MB/s' 'nominal rate' \
    env HOCKET_DEBUG=INFO HOCKET_DEBUG_SUBSYS=TUNING hocket run -n 2 --transport ib -- rdma_rank 0

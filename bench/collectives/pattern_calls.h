/* SPDX-License-Identifier: Apache-2.0
 *
 * The calls of a benchmark on hocket or, with -DUSE_MPI, on MPI. Each exits if it fails. A NULL
 * request makes a call blocking. */
#ifndef BENCH_PATTERN_CALLS_H
#define BENCH_PATTERN_CALLS_H

#include <stdint.h>

#include "harness.h"

enum { MAX_RANKS = 256, MAX_REQUESTS = 8 };

static inline float from_bf16(uint16_t x)
{
    const uint32_t bits = (uint32_t)x << 16;
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

/* Rounds to nearest even. Has no special case for NaN. */
static inline uint16_t to_bf16(float value)
{
    uint32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return (uint16_t)((bits + 0x7fff + (bits >> 16 & 1)) >> 16);
}

#ifdef USE_MPI /* whose default error handler aborts the job */
typedef MPI_Request request;
typedef int block_count;

static inline void sum_f32(const float *in, float *out, int n, request *r)
{
    if (r)
        MPI_Iallreduce(in, out, n, MPI_FLOAT, MPI_SUM, WORLD, r);
    else
        MPI_Allreduce(in, out, n, MPI_FLOAT, MPI_SUM, WORLD);
}

/* MPI has no bf16. The compiler vectorizes this operation at -O3 -march=native. */
static inline void add_bf16(void *in, void *in_out, int *count, MPI_Datatype *type)
{
    const uint16_t *restrict a = in;
    uint16_t *restrict b = in_out;
    for (int i = 0, n = *count; i < n; i++)
        b[i] = to_bf16(from_bf16(a[i]) + from_bf16(b[i]));
}

static inline void sum_bf16(const void *in, void *out, int n)
{
    static MPI_Op op = MPI_OP_NULL;
    if (op == MPI_OP_NULL) MPI_Op_create(add_bf16, true, &op);
    MPI_Allreduce(in, out, n, MPI_UINT16_T, op, WORLD);
}

static inline void send_to(const float *in, int n, int peer, bool eager, request *r)
{
    if (r)
        (eager ? MPI_Isend : MPI_Issend)(in, n, MPI_FLOAT, peer, 0, WORLD, r);
    else
        (eager ? MPI_Send : MPI_Ssend)(in, n, MPI_FLOAT, peer, 0, WORLD);
}

static inline void receive_from(float *out, int n, int peer, request *r)
{
    if (r)
        MPI_Irecv(out, n, MPI_FLOAT, peer, 0, WORLD, r);
    else
        MPI_Recv(out, n, MPI_FLOAT, peer, 0, WORLD, MPI_STATUS_IGNORE);
}

static inline void all_to_all_v(const float *in, const block_count *in_counts,
                                const block_count *in_at, float *out, const block_count *out_counts,
                                const block_count *out_at)
{
    MPI_Alltoallv(in, in_counts, in_at, MPI_FLOAT, out, out_counts, out_at, MPI_FLOAT, WORLD);
}

static inline void broadcast_from_0(float *buffer, int n)
{
    MPI_Bcast(buffer, n, MPI_FLOAT, 0, WORLD);
}
static inline void barrier(void) { MPI_Barrier(WORLD); }
static inline void wait_all(request *r, int n) { MPI_Waitall(n, r, MPI_STATUSES_IGNORE); }
#else
typedef hk_request *request;
typedef size_t block_count;

static inline void succeed(hk_status status)
{
    if (status) require(false, hk_last_error(comm));
}

static inline void sum_f32(const float *in, float *out, int n, request *r)
{
    succeed(hk_all_reduce(in, out, n, HK_F32, HK_SUM, comm, NULL, r));
}

static inline void sum_bf16(const void *in, void *out, int n)
{
    succeed(hk_all_reduce(in, out, n, HK_BF16, HK_SUM, WORLD));
}

/* Ignores `eager`: the driver selects the protocol with HOCKET_EAGER_LIMIT. */
static inline void send_to(const float *in, int n, int peer, bool eager, request *r)
{
    succeed(hk_send(in, n, HK_F32, peer, comm, NULL, r));
}

static inline void receive_from(float *out, int n, int peer, request *r)
{
    succeed(hk_recv(out, n, HK_F32, peer, comm, NULL, r));
}

static inline void all_to_all_v(const float *in, const block_count *in_counts,
                                const block_count *in_at, float *out, const block_count *out_counts,
                                const block_count *out_at)
{
    succeed(hk_all_to_all_v(in, in_counts, in_at, out, out_counts, out_at, HK_F32, WORLD));
}

static inline void broadcast_from_0(float *buffer, int n)
{
    succeed(hk_broadcast(buffer, buffer, n, HK_F32, 0, WORLD));
}

static inline void barrier(void) { succeed(hk_barrier(WORLD)); }
static inline void wait_all(request *r, int n) { succeed(hk_wait_all(r, n)); }
#endif

#endif

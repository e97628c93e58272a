/* SPDX-License-Identifier: Apache-2.0
 * Prepares collectives and messages in a rank's arena, with their inputs and expected results. */
#ifndef TEST_GPU_OPERATION_H
#define TEST_GPU_OPERATION_H

#include "gpu_job.h"
#include "plan/call.h"

/* The same on all ranks. */
typedef struct gpu_case {
    hki_op op;
    hk_dtype dtype;
    hk_redop redop;
    size_t count;  /* vector variants: blocks have this many elements, half as many, one or none */
    int salt;      /* selects the values, the root, and which blocks are short */
    bool in_place; /* ignored where an operation does not allow it */
    bool gaps;     /* vector variants: blocks in reverse order, with elements between them */
    size_t offset; /* of the buffers from an aligned address, in elements */
} gpu_case;

/* The blocks of a send or recv buffer. A buffer without elements is NULL. */
typedef struct gpu_side {
    uint8_t *buffer;
    int blocks;
    size_t counts[GPU_RANKS_MAX], displacements[GPU_RANKS_MAX];
    size_t bytes; /* with gaps */
} gpu_side;

/* Must stay in place until the operation has finished. */
typedef struct gpu_operation {
    hki_call call;
    gpu_side send, recv;
} gpu_operation;

/* Returns a sum of 32-bit integers, out of place. */
static inline gpu_case gpu_simple_case(hki_op op, size_t count, int salt)
{
    return (gpu_case){.op = op, .dtype = HK_I32, .redop = HK_SUM, .count = count, .salt = salt};
}

void gpu_prepare(gpu_rank *r, gpu_case c, gpu_operation *operation);

hk_status gpu_start(const gpu_operation *operation, hk_comm *comm, const hk_options *options,
                    hk_request **request);

/* Prepares, uploads, runs and verifies a case on r->comm. */
void gpu_run_case(gpu_rank *r, gpu_case c);

/* Writes the bytes of the message with that number to host memory. */
void gpu_fill_message(void *host, size_t bytes, int message);

/* Return arena memory that holds a message, and memory that is expected to receive it. */
void *gpu_outgoing(gpu_rank *r, size_t bytes, int message);
void *gpu_incoming(gpu_rank *r, size_t bytes, int message);

#endif

/* SPDX-License-Identifier: Apache-2.0
 * Prepares collectives and messages on device memory; see gpu_operation.h. */
#include "gpu_operation.h"

#include "collectives.h"
#include "values.h"

enum { GAP = 3 };

static int root_of(const gpu_rank *r, const gpu_case *c) { return c->salt % r->ranks; }

/* Returns the length of the block that rank `from` contributes to rank `to`. */
static size_t block_count(const gpu_rank *r, const gpu_case *c, int from, int to)
{
    const size_t lengths[] = {c->count, c->count / 2, c->count, 0, c->count ? 1 : 0};
    const int idle_rank = c->salt % 3 ? -1 : c->salt / 3 % r->ranks;
    switch (c->op) {
    case HKI_ALL_GATHER_V:
    case HKI_GATHER_V:
        return lengths[(from + c->salt) % 5];
    case HKI_REDUCE_SCATTER_V:
    case HKI_SCATTER_V:
        return lengths[(to + c->salt) % 5];
    case HKI_ALL_TO_ALL_V:
        return from == idle_rank || to == idle_rank ? 0 : lengths[(from + 2 * to + c->salt) % 5];
    default:
        return c->count;
    }
}

static void lay_out(const gpu_rank *r, const gpu_case *c, bool sends, gpu_side *side)
{
    const hki_side shape = sends ? hki_ops[c->op].in : hki_ops[c->op].out;
    const bool gaps = c->gaps && shape.counted && shape.is == HKI_BLOCKS;
    size_t end = 0;
    *side = (gpu_side){.blocks = shape.is == HKI_BLOCKS ? r->ranks : 1};
    if (sends ? shape.on_root && r->rank != root_of(r, c)
              : !has_result(c->op, r->rank, root_of(r, c)))
        side->blocks = 0;
    for (int i = 0; i < side->blocks; i++) {
        const int b = gaps ? side->blocks - 1 - i : i;
        side->counts[b] = sends ? block_count(r, c, r->rank, b) : block_count(r, c, b, r->rank);
        side->displacements[b] = end + (gaps && side->counts[b] ? GAP : 0);
        end = side->displacements[b] + side->counts[b];
    }
    side->bytes = end * hk_dtype_size(c->dtype);
}

static void allocate(gpu_rank *r, const gpu_case *c, gpu_side *side)
{
    if (side->bytes)
        side->buffer = gpu_allocate(r, side->bytes, c->offset * hk_dtype_size(c->dtype));
}

static void place_buffers(gpu_rank *r, const gpu_case *c, gpu_operation *o)
{
    const bool send_has_blocks = hki_ops[c->op].in.is == HKI_BLOCKS;
    const bool recv_has_blocks = hki_ops[c->op].out.is == HKI_BLOCKS;
    gpu_side *outer = send_has_blocks ? &o->send : &o->recv;
    gpu_side *inner = send_has_blocks ? &o->recv : &o->send;
    allocate(r, c, outer);
    if (!c->in_place || !outer->bytes || !inner->bytes || (send_has_blocks && recv_has_blocks)) {
        allocate(r, c, inner);
        return;
    }
    const int own = send_has_blocks || recv_has_blocks ? r->rank : 0;
    inner->buffer = outer->buffer + outer->displacements[own] * hk_dtype_size(c->dtype);
}

static void write_values(gpu_rank *r, const gpu_case *c, const gpu_operation *o)
{
    const size_t size = hk_dtype_size(c->dtype);
    const bool gathers = hki_ops[c->op].in.is == HKI_BLOCK;
    const int divisor = hki_ops[c->op].reduces && c->redop == HK_AVG ? r->ranks : 1;
    for (int b = 0; o->send.bytes && b < o->send.blocks; b++) {
        const uint8_t *block = o->send.buffer + o->send.displacements[b] * size;
        uint8_t *initial = gpu_initial(r, block);
        for (size_t i = 0; i < o->send.counts[b]; i++)
            store(initial + i * size, c->dtype,
                  given_at(r->rank, gathers ? r->rank : b, i, c->salt, c->redop), 1);
        memcpy(gpu_expected(r, block), initial, o->send.counts[b] * size);
    }
    for (int b = 0; o->recv.bytes && b < o->recv.blocks; b++) {
        uint8_t *expected = gpu_expected(r, o->recv.buffer + o->recv.displacements[b] * size);
        for (size_t i = 0; i < o->recv.counts[b]; i++)
            store(expected + i * size, c->dtype,
                  expected_at(c->op, r->ranks, r->rank, root_of(r, c), b, i, c->salt, c->redop),
                  divisor);
    }
}

void gpu_prepare(gpu_rank *r, gpu_case c, gpu_operation *operation)
{
    gpu_side *send = &operation->send, *recv = &operation->recv;
    snprintf(r->context, sizeof r->context, "%s of %zu %s, %s, salt %d, offset %zu%s%s",
             hki_ops[c.op].name, c.count, hk_dtype_name(c.dtype), hk_redop_name(c.redop), c.salt,
             c.offset, c.in_place ? ", in place" : "", c.gaps ? ", gaps" : "");
    lay_out(r, &c, true, send);
    lay_out(r, &c, false, recv);
    place_buffers(r, &c, operation);
    write_values(r, &c, operation);
    operation->call = (hki_call){.op = c.op,
                                 .root = (uint32_t)root_of(r, &c),
                                 .dtype = c.dtype,
                                 .redop = c.redop,
                                 .count = block_count(r, &c, r->rank, r->rank),
                                 .in_counts = send->blocks ? send->counts : NULL,
                                 .in_displs = send->blocks && c.gaps ? send->displacements : NULL,
                                 .out_counts = recv->blocks ? recv->counts : NULL,
                                 .out_displs = recv->blocks && c.gaps ? recv->displacements : NULL};
}

hk_status gpu_start(const gpu_operation *operation, hk_comm *comm, const hk_options *options,
                    hk_request **request)
{
    return call_collective(&operation->call, operation->send.buffer, operation->recv.buffer, comm,
                           options, request);
}

void gpu_run_case(gpu_rank *r, gpu_case c)
{
    gpu_operation operation;
    hk_request *request = NULL;
    gpu_prepare(r, c, &operation);
    gpu_upload(r, r->stream);
    GPU_OK(r, gpu_start(&operation, r->comm, &r->options, c.salt % 4 == 3 ? &request : NULL));
    GPU_OK(r, hk_wait(&request));
    gpu_verify(r);
}

void gpu_fill_message(void *host, size_t bytes, int message)
{
    for (size_t i = 0; i < bytes; i++)
        ((uint8_t *)host)[i] = (uint8_t)((i + 1) * ((size_t)message * 2 + 2654435761U) >> 7 ^
                                         message);
}

void *gpu_incoming(gpu_rank *r, size_t bytes, int message)
{
    void *device = gpu_allocate(r, bytes, (size_t)message % 7);
    gpu_fill_message(gpu_expected(r, device), bytes, message);
    return device;
}

void *gpu_outgoing(gpu_rank *r, size_t bytes, int message)
{
    void *device = gpu_incoming(r, bytes, message);
    memcpy(gpu_initial(r, device), gpu_expected(r, device), bytes);
    return device;
}

/* SPDX-License-Identifier: Apache-2.0
 * For each collective: how to call it, where its blocks are, and what they must contain. Rank 0 is
 * the root. */
#include "perf.h"

#include "plans/choice.h"

#include <stdlib.h>
#include <string.h>

enum { ROOT = 0, VERIFIED_CALLS = 4 };

#define DEFINE(op, ...)                                                                            \
    static hk_status op(perf_case *c)                                                              \
    {                                                                                              \
        const perf_options *o = c->run->o;                                                         \
        return hk_##op(c->send, __VA_ARGS__, c->run->comm, o->options.wire ? &o->options : NULL,   \
                       NULL);                                                                      \
    }
#define CALL(op, ...) DEFINE(op, c->recv, c->count, o->dtype, ##__VA_ARGS__)
#define CALL_V(op, ...) DEFINE(op, c->recv, c->counts, NULL, o->dtype, ##__VA_ARGS__)
CALL(all_reduce, o->redop)
CALL(all_gather)
CALL(reduce_scatter, o->redop)
CALL(broadcast, ROOT)
CALL(reduce, o->redop, ROOT)
CALL(gather, ROOT)
CALL(scatter, ROOT)
CALL(all_to_all)
CALL(scan, o->redop)
CALL(exscan, o->redop)
CALL_V(all_gather_v)
CALL_V(reduce_scatter_v, o->redop)
DEFINE(all_to_all_v, c->counts, NULL, c->recv, c->counts, NULL, o->dtype)
DEFINE(gather_v, c->counts[c->run->rank], c->recv, c->counts, NULL, o->dtype, ROOT)
DEFINE(scatter_v, c->counts, NULL, c->recv, c->counts[c->run->rank], o->dtype, ROOT)
#undef DEFINE
#undef CALL
#undef CALL_V

static hk_status barrier(perf_case *c) { return hk_barrier(c->run->comm, NULL, NULL); }

#define ROW(NAME, name, ...) [HKI_##NAME] = (name),
const perf_call perf_calls[HKI_OPS] = {HKI_OPERATIONS(ROW)};
#undef ROW

/* Is the full vector made of one block for each rank? */
static bool split(hki_op op)
{
    return hki_ops[op].in.is == HKI_BLOCKS || hki_ops[op].out.is == HKI_BLOCKS;
}

/* nccl-tests' factors: what makes busbw comparable over operations and ranks. */
static double perf_bus_factor(hki_op op, int ranks)
{
    const double others = (double)(ranks - 1) / ranks;
    if (!hki_op_moves(op)) return 0;
    if (split(op)) return others;
    return hki_ops[op].reduces == HKI_ALL_RANKS && !hki_op_rooted(op) ? 2 * others : 1;
}

/* ---- Blocks: those of vector variants have 1, 2, 3 ... parts of the vector, and the last one the
 * rest */

/* Elements of block b of a rank's buffer. In all_to_all_v each rank begins with another length, so
 * that what two ranks send each other is equally long. */
static size_t length(const perf_case *c, int rank, int b)
{
    const hki_op op = c->run->o->op;
    const int P = c->run->ranks;
    const bool own = hki_ops[op].in.is == HKI_BLOCKS && hki_ops[op].out.is == HKI_BLOCKS;
    if (!hki_op_has_counts(op)) return c->count;
    const size_t parts = (size_t)P * (size_t)(P + 1) / 2;
    const int k = own ? (rank + b) % P : b;
    return c->count / parts * (size_t)(k + 1) + (k == P - 1 ? c->count % parts : 0);
}

/* Elements before it. */
static size_t start(const perf_case *c, int rank, int b)
{
    size_t at = 0;
    for (int k = 0; k < b; k++)
        at += length(c, rank, k);
    return at;
}

/* ---- Buffers */

static bool sends(const perf_run *r) { return !hki_ops[r->o->op].in.on_root || r->rank == ROOT; }
static bool receives(const perf_run *r)
{
    if (hki_ops[r->o->op].reduces == HKI_EXCLUSIVE) return r->rank > 0;
    return !hki_ops[r->o->op].out.on_root || r->rank == ROOT;
}

/* In place one side is the other, or this rank's block of it where that side holds all blocks. */
static void place(perf_case *c)
{
    const perf_options *o = c->run->o;
    const int rank = c->run->rank;
    const size_t own = start(c, rank, rank) * hk_dtype_size(o->dtype);
    c->send = c->memory[0].data;
    c->recv = c->memory[1].data;
    if (!o->in_place) return;
    c->recv = c->memory[0].data;
    if (hki_ops[o->op].out.is == HKI_BLOCKS && receives(c->run)) c->send = (char *)c->recv + own;
    if (hki_ops[o->op].in.is == HKI_BLOCKS && sends(c->run)) c->recv = (char *)c->send + own;
}

/* Elements of this rank's input. */
static size_t input(const perf_case *c)
{
    const perf_run *r = c->run;
    if (hki_ops[r->o->op].in.is == HKI_BLOCKS) return start(c, r->rank, r->ranks);
    return hki_ops[r->o->op].in.is == HKI_BLOCK ? length(c, r->rank, r->rank) : c->count;
}

/* Writes the input again, quickly, as all ranks shall begin the next call together. For the same
 * reason a rank that has none writes as much elsewhere. */
static void refresh(perf_case *c)
{
    const perf_run *r = c->run;
    const uintptr_t from = (uintptr_t)(sends(r) ? c->send : c->recv),
                    to = from + input(c) * hk_dtype_size(r->o->dtype);
    for (volatile uint64_t *w = (uint64_t *)((from + 7) / 8 * 8); (uintptr_t)(w + 1) <= to; w++)
        *w = *w;
}

/* Returns the host address that corresponds to `at` in the buffer's data. */
static char *on_host(const perf_buffer *b, const void *at)
{
    return (char *)b->host + ((const char *)at - (const char *)b->data);
}

static void fill(perf_case *c)
{
    const perf_run *r = c->run;
    memset(c->memory[1].host, 0xa5, c->room);
    if (r->o->in_place) memset(c->memory[0].host, 0xa5, c->room);
    if (sends(r)) perf_fill(r, on_host(&c->memory[0], c->send), r->rank, 0, input(c));
    perf_upload(&c->memory[0]);
    if (!r->o->in_place) perf_upload(&c->memory[1]);
}

/* Elements that are not what the operation is defined to give. */
static uint64_t wrong_here(const perf_case *c)
{
    const perf_run *r = c->run;
    const hki_op op = r->o->op;
    const bool divides = hki_ops[op].in.is == HKI_BLOCKS;
    if (!hki_op_moves(op) || !receives(r)) return 0;
    const perf_buffer *result = &c->memory[r->o->in_place ? 0 : 1];
    const char *at = on_host(result, c->recv);
    perf_download(result);
    if (hki_ops[op].out.is != HKI_BLOCKS)
        return perf_wrong(r, at, hki_ops[op].reduces ? PERF_REDUCED : ROOT,
                          divides ? start(c, ROOT, r->rank) : 0,
                          divides ? length(c, ROOT, r->rank) : c->count);
    uint64_t wrong = 0;
    for (int b = 0; b < r->ranks; b++) {
        const size_t count = length(c, r->rank, b);
        wrong += perf_wrong(r, at, b, divides ? start(c, b, r->rank) : 0, count);
        at += count * hk_dtype_size(r->o->dtype);
    }
    return wrong;
}

static uint64_t verify(perf_case *c)
{
    fill(c);
    perf_must(c->run->comm, c->run->o->name, perf_calls[c->run->o->op](c));
    return wrong_here(c);
}

/* ---- Sizes */

static void one_size(perf_run *r, size_t bytes)
{
    const hki_op op = r->o->op;
    const size_t size = hk_dtype_size(r->o->dtype),
                 blocks = split(op) && !hki_op_has_counts(op) ? (size_t)r->ranks : 1,
                 fits = bytes / blocks / size;
    perf_case c = {.run = r,
                   .count = !hki_op_moves(op) ? 0
                            : fits            ? fits
                                              : 1,
                   .refresh = r->o->fresh ? refresh : NULL};
    perf_result result = {.bytes = bytes,
                          .count = c.count,
                          .moved = (double)(c.count * size * blocks),
                          .pair = {-1, -1}};
    c.room = c.count * size * blocks;
    for (int k = 0; k < 2; k++)
        c.memory[k] = perf_memory(r, c.room);
    c.counts = tool_alloc((size_t)r->ranks * sizeof *c.counts);
    for (int b = 0; b < r->ranks; b++)
        c.counts[b] = length(&c, r->rank, b);
    place(&c);
    uint64_t wrong = 0;
    for (int k = 0; k < VERIFIED_CALLS; k++)
        wrong += verify(&c);
    fill(&c);
    perf_time(r, perf_calls[op], &c, 1, &result);
    if (!r->o->in_place) wrong += wrong_here(&c); /* the timed calls gave that */
    result.wrong = perf_sum(r, wrong + verify(&c));
    result.calls += VERIFIED_CALLS + 1;
    /* The first calls may have changed both answers, by a link probe. A call on GPU memory runs in
     * chunks, to which neither answer for the whole size applies. */
    if (!r->o->cuda) {
        const hki_choice choice = hki_choice_of(r->comm, op, c.count, r->o->dtype, r->o->redop,
                                                r->o->options.wire);
        result.algorithm = choice.algo ? choice.algo->name : NULL;
        result.predicted_us = hki_choice_predict_us(r->comm, choice);
    }
    for (int k = 0; k < 2; k++)
        perf_memory_free(r, &c.memory[k]);
    free(c.counts);
    perf_report_row(r, &result);
}

void perf_collective(perf_run *r)
{
    const perf_options *o = r->o;
    r->bus_factor = perf_bus_factor(o->op, r->ranks);
    perf_report_begin(r);
    if (!hki_op_moves(o->op)) return one_size(r, 0);
    for (size_t bytes = o->min; bytes <= o->max; bytes = perf_next(o, bytes))
        one_size(r, bytes);
}

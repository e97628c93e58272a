/* SPDX-License-Identifier: Apache-2.0
 * For each collective: how to call it, where its blocks are, and what they must contain. Rank 0 is
 * the root. */
#include "perf.h"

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

/* Every operation that the library has. */
const perf_op perf_ops[] = {
    {"all_reduce", all_reduce},
    {"all_gather", all_gather},
    {"reduce_scatter", reduce_scatter},
    {"broadcast", broadcast},
    {"reduce", reduce},
    {"gather", gather},
    {"scatter", scatter},
    {"all_to_all", all_to_all},
    {"all_gather_v", all_gather_v},
    {"reduce_scatter_v", reduce_scatter_v},
    {"all_to_all_v", all_to_all_v},
    {"gather_v", gather_v},
    {"scatter_v", scatter_v},
    {"barrier", barrier},
    {"scan", scan},
    {"exscan", exscan},
};
const size_t perf_ops_n = sizeof perf_ops / sizeof *perf_ops;

const perf_op *perf_op_find(const char *name)
{
    for (size_t i = 0; i < perf_ops_n; i++)
        if (!strcmp(perf_ops[i].name, name)) return &perf_ops[i];
    return NULL;
}

static bool moves_nothing(const hk_tool_op *op) { return op->in.holds == HK_TOOL_NOTHING; }
/* Is the full vector made of one block for each rank? */
static bool split(const hk_tool_op *op)
{
    return op->in.holds == HK_TOOL_BLOCKS || op->out.holds == HK_TOOL_BLOCKS;
}

/* nccl-tests' factors: what makes busbw comparable over operations and ranks. */
static double perf_bus_factor(const hk_tool_op *op, int ranks)
{
    const double others = (double)(ranks - 1) / ranks;
    if (moves_nothing(op)) return 0;
    if (split(op)) return others;
    return op->reduces == HK_TOOL_ALL && !op->rooted ? 2 * others : 1;
}

/* ---- Blocks: those of vector variants have 1, 2, 3 ... parts of the vector, and the last one the
 * rest */

/* Elements of block b of a rank's buffer. In all_to_all_v each rank begins with another length, so
 * that what two ranks send each other is equally long. */
static size_t length(const perf_case *c, int rank, int b)
{
    const hk_tool_op *op = &c->run->o->is;
    const int P = c->run->ranks;
    const bool own = op->in.holds == HK_TOOL_BLOCKS && op->out.holds == HK_TOOL_BLOCKS;
    if (!op->has_counts) return c->count;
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

static bool sends(const perf_run *r) { return !r->o->is.in.on_root || r->rank == ROOT; }
static bool receives(const perf_run *r)
{
    if (r->o->is.reduces == HK_TOOL_EXCLUSIVE) return r->rank > 0;
    return !r->o->is.out.on_root || r->rank == ROOT;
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
    if (o->is.out.holds == HK_TOOL_BLOCKS && receives(c->run)) c->send = (char *)c->recv + own;
    if (o->is.in.holds == HK_TOOL_BLOCKS && sends(c->run)) c->recv = (char *)c->send + own;
}

/* Elements of this rank's input. */
static size_t input(const perf_case *c)
{
    const perf_run *r = c->run;
    if (r->o->is.in.holds == HK_TOOL_BLOCKS) return start(c, r->rank, r->ranks);
    return r->o->is.in.holds == HK_TOOL_BLOCK ? length(c, r->rank, r->rank) : c->count;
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
    const hk_tool_op *op = &r->o->is;
    const bool divides = op->in.holds == HK_TOOL_BLOCKS;
    if (moves_nothing(op) || !receives(r)) return 0;
    const perf_buffer *result = &c->memory[r->o->in_place ? 0 : 1];
    const char *at = on_host(result, c->recv);
    perf_download(result);
    if (op->out.holds != HK_TOOL_BLOCKS)
        return perf_wrong(r, at, op->reduces ? PERF_REDUCED : ROOT,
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
    perf_must(c->run->comm, c->run->o->op->name, c->run->o->op->call(c));
    return wrong_here(c);
}

/* ---- Sizes */

static void one_size(perf_run *r, size_t bytes)
{
    const perf_op *op = r->o->op;
    const size_t size = hk_dtype_size(r->o->dtype),
                 blocks = split(&r->o->is) && !r->o->is.has_counts ? (size_t)r->ranks : 1,
                 fits = bytes / blocks / size;
    perf_case c = {.run = r,
                   .count = moves_nothing(&r->o->is) ? 0
                            : fits                   ? fits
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
    perf_time(r, op->call, &c, 1, &result);
    if (!r->o->in_place) wrong += wrong_here(&c); /* the timed calls gave that */
    result.wrong = perf_sum(r, wrong + verify(&c));
    result.calls += VERIFIED_CALLS + 1;
    /* The first calls may have changed both answers, by a link probe. A call on GPU memory runs in
     * chunks, to which neither answer for the whole size applies. */
    if (!r->o->cuda) {
        result.algorithm = hk_tool_algorithm(r->comm, op->name, c.count, r->o->dtype, r->o->redop,
                                             r->o->options.wire);
        result.predicted_us = hk_tool_predicted(r->comm, op->name, c.count, r->o->dtype,
                                                r->o->redop, r->o->options.wire);
    }
    for (int k = 0; k < 2; k++)
        perf_memory_free(r, &c.memory[k]);
    free(c.counts);
    perf_report_row(r, &result);
}

void perf_collective(perf_run *r)
{
    const perf_options *o = r->o;
    r->bus_factor = perf_bus_factor(&o->is, r->ranks);
    perf_report_begin(r);
    if (moves_nothing(&o->is)) return one_size(r, 0);
    for (size_t bytes = o->min; bytes <= o->max; bytes = perf_next(o, bytes))
        one_size(r, bytes);
}

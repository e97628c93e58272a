/* SPDX-License-Identifier: Apache-2.0
 * The functions of hocket/unstable/plan.h that list what this build can do, and what it would
 * choose. */
#include "comm/comm.h"
#include "plan/reduction.h"
#include "tune/predict.h"
#include "tune/window.h"

#include "base/status.h"
#include "kern/kern.h"
#include "os/os.h"
#include "secure/libcrypto.h"

#include <hocket/unstable/plan.h>

_Static_assert((int)HKI_NOTHING == HK_TOOL_NOTHING && (int)HKI_VECTOR == HK_TOOL_VECTOR &&
                   (int)HKI_BLOCK == HK_TOOL_BLOCK && (int)HKI_BLOCKS == HK_TOOL_BLOCKS,
               "tools see what the table says");

_Static_assert((int)HK_TOOL_ALL == HKI_ALL_RANKS && (int)HK_TOOL_INCLUSIVE == HKI_INCLUSIVE &&
                   (int)HK_TOOL_EXCLUSIVE == HKI_EXCLUSIVE,
               "hk_tool_op.reduces is an hki_reduces");

HK_API int hk_tool_op_at(size_t i, hk_tool_op *op)
{
    if (i >= HKI_OPS) return 0;
    const hki_op o = (hki_op)i;
    const hki_op_row *row = &hki_ops[o];
    *op = (hk_tool_op){.name = row->name,
                       .collective = hki_op_is_collective(o),
                       .reduces = row->reduces,
                       .rooted = hki_op_rooted(o),
                       .has_counts = hki_op_has_counts(o),
                       .in_place = hki_op_in_place(o),
                       .in = {row->in.is, row->in.on_root},
                       .out = {row->out.is, row->out.on_root}};
    return 1;
}

HK_API int hk_tool_reduces(hk_dtype dtype, hk_redop redop)
{
    hki_reduction r;
    return hki_redop_resolve(redop, 1, &r) && hki_fold_supported(dtype, &r);
}

HK_API int hk_tool_algo_at(size_t i, hk_tool_algo *algo)
{
    static const char *const spans[] = {
        [HKI_SPAN_ALL] = "all",    [HKI_SPAN_VECTOR] = "vector", [HKI_SPAN_HALF] = "half",
        [HKI_SPAN_ONE] = "one",    [HKI_SPAN_HOSTS] = "hosts",   [HKI_SPAN_ROWS] = "rows",
        [HKI_SPAN_SHARE] = "share"};
    HKI_EACH_COLLECTIVE (op) {
        for (const hki_algo *const *p = hki_algos; *p; p++) {
            const hki_algo *a = *p;
            if (!(a->ops & HKI_OP_BIT(op)) || i--) continue;
            *algo = (hk_tool_algo){hki_op_name((hki_op)op),
                                   a->name,
                                   a->summary,
                                   spans[a->span],
                                   !!(a->traits & HKI_RANK_ORDER),
                                   a->traits & HKI_REDUCES_ONCE    ? 1
                                   : a->traits & HKI_REDUCES_TWICE ? 2
                                                                   : 0,
                                   !!(a->traits & HKI_BY_HOST),
                                   !!(a->traits & HKI_BY_SITE)};
            return 1;
        }
    }
    return 0;
}

/* Fills the call, and returns the algorithm for it, or NULL. */
static const hki_algo *algorithm_of(hk_comm *comm, const char *op, size_t count, hk_dtype dtype,
                                    hk_redop redop, const char *wire, hki_call *c)
{
    const hki_algo *algo;
    char error[160];
    *c = hki_comm_call(comm);
    c->dtype = dtype;
    c->redop = redop;
    c->count = count;
    if (!hki_op_parse(op, &c->op) || !hki_op_is_collective(c->op)) return NULL;
    if (hki_op_reduces(c->op) && !hki_redop_resolve(redop, c->ranks, &c->red)) return NULL;
    const hki_wish wish = comm->settings.forced.by_op[c->op];
    if (hki_wire_choose(comm, wire, wish, c)) return NULL;
    hki_cache_choose(&comm->tasks.cache, c, wish, &algo, error);
    return algo;
}

HK_API const char *hk_tool_algorithm(hk_comm *comm, const char *op, size_t count, hk_dtype dtype,
                                     hk_redop redop, const char *wire)
{
    hki_call c;
    const hki_algo *a = algorithm_of(comm, op, count, dtype, redop, wire, &c);
    return a ? a->name : NULL;
}

HK_API const char *hk_tool_codec(hk_comm *comm, const char *op, const char *wire, const char **why)
{
    hki_op operation;
    hki_wire format;
    *why = "there is no such collective or wire format";
    if (!hki_op_parse(op, &operation) || !hki_op_is_collective(operation) ||
        !hki_wire_parse(wire, &format))
        return NULL;
    *why = hki_wire_objection(comm, operation, &format);
    return *why ? NULL : format.codec->name;
}

HK_API double hk_tool_predicted(hk_comm *comm, const char *op, size_t count, hk_dtype dtype,
                                hk_redop redop, const char *wire)
{
    hki_call c;
    hki_rates rates = hki_rates_of(comm->layout);
    const hki_algo *a = algorithm_of(comm, op, count, dtype, redop, wire, &c);
    const hki_cache *cache = &comm->tasks.cache;
    if (cache->link) rates.link_ps = 1000000 / cache->link;
    if (comm->routes.shape.oversubscribed) rates.cpus = hki_cpus();
    if (!a) return 0;
    const uint32_t slots = hki_window_slots(a, &c, cache->where, cache->slot_bytes);
    const size_t bytes = hki_window_slot_bytes(slots, c.slots, cache->slot_bytes);
    c.slots = slots;
    const uint64_t ns = hki_predict_call(a, &c, hki_message_bytes(&c, cache->link, bytes), &rates);
    return ns == UINT64_MAX ? 0 : (double)ns / 1000;
}

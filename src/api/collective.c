/* SPDX-License-Identifier: Apache-2.0
 * The public collectives. Each checks its arguments, describes the call, chooses an algorithm and
 * issues a task. Nothing is sent until the task is submitted. So an error before that leaves the
 * communicator and the other ranks as they were.
 *
 * Each shortcut falls back to the general path if its condition does not hold: repeated arguments
 * here, resized plans in task/plan_cache.c, runs without a task and sending ahead in task/task.c,
 * exec/small_step.c, and task/p2p/p2p_fast_path.c. changing_counts_test, plan_resize_test,
 * async_test and p2p_fast_path_test cover them. */
#include "api/check.h"
#include "comm/link_update.h"
#include "plan/reduction.h"
#include "plan/resize.h"

#include "kern/kern.h"
#include "os/os.h"

#include <string.h>

/* What a vector variant has besides. */
typedef struct vector_args {
    const size_t *in_counts, *in_displs, *out_counts, *out_displs;
} vector_args;

/* Everything a public call may give. */
typedef struct call_args {
    hki_op op;
    const void *send;
    void *recv;
    size_t count;
    hk_dtype dtype;
    hk_redop redop;
    int root;
    int tag;              /* of a call that has no other option */
    const vector_args *v; /* vector variants only */
    bool try_now;         /* see hk_call */
    const hk_tool_options *tool;
} call_args;

static HKI_INLINED hk_status poll_failure(hk_comm *comm, const call_args *g)
{
    if (HKI_UNLIKELY(comm->settings.failure_scope == HK_SCOPE_PEER) && (g->count || g->v))
        hki_failure_check_receivers(&comm->failure, &comm->tasks, g->op, (uint32_t)g->root,
                                    !g->v             ? NULL
                                    : g->v->in_counts ? g->v->in_counts
                                                      : g->v->out_counts);
    return hki_comm_poll_failure(comm, comm->tasks.seq);
}

static bool is_scattered(const call_args *g)
{
    return g->tool && (g->tool->send_displacements || g->tool->recv_displacements);
}

/* Returns whether the call is in place. Any other overlap of the buffers is an error. */
static hk_status placement(hk_comm *comm, const call_args *g, size_t in, size_t out, size_t own,
                           bool *in_place)
{
    const uint8_t *s = g->send, *r = g->recv;
    const char *name = hki_ops[g->op].name;
    *in_place = false;
    if (in == SIZE_MAX || out == SIZE_MAX)
        return hki_error(comm, HK_INVALID, "%s: counts and displacements exceed the address space",
                         name);
    if (in && !s)
        return hki_error(comm, HK_INVALID, "%s: send is NULL, but the call reads %zu bytes from it",
                         name, in);
    if (out && !r)
        return hki_error(comm, HK_INVALID, "%s: recv is NULL, but the call writes %zu bytes to it",
                         name, out);
    const size_t elem = hki_dtype_size(g->dtype);
    if ((in && (uintptr_t)s & (elem - 1)) || (out && (uintptr_t)r & (elem - 1)))
        return hki_error(comm, HK_INVALID, "%s: %s is not aligned to its %zu-byte elements", name,
                         in && (uintptr_t)s % elem ? "send" : "recv", elem);
    if (is_scattered(g)) {
        const bool gathers = hki_ops[g->op].out.is == HKI_BLOCKS;
        *in_place = in && out && hki_op_in_place(g->op) &&
                    (gathers ? (uintptr_t)s - (uintptr_t)r : (uintptr_t)r - (uintptr_t)s) == own;
        return HK_OK;
    }
    if (!in || !out || (uintptr_t)s >= (uintptr_t)r + out || (uintptr_t)r >= (uintptr_t)s + in)
        return HK_OK;
    const bool never = !hki_op_in_place(g->op);
    const uint8_t *whole = in < out ? r : s, *part = in < out ? s : r; /* equal sizes: own is 0 */
    const bool alone = never && comm->routes.shape.ranks == 1 && s == r && !g->v;
    if (alone || (!never && part == whole + own)) {
        *in_place = true;
        return HK_OK;
    }
    return hki_error(
        comm, HK_INVALID, "%s: send and recv overlap, but the call is not in place%s", name,
        never ? "; this operation cannot be in place" : " (see hocket.h for where recv must be)");
}

/* Bindings to languages without the types of C can exchange dtype and op by mistake. */
static hk_status not_a_type(hk_comm *comm, const char *name, hk_dtype dtype)
{
    const hk_redop op = (hk_redop)(uintptr_t)dtype;
    if (hki_redop_number(op) == HK_REDOPS)
        return hki_error(comm, HK_INVALID, "%s: dtype %d is not an element type: see hk_dtype",
                         name, (int)dtype);
    return hki_error(comm, HK_INVALID,
                     "%s: dtype is the reduction %s: the order is count, dtype, op", name,
                     hk_redop_name(op));
}

static hk_status not_a_reduction(hk_comm *comm, const char *name, hk_redop op)
{
    if ((uintptr_t)op >= HK_DTYPES)
        return hki_error(comm, HK_INVALID, "%s: op is not a reduction, or it was freed", name);
    return hki_error(comm, HK_INVALID,
                     "%s: op %u is the type %s, not a reduction such as HK_SUM: the order is "
                     "count, dtype, op",
                     name, (unsigned)(uintptr_t)op, hk_dtype_name((hk_dtype)(uintptr_t)op));
}

/* Arrays that have passed are remembered, because a query would slow down small calls. */
static __attribute__((noinline)) hk_status check_arrays(hk_comm *comm, const call_args *g,
                                                        const hki_call *c)
{
    const size_t *const arrays[] = {c->in_counts, c->in_displs, c->out_counts, c->out_displs};
    for (size_t i = 0; i < HKI_COUNT(arrays); i++) {
        const hk_status status = hki_host_only(comm, hki_op_name(g->op),
                                               "an array of counts or displacements", arrays[i]);
        if (status) return status;
    }
    memcpy(comm->host_arrays, arrays, sizeof arrays);
    return HK_OK;
}

/* Takes over what describes blocks that this rank has. */
static hk_status check_counts(hk_comm *comm, const call_args *g, hki_call *c)
{
    const hki_op_row *op = &hki_ops[g->op];
    const bool in = op->in.counted && op->in.is == HKI_BLOCKS && hki_has_in(c),
               out = op->out.counted && op->out.is == HKI_BLOCKS && hki_has_out(c);
    if ((in && !g->v->in_counts) || (out && !g->v->out_counts))
        return hki_error(comm, HK_INVALID, "%s: %s is NULL", op->name,
                         g->op != HKI_ALL_TO_ALL_V ? "counts"
                         : in && !g->v->in_counts  ? "sendcounts"
                                                   : "recvcounts");
    if (in) {
        c->in_counts = g->v->in_counts;
        c->in_displs = g->v->in_displs;
    }
    if (out) {
        c->out_counts = g->v->out_counts;
        c->out_displs = g->v->out_displs;
    }
    const size_t *const *known = comm->host_arrays;
    const bool same = c->in_counts == known[0] && c->in_displs == known[1] &&
                      c->out_counts == known[2] && c->out_displs == known[3];
    const hk_status status = HKI_LIKELY(same) ? HK_OK : check_arrays(comm, g, c);
    if (status || !hki_op_own_counts(g->op) || in == out) return status;
    const size_t own = (in ? c->in_counts : c->out_counts)[c->rank]; /* this is the root */
    if (own == c->count) return HK_OK;
    return hki_error(comm, HK_INVALID,
                     "%s: count is %zu, but counts[%u], for this rank's own block, is %zu",
                     op->name, c->count, c->rank, own);
}

static hk_status check(hk_comm *comm, const call_args *g, hki_call *c, size_t *in, size_t *out)
{
    const char *name = hki_ops[g->op].name;
    if (hki_dtype_size(g->dtype) == 0) return not_a_type(comm, name, g->dtype);
    if (hki_op_rooted(g->op) && (g->root < 0 || g->root >= (int)comm->routes.shape.ranks))
        return hki_error(comm, HK_INVALID,
                         "%s: root %d is not a rank of this communicator (0 to %u)", name, g->root,
                         comm->routes.shape.ranks - 1);
    *c = hki_comm_call(comm);
    c->op = g->op;
    c->root = (uint32_t)g->root;
    c->dtype = g->dtype;
    c->redop = g->redop;
    c->count = g->count;
    c->synchronous = comm->settings.flags & HK_SYNC_ROOTED && hki_op_rooted(g->op);
    c->red.commutes = true;
    const hk_status uneven = g->v ? check_counts(comm, g, c) : HK_OK;
    if (uneven) return uneven;
    if (HKI_UNLIKELY(is_scattered(g))) {
        c->scattered = true;
        c->in_displs = g->tool->send_displacements;
        c->out_displs = g->tool->recv_displacements;
    }
    if (hki_op_reduces(g->op)) {
        if (!hki_redop_resolve(g->redop, c->ranks, &c->red))
            return not_a_reduction(comm, name, g->redop);
        if (!hki_fold_supported(g->dtype, &c->red))
            return hki_error(comm, HK_UNSUPPORTED, "%s: %s is not defined for %s", name,
                             hk_redop_name(g->redop), hk_dtype_name(g->dtype));
        if (hki_op_scans(g->op) && c->red.scaling)
            return hki_error(comm, HK_UNSUPPORTED,
                             "%s: op is avg or premul_sum: use sum, and scale the result", name);
    }
    *in = hki_in_bytes(c);
    *out = hki_out_bytes(c);
    return placement(comm, g, *in, *out, hki_own_offset(c), &c->in_place);
}

static hk_status wished_algorithm(hk_comm *comm, hki_op op, const hk_options *o, hki_wish *wish)
{
    *wish = comm->settings.forced.by_op[op];
    if (!o->algorithm || (*wish = hki_wish_for(hki_algo_find(op, o->algorithm)))) return HK_OK;
    return hki_error(comm, HK_INVALID, "%s: no algorithm '%.40s'; `hocket info algos` lists them",
                     hki_op_name(op), o->algorithm);
}

static hk_status issue(hk_comm *comm, hk_request *t, const hk_options *o, hk_request **request)
{
    if (o) t->origin = (uint16_t)o->priority;
    const hk_status status = hki_issue_with(t, o);
    return status ? status : hki_issue(comm, t, request);
}

static bool permute(hk_comm *comm, hk_request *t, const hk_tool_strides *strides)
{
    hki_call c = t->entry->plan.call;
    c.layout = hki_comm_call(comm).layout;
    return hki_permuted_attach(t, strides, hki_call_model(&c));
}

/* The entry is pinned. Unless `gpu` is NULL, the task first waits for options.stream. */
static HKI_INLINED hk_status launch(hk_comm *comm, const call_args *g, hki_entry *e, size_t in,
                                    size_t out, const hki_location *gpu, const hk_options *o,
                                    hk_request **request)
{
    hk_request *t = hki_collective_new(&comm->tasks, e, g->send, g->recv, in, out);
    if (!t) return hki_error(comm, HK_NO_MEMORY, "out of memory for a request");
    t->is_scattered = e->plan.call.scattered;
    if (g->tool && g->tool->permutation && !permute(comm, t, g->tool->permutation))
        return hki_refuse(t, hki_error(comm, HK_NO_MEMORY, "out of memory for a request"));
    const hk_status status = gpu ? hki_stage(comm, t, NULL, 0, gpu, o) : HK_OK;
    return status ? status : issue(comm, t, o, request);
}

static hk_status launch_on_gpu(hk_comm *comm, const call_args *g, const hki_call *c, hki_wish wish,
                               const hki_location *gpu, const hk_options *o, hk_request **request)
{
    hk_request *t = hki_task_new(&comm->tasks, HKI_TASK_COLLECTIVE);
    if (!t) return hki_error(comm, HK_NO_MEMORY, "out of memory for a request");
    t->in = g->send;
    t->out = g->recv;
    t->in_bytes = hki_in_bytes(c);
    t->out_bytes = hki_out_bytes(c);
    t->timeout_us = comm->tasks.timeout_us;
    const hk_status status = hki_stage(comm, t, c, wish, gpu, o);
    return status ? status : issue(comm, t, o, request);
}

/* Gives the remembered plan this call's counts. Between hosts the size also decides on compression,
 * so that is left to first_time. */
static __attribute__((noinline)) bool resize(hk_comm *comm, const call_args *g, hki_memo *m,
                                             bool blocks)
{
    hki_entry *e = m->entry;
    hki_call c = e->plan.call;
    c.count = g->count;
    if (!comm->fast_path || (g->v && check_counts(comm, g, &c))) return false;
    const size_t in = hki_in_bytes(&c), out = hki_out_bytes(&c);
    if (in == SIZE_MAX || out == SIZE_MAX) return false;
    const bool same = g->v && hki_plan_has_counts(&e->plan, &c);
    if (!same && (!blocks || e->key.size_class == HKI_EXACT_COUNTS)) return false;
    if (!same && !hki_cache_resize(&comm->tasks.cache, e, &c)) return false;
    m->built = e->built;
    m->count = g->count;
    m->in_bytes = in;
    m->out_bytes = out;
    if (m->in_place) m->own = hki_own_offset(&c);
    return true;
}

/* If this call repeats the last call of its operation, apart from its counts and with valid
 * pointers, returns the entry for it, not pinned. NULL: check all arguments. */
static HKI_INLINED hki_entry *repeated(hk_comm *comm, const call_args *g, hki_memo *m, bool blocks)
{
    hki_entry *e = m->entry;
    if (!e || m->dtype != g->dtype || m->redop != g->redop || m->root != g->root ||
        m->tag != g->tag || e->built != m->built ||
        ((m->count != g->count || g->v) && !resize(comm, g, m, blocks)))
        return NULL;
    const uintptr_t s = (uintptr_t)g->send, r = (uintptr_t)g->recv, odd = e->program.elem_bytes - 1;
    if (m->in_bytes && (!s || s & odd)) return NULL;
    if (m->out_bytes && (!r || r & odd)) return NULL;
    const bool apart = s >= r + m->out_bytes || r >= s + m->in_bytes;
    if (m->in_place ? (m->in_bytes < m->out_bytes ? s != r + m->own : r != s + m->own) : !apart)
        return NULL;
    hki_device *d = &comm->engine->device;
    if (m->in_bytes && !hki_device_is_pageable(d, g->send)) return NULL;
    if (m->out_bytes && !hki_device_is_pageable(d, g->recv)) return NULL;
    e->used = ++comm->tasks.cache.clock;
    return e;
}

/* Returns whether the call can run without a task: nothing is in progress that it must not
 * overtake. */
static HKI_INLINED bool fast_path_ok(hk_comm *comm, const call_args *g, hki_entry *e, size_t out,
                                     hk_request **request)
{
    if (HKI_UNLIKELY(e->needs_task | (e->decoupling && comm->tasks.overtaking.is_seen)))
        return false;
    if (hki_input_copy_is_needed(&comm->tasks, g->recv, out)) return false;
    return comm->fast_path && !comm->tasks.unfinished && !comm->groups && !comm->engine->calling &&
           comm->tasks.free && (e->prepared || hki_task_prepare(&comm->tasks, e)) &&
           (!request || (g->try_now && hki_progress_start(comm->engine)));
}

static HKI_INLINED hk_status fast_path(hk_comm *comm, const call_args *g, hki_entry *e, size_t in,
                                       size_t out, hk_request **request)
{
    hk_request *t;
    if (hki_task_fast_path(&comm->tasks, e, g->send, g->recv, in, out, &t))
        return HK_OK;
    hki_comm_handle_fault(comm);
    if (!request) return hki_request_wait(&t, UINT64_MAX);
    *request = t;
    /* Otherwise a wait follows, which hands over what it leaves unfinished. */
    if (hki_in_callback()) hki_progress_need_now(comm->engine);
    return HK_OK;
}

/* Applies the flags of unstable/flags.h. The origin leaves the tag, so that it is in no plan or
 * signature, and reaches the task as the priority, which callers cannot set. */
static void apply_tool_flags(unsigned flags, hki_call *c, hk_options *o)
{
    const uint32_t origin = (uint32_t)o->tag >> HK_TOOL_ORIGIN_SHIFT;
    c->has_origins = flags & HK_TOOL_ORIGINS;
    if (c->has_origins && origin < HKI_ORIGINS) {
        o->tag -= (int)(origin << HK_TOOL_ORIGIN_SHIFT);
        o->priority = (int)origin;
    }
    c->gloo_waits = flags & HK_TOOL_GLOO_WAITS && c->synchronous && c->ranks > 2;
    if (flags & HK_TOOL_PAIRWISE_TYPES && hki_op_own_counts(c->op))
        c->pair_type = (uint32_t)hki_mix(c->dtype + 1U, (uint32_t)o->tag) | 1;
}

static hk_status first_time(hk_comm *comm, const call_args *g, const hk_options *options,
                            hk_request **request)
{
    hk_options o = options ? *options : (hk_options)HK_OPTIONS_INIT;
    if (!options) o.tag = g->tag;
    hki_call c;
    size_t in = 0, out = 0;
    char error[160];
    hki_wish wish;
    hki_location where;
    if (HKI_UNLIKELY(comm->link_update != NULL)) hki_link_update_apply(comm);
    hk_status status = check(comm, g, &c, &in, &out);
    if (!status)
        status = hki_locate_buffers(comm, g->op, in ? g->send : NULL, out ? g->recv : NULL, &o,
                                    &where);
    if (!status && o.residual && in) status = hki_check_residual(comm, o.residual, &where);
    if (!status) status = poll_failure(comm, g);
    if (!status) status = wished_algorithm(comm, c.op, &o, &wish);
    if (!status) status = hki_wire_choose(comm, o.wire, wish, &c);
    if (status) return status;
    apply_tool_flags(comm->settings.flags, &c, &o);
    const bool may_repeat = comm->fast_path || hki_link_update_note(comm, &c, &o);
    if (where.gpu != HKI_HOST && !where.host_access)
        return launch_on_gpu(comm, g, &c, wish, &where, &o, request);
    hki_entry *e = (request && !g->try_now ? hki_cache_get_exact : hki_cache_get)(
        &comm->tasks.cache, &c, wish, o.tag, &status, error);
    if (!e) return hki_error(comm, status, "%s", error);
    if (where.gpu != HKI_HOST) return launch(comm, g, e, in, out, &where, &o, request);
    if (may_repeat && !options && !e->stray &&
        (!g->redop || hki_redop_number(g->redop) < HK_REDOPS)) {
        hki_memo *m = &comm->memo[g->op];
        *m = (hki_memo){.entry = e,
                        .built = e->built,
                        .count = g->count,
                        .in_bytes = in,
                        .out_bytes = out,
                        .own = hki_own_offset(&c),
                        .redop = g->redop,
                        .root = g->root,
                        .tag = g->tag,
                        .dtype = g->dtype,
                        .in_place = c.in_place};
    }
    if (options || e->stray || !fast_path_ok(comm, g, e, out, request))
        return launch(comm, g, e, in, out, NULL, options ? &o : NULL, request);
    hki_cache_unpin(e);
    return fast_path(comm, g, e, in, out, request);
}

static HKI_INLINED hk_status with_defaults(hk_comm *comm, const call_args *g, hk_request **request)
{
    hki_memo *m = &comm->memo[g->op];
    hki_entry *e = repeated(comm, g, m, !request || g->try_now);
    if (!e) return first_time(comm, g, NULL, request);
    const hk_status status = poll_failure(comm, g);
    if (status) return status;
    if (fast_path_ok(comm, g, e, m->out_bytes, request))
        return fast_path(comm, g, e, m->in_bytes, m->out_bytes, request);
    e->pins++;
    return launch(comm, g, e, m->in_bytes, m->out_bytes, NULL, NULL, request);
}

static hk_status with_tool_options(hk_comm *comm, call_args g, const hk_tool_options *tool,
                                   hk_request **request)
{
    hk_options base = tool->base, unused;
    const hk_options *o = &base;
    base.priority = 0;
    g.tool = tool;
    const hk_status status = hki_options_read(comm, g.op, NULL, &o, &unused);
    return status ? status : first_time(comm, &g, &base, request);
}

static __attribute__((noinline)) hk_status with_options(hk_comm *comm, const call_args *g,
                                                        const hk_options *o, hk_request **request)
{
    if (o->size == sizeof(hk_tool_options) && o->priority == HK_TOOL_OPTIONS)
        return with_tool_options(comm, *g, (const hk_tool_options *)o, request);
    hk_options complete;
    const hk_status status = hki_options_read(comm, g->op, NULL, &o, &complete);
    if (status) return status;
    if (o && (!hki_options_only_tag(o) || comm->settings.flags & HK_TOOL_ORIGINS))
        return first_time(comm, g, o, request);
    call_args tagged = *g;
    tagged.tag = o ? o->tag : 0;
    return with_defaults(comm, &tagged, request);
}

/* `try_now`, for a call with a request: a wait with a limit of 0 comes with it, and HK_WAIT_EXPIRED
 * tells that it is under way. */
static hk_status collective_try_now(const call_args *g, hk_comm *comm, const hk_options *options,
                                    hk_request **request)
{
    const bool try_now = g->try_now;
    if (request) *request = NULL;
    hk_status status = hki_comm_usable(comm);
    if (HKI_UNLIKELY(status)) return status;
    const uint64_t since = HKI_STATS_ENTER(comm->tasks.stats);
    hki_lock_take(&comm->engine->lock);
    const bool defers = try_now && hki_progress_defer(comm->engine);
    status = options ? with_options(comm, g, options, request) : with_defaults(comm, g, request);
    if (try_now && *request)
        status = hki_in_callback() || (defers && !hki_task_over(*request))
                     ? HK_WAIT_EXPIRED
                     : hki_request_wait(request, hki_now_us());
    if (defers) comm->engine->thread.deferred = false; /* the call may have had no handover */
    HKI_STATS_LEAVE(comm->tasks.stats, since, hki_op_name(g->op), comm->tasks.seq,
                    !request || try_now);
    hki_lock_give(&comm->engine->lock);
    return status;
}

/* Arguments that the operation does not have are 0. */
static inline hk_status collective(hki_op op, const void *send, void *recv, size_t count,
                                   hk_dtype dtype, hk_redop redop, int root, const vector_args *v,
                                   hk_comm *comm, const hk_options *options, hk_request **request)
{
    const call_args g = {op, send, recv, count, dtype, redop, root, 0, v, false, NULL};
    return collective_try_now(&g, comm, options, request);
}

/* ---- The public calls */

HK_API hk_status hk_all_reduce(const void *send, void *recv, size_t count, hk_dtype dtype,
                               hk_redop op, hk_comm *comm, const hk_options *options,
                               hk_request **request)
{
    return collective(HKI_ALL_REDUCE, send, recv, count, dtype, op, 0, NULL, comm, options,
                      request);
}

HK_API hk_status hk_all_gather(const void *send, void *recv, size_t count, hk_dtype dtype,
                               hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_ALL_GATHER, send, recv, count, dtype, NULL, 0, NULL, comm, options,
                      request);
}

HK_API hk_status hk_reduce_scatter(const void *send, void *recv, size_t count, hk_dtype dtype,
                                   hk_redop op, hk_comm *comm, const hk_options *options,
                                   hk_request **request)
{
    return collective(HKI_REDUCE_SCATTER, send, recv, count, dtype, op, 0, NULL, comm, options,
                      request);
}

HK_API hk_status hk_broadcast(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                              hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_BROADCAST, send, recv, count, dtype, NULL, root, NULL, comm, options,
                      request);
}

HK_API hk_status hk_reduce(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                           int root, hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_REDUCE, send, recv, count, dtype, op, root, NULL, comm, options, request);
}

HK_API hk_status hk_gather(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                           hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_GATHER, send, recv, count, dtype, NULL, root, NULL, comm, options,
                      request);
}

HK_API hk_status hk_scatter(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                            hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_SCATTER, send, recv, count, dtype, NULL, root, NULL, comm, options,
                      request);
}

HK_API hk_status hk_all_to_all(const void *send, void *recv, size_t count, hk_dtype dtype,
                               hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_ALL_TO_ALL, send, recv, count, dtype, NULL, 0, NULL, comm, options,
                      request);
}

HK_API hk_status hk_all_gather_v(const void *send, void *recv, const size_t *counts,
                                 const size_t *displacements, hk_dtype dtype, hk_comm *comm,
                                 const hk_options *options, hk_request **request)
{
    const vector_args v = {.out_counts = counts, .out_displs = displacements};
    return collective(HKI_ALL_GATHER_V, send, recv, 0, dtype, NULL, 0, &v, comm, options, request);
}

HK_API hk_status hk_reduce_scatter_v(const void *send, void *recv, const size_t *counts,
                                     const size_t *displacements, hk_dtype dtype, hk_redop op,
                                     hk_comm *comm, const hk_options *options, hk_request **request)
{
    const vector_args v = {.in_counts = counts, .in_displs = displacements};
    return collective(HKI_REDUCE_SCATTER_V, send, recv, 0, dtype, op, 0, &v, comm, options,
                      request);
}

HK_API hk_status hk_all_to_all_v(const void *send, const size_t *sendcounts,
                                 const size_t *senddispls, void *recv, const size_t *recvcounts,
                                 const size_t *recvdispls, hk_dtype dtype, hk_comm *comm,
                                 const hk_options *options, hk_request **request)
{
    const vector_args v = {sendcounts, senddispls, recvcounts, recvdispls};
    return collective(HKI_ALL_TO_ALL_V, send, recv, 0, dtype, NULL, 0, &v, comm, options, request);
}

HK_API hk_status hk_gather_v(const void *send, size_t count, void *recv, const size_t *counts,
                             const size_t *displacements, hk_dtype dtype, int root, hk_comm *comm,
                             const hk_options *options, hk_request **request)
{
    const vector_args v = {.out_counts = counts, .out_displs = displacements};
    return collective(HKI_GATHER_V, send, recv, count, dtype, NULL, root, &v, comm, options,
                      request);
}

HK_API hk_status hk_scatter_v(const void *send, const size_t *counts, const size_t *displacements,
                              void *recv, size_t count, hk_dtype dtype, int root, hk_comm *comm,
                              const hk_options *options, hk_request **request)
{
    const vector_args v = {.in_counts = counts, .in_displs = displacements};
    return collective(HKI_SCATTER_V, send, recv, count, dtype, NULL, root, &v, comm, options,
                      request);
}

HK_API hk_status hk_scan(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                         hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_SCAN, send, recv, count, dtype, op, 0, NULL, comm, options, request);
}

HK_API hk_status hk_exscan(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                           hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_EXSCAN, send, recv, count, dtype, op, 0, NULL, comm, options, request);
}

HK_API hk_status hk_barrier(hk_comm *comm, const hk_options *options, hk_request **request)
{
    return collective(HKI_BARRIER, NULL, NULL, 0, 0, NULL, 0, NULL, comm, options, request);
}

/* hk_operation has the values of hki_op, without the vector variants and scans. */
enum { UNEVEN_FORMS = (int)HKI_BARRIER - (int)HK_BARRIER };
_Static_assert((int)HK_ALL_TO_ALL == HKI_ALL_TO_ALL && HK_ALL_TO_ALL + 1 == HK_BARRIER,
               "the vector variants are between all_to_all and barrier");

/* What the operation does not have is 0, whatever is in the record: it must be alike on all ranks.
 */
static call_args of_record(const hk_call *c)
{
    const hki_op op = (hki_op)(c->operation + (c->operation < HK_BARRIER ? 0 : UNEVEN_FORMS));
    if (!hki_op_moves(op)) return (call_args){.op = op};
    return (call_args){.op = op,
                       .send = c->send,
                       .recv = c->recv,
                       .count = c->count,
                       .dtype = c->dtype,
                       .redop = hki_op_reduces(op) ? c->op : NULL,
                       .root = hki_op_rooted(op) ? c->root : 0};
}

HK_API hk_status hk_run(hk_call *c)
{
    if (!c || c->size < sizeof *c)
        return hki_error(NULL, HK_INVALID, "hk_run: %s",
                         c ? "call.size is less than sizeof(hk_call)" : "call is NULL");
    c->request = NULL;
    hk_status status = hki_comm_usable(c->comm);
    if (status) return status;
    if ((unsigned)c->operation >= HK_OPERATIONS)
        return hki_error(c->comm, HK_INVALID, "hk_run: operation %d is none", (int)c->operation);
    call_args g = of_record(c);
    g.try_now = c->try_now;
    status = collective_try_now(&g, c->comm, c->options, &c->request);
    return !status && c->request ? HK_WAIT_EXPIRED : status;
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs the custom calls that _rewrite.py makes of XLA's collectives. Their attributes are arrays:
 *     call    kind, reduction, tag, device set, checksum of the module
 *     groups  for each group, its size and then its device ids
 *     pairs   of a permute: source and target device ids
 *     text    the characters of its name, and a zero
 * Modules of release 0.4 have no device set and no text, and ranks in place of device ids.
 * Those of 0.4 and 0.5 have no checksum.
 * Operands beyond the number of results only order or identify the calls, and are never read. */
#include "matching.h"

#include <string.h>

enum { FENCE, ALL_REDUCE, ALL_GATHER, REDUCE_SCATTER, ALL_TO_ALL, PERMUTE, RUN_ID };
enum { CALL, GROUPS, PAIRS, TEXT };
enum { LARGE_BYTES = 4 << 20 }; /* the default of HOCKET_THREAD_BYTES */

typedef struct view {
    void *data;
    size_t count, bytes;
    hk_dtype dtype;
} view;

static view view_of(const xla_buffer *buffer)
{
#define ROW(name, number, dtype, scalars) [number] = {NULL, scalars, 0, dtype},
    static const view types[] = {XLA_TYPES(ROW)};
    view v = types[buffer->type];
    for (int64_t i = 0; i < buffer->rank; i++)
        v.count *= (size_t)buffer->dims[i];
    v.data = buffer->data;
    v.bytes = v.count * hk_dtype_size(v.dtype);
    return v;
}

/* `to` and `from` are ranks of `comm`, or -1. */
static hk_status exchange(view in, view out, int to, int from, hk_comm *comm, const hk_options *o)
{
    if (to == hk_comm_rank(comm)) {
        memmove(out.data, in.data, in.bytes);
        return HK_OK;
    }
    if (from < 0) memset(out.data, 0, out.bytes);
    const hk_status status = from < 0
                                 ? HK_OK
                                 : hk_recv(out.data, out.count, out.dtype, from, comm, o, NULL);
    return status || to < 0 ? status : hk_send(in.data, in.count, in.dtype, to, comm, o, NULL);
}

static hk_status permute(view in, view out, const xla_array *pairs, const group *g,
                         const hk_options *options)
{
    const int own = g->members[hk_comm_rank(g->comm)];
    int to = -1, from = -1;
    for (const int *pair = pairs->data; pair < pairs->data + pairs->count; pair += 2) {
        if (pair[0] == own) to = index_of(g->members, g->size, pair[1]);
        if (pair[1] == own) from = index_of(g->members, g->size, pair[0]);
    }
    return exchange(in, out, to, from, g->comm, options);
}

static hk_status run(const xla_frame *f, const group *g)
{
    const int32_t *call = f->attributes.at[CALL]->data, kind = call[0];
    const hk_redop op = HK_REDOP(call[1]);
    const hk_options options = {.size = sizeof options, .tag = call[2]}, *o = &options;
    const bool uses_p2p = kind == ALL_TO_ALL || kind == PERMUTE;
    hk_comm *comm = g->comm;
    hk_status status = uses_p2p ? hk_group_start(comm) : HK_OK;
    if (status) return status;
    for (int i = 0; i < f->results.count && !status; i++) {
        const view in = view_of(f->operands.at[i]), out = view_of(f->results.at[i]);
        /* HOCKET_THREADS=auto gives no workers to a process that makes only blocking calls. */
        hk_request *request = NULL;
        hk_request **r = in.bytes >= LARGE_BYTES || out.bytes >= LARGE_BYTES ? &request : NULL;
        if (kind == ALL_REDUCE)
            status = hk_all_reduce(in.data, out.data, in.count, in.dtype, op, comm, o, r);
        else if (kind == ALL_GATHER)
            status = hk_all_gather(in.data, out.data, in.count, in.dtype, comm, o, r);
        else if (kind == REDUCE_SCATTER)
            status = hk_reduce_scatter(in.data, out.data, out.count, in.dtype, op, comm, o, r);
        else if (kind == ALL_TO_ALL)
            status = exchange(in, out, i, i, comm, o);
        else
            status = permute(in, out, f->attributes.at[PAIRS], g, o);
        if (request) status = hk_wait(&request);
    }
    const hk_status end = uses_p2p ? hk_group_end(comm, NULL) : HK_OK;
    return status ? status : end;
}

static void *make_error(const xla_frame *f, const char *message)
{
    xla_error_args args = {{sizeof args, NULL}, message, XLA_UNKNOWN_ERROR};
    return f->api->create_error(&args);
}

static int device_set_of(const xla_frame *f)
{
    return f->attributes.count > TEXT ? f->attributes.at[CALL]->data[3] : SET_OF_RANKS;
}

/* Returns the text of an error, or NULL. */
static const char *communicate(const xla_frame *f, device *d, uint32_t run_id)
{
    if (!d->world) return "hocket: the backend of this computation has been shut down";
    const int32_t *call = f->attributes.at[CALL]->data;
    const xla_array *groups = f->attributes.at[GROUPS];
    const bool is_old = f->attributes.count == TEXT;
    const call_id id = {call[2], call[f->attributes.at[CALL]->count > 4 ? 4 : 2], run_id,
                        is_old ? "a collective" : (const char *)f->attributes.at[TEXT]->data};
    group *g = NULL;
    hk_status status = device_group(d, device_set_of(f), groups->data, groups->count, &g);
    if (status) return device_fail(d, NULL, id.name, status);
    status = matching_begin(d, g, &id);
    if (!status) status = run(f, g);
    const char *error = status ? device_fail(d, g, id.name, status) : NULL;
    matching_end(g, status);
    return error;
}

static void *collective(const xla_frame *f, int device_id, uint32_t run_id)
{
    device *d = device_of(device_id);
    pthread_rwlock_rdlock(&d->in_use);
    const char *text = communicate(f, d, run_id);
    void *error = text ? make_error(f, text) : NULL;
    pthread_rwlock_unlock(&d->in_use);
    return error;
}

void *hki_xla_call(xla_frame *f)
{
    const xla_extension *query = f->header.extension;
    if (query && query->type == XLA_METADATA) {
        query->metadata->version = (xla_version){{sizeof(xla_version), NULL}, XLA_MAJOR, XLA_MINOR};
        query->metadata->traits = 0;
        return NULL;
    }
    if (f->attributes.count < TEXT) return make_error(f, "hocket: malformed custom call");
    if (f->attributes.at[CALL]->data[0] == FENCE) {
        const view in = view_of(f->operands.at[0]);
        memmove(f->results.at[0]->data, in.data, in.bytes);
        return NULL;
    }
    xla_ordinal_args own = {{sizeof own, NULL}, f->context, 0};
    xla_run_id_args execution = {{sizeof execution, NULL}, f->context, 0};
    void *error = f->api->device_ordinal(&own);
    if (!error) error = f->api->run_id(&execution);
    if (error) return error;
    if (f->attributes.at[CALL]->data[0] == RUN_ID) { /* for the self-test */
        *(uint32_t *)f->results.at[0]->data = (uint32_t)execution.id;
        return NULL;
    }
    return collective(f, own.ordinal, (uint32_t)execution.id);
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs the custom calls that _rewrite.py makes of XLA's collectives. Each local device is one rank.
 * A call has three attributes, all arrays of i32:
 *     call    kind, reduction, tag
 *     groups  for each group, its size and then its ranks
 *     pairs   of a permute: source and target ranks
 * Operands beyond the number of results only order the calls, and are never read. */
#include "xla_abi.h"

#include <hocket/hocket.h>

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Takes `world` over as the communicator of a device. `process_of`, by rank, must outlive it. */
HK_API void hocket_xla_attach(int device_id, hk_comm *world, const int *process_of);
/* Destroys the communicators of all devices, and aborts calls in progress. */
HK_API void hocket_xla_detach(void);
/* The handler. Returns an error object of XLA, or NULL. */
HK_API void *hocket_xla_call(xla_frame *);

enum { FENCE, ALL_REDUCE, ALL_GATHER, REDUCE_SCATTER, ALL_TO_ALL, PERMUTE };
enum { CALL, GROUPS, PAIRS, ATTRIBUTES };
enum { DEVICES_PER_PROCESS = 2048, ERROR_BYTES = 1400 }; /* XLA's stride of device ids */

typedef struct group {
    struct group *next;
    hk_comm *comm;
    int size, ranks[];
} group;

typedef struct device {
    pthread_mutex_t lock; /* held during a call */
    hk_comm *world;
    const int *process_of;
    group *_Atomic groups;
} device;

static device devices[DEVICES_PER_PROCESS];
static pid_t owner; /* a forked child leaves them alone */

/* The first error of any device. Later ones are its consequences. */
static pthread_mutex_t error_lock = PTHREAD_MUTEX_INITIALIZER;
static char first_error[ERROR_BYTES];

static device *device_of(int id) { return &devices[(unsigned)id % DEVICES_PER_PROCESS]; }

static void abort_device(const device *d)
{
    hk_comm_abort(d->world);
    for (const group *g = d->groups; g; g = g->next)
        hk_comm_abort(g->comm);
}

void hocket_xla_attach(int device_id, hk_comm *world, const int *process_of)
{
    *device_of(device_id) = (device){PTHREAD_MUTEX_INITIALIZER, world, process_of, NULL};
    *first_error = 0;
    owner = getpid();
}

static void *detach(void *arg)
{
    device *d = arg;
    if (pthread_mutex_trylock(&d->lock)) {
        abort_device(d);
        pthread_mutex_lock(&d->lock);
    }
    for (group *g; (g = d->groups); free(g)) {
        d->groups = g->next;
        if (g->comm != d->world) hk_comm_destroy(g->comm);
    }
    hk_comm_destroy(d->world);
    d->world = NULL;
    pthread_mutex_unlock(&d->lock);
    return NULL;
}

/* hk_comm_destroy waits briefly for the other ranks, so each gets a thread. */
void hocket_xla_detach(void)
{
    pthread_t threads[DEVICES_PER_PROCESS];
    int n = 0;
    for (device *d = devices; owner == getpid() && d < devices + DEVICES_PER_PROCESS; d++)
        if (d->world && !pthread_create(&threads[n], NULL, detach, d)) n++;
    while (n > 0)
        pthread_join(threads[--n], NULL);
}

/* ---- Groups */

static int index_of(const int *ranks, int size, int rank)
{
    for (int i = 0; i < size; i++)
        if (ranks[i] == rank) return i;
    return -1;
}

/* A rank that fails before it has created a group cannot tell that group. So the members first wait
 * for each other in the world, where they hear of every failure. */
static hk_status wait_for_members(hk_comm *world, const int *ranks, int size)
{
    hk_options o = HK_OPTIONS_INIT;
    for (int i = 0; i < size; i++)
        o.tag = (31 * o.tag + ranks[i] + 1) % 16777213;
    const bool leads = ranks[0] == hk_comm_rank(world);
    hk_status status = HK_OK;
    for (int answer = 0; answer < 2; answer++)
        for (int i = leads; i < (leads ? size : 1) && !status; i++)
            status = leads == answer ? hk_send(NULL, 0, HK_U8, ranks[i], world, &o, NULL)
                                     : hk_recv(NULL, 0, HK_U8, ranks[i], world, &o, NULL);
    return status;
}

static hk_status get_group(device *d, const int *ranks, int size, const group **found)
{
    const size_t bytes = (size_t)size * sizeof *ranks;
    for (*found = d->groups; *found; *found = (*found)->next)
        if ((*found)->size == size && !memcmp((*found)->ranks, ranks, bytes)) return HK_OK;
    bool is_world = size == hk_comm_ranks(d->world);
    for (int i = 0; i < size; i++)
        is_world &= ranks[i] == i;
    group *g = malloc(sizeof *g + bytes);
    if (!g) return HK_NO_MEMORY;
    *g = (group){d->groups, d->world, size};
    memcpy(g->ranks, ranks, bytes);
    hk_status status = is_world ? HK_OK : hk_comm_create_group(d->world, ranks, size, 0, &g->comm);
    if (status) {
        free(g);
        return status;
    }
    d->groups = g;
    if (!is_world) status = wait_for_members(d->world, ranks, size);
    if (!status) *found = g;
    return status;
}

static hk_status own_group(device *d, const xla_array *groups, const group **found)
{
    for (const int *at = groups->data; at < groups->data + groups->count; at += 1 + *at)
        if (index_of(at + 1, *at, hk_comm_rank(d->world)) >= 0)
            return get_group(d, at + 1, *at, found);
    return HK_INVALID;
}

/* ---- Operations */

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
    const int rank = g->ranks[hk_comm_rank(g->comm)];
    int to = -1, from = -1;
    for (const int *pair = pairs->data; pair < pairs->data + pairs->count; pair += 2) {
        if (pair[0] == rank) to = index_of(g->ranks, g->size, pair[1]);
        if (pair[1] == rank) from = index_of(g->ranks, g->size, pair[0]);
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
    /* Sends with different tags would wait for each other, while barriers report the mismatch. */
    if (uses_p2p) status = hk_barrier(comm, o, NULL);
    for (int i = 0; i < f->results.count && !status; i++) {
        const view in = view_of(f->operands.at[i]), out = view_of(f->results.at[i]);
        if (kind == ALL_REDUCE)
            status = hk_all_reduce(in.data, out.data, in.count, in.dtype, op, comm, o, NULL);
        else if (kind == ALL_GATHER)
            status = hk_all_gather(in.data, out.data, in.count, in.dtype, comm, o, NULL);
        else if (kind == REDUCE_SCATTER)
            status = hk_reduce_scatter(in.data, out.data, out.count, in.dtype, op, comm, o, NULL);
        else if (kind == ALL_TO_ALL)
            status = exchange(in, out, i, i, comm, o);
        else
            status = permute(in, out, f->attributes.at[PAIRS], g, o);
    }
    const hk_status end = uses_p2p ? hk_group_end(comm, NULL) : HK_OK;
    return status ? status : end;
}

/* ---- Errors */

#define MISMATCH "a mismatch: different operations in JAX processes "

static void *make_error(const xla_frame *f, const char *message)
{
    xla_error_args args = {{sizeof args, NULL}, message, XLA_UNKNOWN_ERROR};
    return f->api->create_error(&args);
}

/* Returns an error without the ranks that have passed it on, as hk_fail keeps only 100 bytes. */
static const char *root_cause(const char *error)
{
    static const char relayed[] = " ended with ";
    const char *rest = strstr(error, ": ");
    if (rest) error = rest + 2;
    rest = strstr(error, relayed);
    rest = rest ? rest + strlen(relayed) : "";
    return !strncmp(rest, "rank ", 5) || !strncmp(rest, MISMATCH, strlen(MISMATCH)) ? rest : error;
}

/* XLA skips the device's remaining calls, so its peers in all other groups must fail too. */
static void *fail(const xla_frame *f, const device *d, const group *g, hk_status status)
{
    if (status == HK_PEER_LOST && *hk_last_error(d->world)) g = NULL; /* it has the first cause */
    const hk_comm *comm = g ? g->comm : d->world;
    const char *cause = *hk_last_error(comm) ? hk_last_error(comm) : hk_status_string(status);
    char processes[256] = "", mismatch[320];
    for (int i = 0, n = 0; i < hk_comm_ranks(comm) && n < (int)sizeof processes - 16; i++)
        n += snprintf(processes + n, 16, "%s%d", i ? ", " : "", d->process_of[g ? g->ranks[i] : i]);
    snprintf(mismatch, sizeof mismatch, MISMATCH "%s", processes);
    pthread_mutex_lock(&error_lock);
    if (!*first_error) {
        snprintf(first_error, ERROR_BYTES, "hocket: %.1024s. JAX process of each rank: %s", cause,
                 processes);
        const bool has_peers = d->process_of[hk_comm_ranks(d->world) - 1] > 0;
        if (has_peers) hk_fail(status == HK_MISMATCH ? mismatch : root_cause(cause));
    }
    void *error = make_error(f, first_error);
    pthread_mutex_unlock(&error_lock);
    abort_device(d);
    return error;
}

void *hocket_xla_call(xla_frame *f)
{
    const xla_extension *query = f->header.extension;
    if (query && query->type == XLA_METADATA) {
        query->metadata->version = (xla_version){{sizeof(xla_version), NULL}, XLA_MAJOR, XLA_MINOR};
        query->metadata->traits = 0;
        return NULL;
    }
    if (f->attributes.count != ATTRIBUTES) return make_error(f, "hocket: malformed custom call");
    if (f->attributes.at[CALL]->data[0] == FENCE) {
        const view in = view_of(f->operands.at[0]);
        memmove(f->results.at[0]->data, in.data, in.bytes);
        return NULL;
    }
    xla_ordinal_args own = {{sizeof own, NULL}, f->context, 0};
    void *error = f->api->device_ordinal(&own);
    if (error) return error;
    device *d = device_of(own.ordinal);
    pthread_mutex_lock(&d->lock);
    if (d->world) {
        const group *g = NULL;
        hk_status status = own_group(d, f->attributes.at[GROUPS], &g);
        if (!status) status = run(f, g);
        if (status) error = fail(f, d, g, status);
    } else {
        error = make_error(f, "hocket: the backend of this computation has been shut down");
    }
    pthread_mutex_unlock(&d->lock);
    return error;
}

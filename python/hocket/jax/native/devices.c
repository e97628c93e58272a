/* SPDX-License-Identifier: Apache-2.0 */
#include "devices.h"

#include "announcements.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { DEVICES_PER_PROCESS = 2048, ERROR_BYTES = 1600 }; /* XLA's stride of device ids */

static device devices[DEVICES_PER_PROCESS];
static pid_t owner; /* a forked child leaves them alone */

static pthread_mutex_t error_lock = PTHREAD_MUTEX_INITIALIZER;
static char first_error[ERROR_BYTES];

device *device_of(int id) { return &devices[(unsigned)id % DEVICES_PER_PROCESS]; }

static void abort_device(const device *d)
{
    hk_comm_abort(d->world);
    for (const group *g = d->groups; g; g = g->next)
        hk_comm_abort(g->comm);
}

void hki_xla_attach(int device_id, hk_comm *world, const rank_entry *table)
{
    *device_of(device_id) = (device){PTHREAD_RWLOCK_INITIALIZER, PTHREAD_MUTEX_INITIALIZER, world,
                                     table, NULL};
    *first_error = 0;
    owner = getpid();
}

static void *detach(void *arg)
{
    device *d = arg;
    if (pthread_rwlock_trywrlock(&d->in_use)) {
        abort_device(d);
        pthread_rwlock_wrlock(&d->in_use);
    }
    for (const group *g = d->groups; g; g = g->next)
        if (g->comm != d->world) hk_comm_destroy(g->comm);
    hk_comm_destroy(d->world);
    for (group *g; (g = d->groups); free(g)) {
        d->groups = g->next;
        announcements_free(g);
    }
    d->world = NULL;
    pthread_rwlock_unlock(&d->in_use);
    return NULL;
}

/* hk_comm_destroy waits briefly for the other ranks, so each gets a thread. */
void hki_xla_detach(void)
{
    pthread_t threads[DEVICES_PER_PROCESS];
    int n = 0;
    for (device *d = devices; owner == getpid() && d < devices + DEVICES_PER_PROCESS; d++)
        if (d->world && !pthread_create(&threads[n], NULL, detach, d)) n++;
    while (n > 0)
        pthread_join(threads[--n], NULL);
}

/* ---- Groups */

static int by_device_id(const void *id, const void *entry)
{
    return *(const int *)id - ((const rank_entry *)entry)->device_id;
}

static int rank_of(const device *d, int device_id)
{
    const rank_entry *entry = bsearch(&device_id, d->table, (size_t)hk_comm_ranks(d->world),
                                      sizeof *entry, by_device_id);
    return entry ? (int)(entry - d->table) : -1;
}

static hk_status get_group(device *d, int device_set, bool is_serial, const int *members, int size,
                           group **found)
{
    const size_t bytes = (size_t)size * sizeof *members;
    for (*found = d->groups; *found; *found = (*found)->next)
        if ((*found)->device_set == device_set && (*found)->size == size &&
            !memcmp((*found)->members, members, bytes))
            return HK_OK;
    group *g = malloc(sizeof *g + 2 * bytes);
    if (!g) return HK_NO_MEMORY;
    *g = (group){.next = d->groups,
                 .comm = d->world,
                 .device_set = device_set,
                 .is_serial = is_serial,
                 .lock = PTHREAD_MUTEX_INITIALIZER,
                 .changed = PTHREAD_COND_INITIALIZER,
                 .size = size,
                 .ranks = g->members + size};
    bool is_world = size == hk_comm_ranks(d->world) && device_set != SET_OF_RANKS;
    uint32_t hash = (uint32_t)device_set;
    for (int i = 0; i < size; i++) {
        g->members[i] = members[i];
        g->ranks[i] = device_set == SET_OF_RANKS ? members[i] : rank_of(d, members[i]);
        is_world &= g->ranks[i] == i;
        hash = (hash + (uint32_t)members[i]) * 16777619;
    }
    g->tag = (int)(hash >> 1);
    const hk_status status = is_world
                                 ? HK_OK
                                 : hk_comm_create_group(d->world, g->ranks, size, g->tag, &g->comm);
    if (status)
        free(g);
    else
        d->groups = *found = g;
    return status;
}

hk_status device_group(device *d, int device_set, const int *lists, size_t count, group **found)
{
    const int rank = hk_comm_rank(d->world);
    const int own = device_set == SET_OF_RANKS ? rank : d->table[rank].device_id;
    int local = 0;
    for (const int *at = lists; at < lists + count && device_set != SET_OF_RANKS; at += 1 + *at)
        for (int i = 1; i <= *at; i++)
            local += at[i] / DEVICES_PER_PROCESS == own / DEVICES_PER_PROCESS;
    hk_status status = HK_INVALID;
    pthread_mutex_lock(&d->lock);
    for (const int *at = lists; at < lists + count && status; at += 1 + *at)
        if (index_of(at + 1, *at, own) >= 0)
            status = get_group(d, device_set, local > 1, at + 1, *at, found);
    pthread_mutex_unlock(&d->lock);
    return status;
}

/* ---- Errors */

#define MISMATCH "a mismatch: different operations in JAX processes "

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

static const char *remedy(const group *g, hk_status status)
{
    if (!g && status == HK_INVALID) return ". Compile the function again for these devices";
    if (!g || status != HK_TIMEOUT || g->state != BY_ANNOUNCEMENT) return "";
    return ". With threads, all processes must call the same functions: see "
           "docs/guides/jax.md. If they do, raise PJRT_NPROC";
}

/* XLA skips the device's remaining calls, so its peers in all other groups must fail too. */
const char *device_fail(const device *d, const group *g, const char *call, hk_status status)
{
    if (g && g->state == UNCONNECTED) g = NULL;
    if (status == HK_PEER_LOST && *hk_last_error(d->world)) g = NULL; /* it has the first cause */
    const hk_comm *comm = g ? g->comm : d->world;
    const char *cause = *hk_last_error(comm) ? hk_last_error(comm) : hk_status_string(status);
    if (g && *g->mismatch) cause = g->mismatch;
    char processes[256] = "", mismatch[320];
    for (int i = 0, n = 0; i < hk_comm_ranks(comm) && n < (int)sizeof processes - 16; i++)
        n += snprintf(processes + n, 16, "%s%d", i ? ", " : "",
                      d->table[g ? g->ranks[i] : i].process);
    snprintf(mismatch, sizeof mismatch, MISMATCH "%s", processes);
    pthread_mutex_lock(&error_lock);
    if (!*first_error) {
        snprintf(first_error, ERROR_BYTES,
                 "hocket: %.100s: %.1024s%s. JAX process of each rank: %s", call, cause,
                 remedy(g, status), processes);
        const bool has_peers = d->table[hk_comm_ranks(d->world) - 1].process > 0;
        if (has_peers) hk_fail(status == HK_MISMATCH ? mismatch : root_cause(cause));
    }
    pthread_mutex_unlock(&error_lock);
    abort_device(d);
    return first_error;
}

/* SPDX-License-Identifier: Apache-2.0 */
#include "matching.h"

#include "announcements.h"

#include <stdio.h>
#include <stdlib.h>

atomic_bool hki_xla_has_threads;

hk_options matching_options(hk_comm *comm, int tag, const char *name)
{
    name_tag(comm, tag, name);
    return (hk_options){.size = sizeof(hk_options), .tag = tag};
}

void matching_check_name(hk_flight_tag_name *tag)
{
    for (char *c = tag->name; c < tag->name + sizeof tag->name; c++)
        if (*c < ' ' || *c > '~' || c == tag->name + sizeof tag->name - 1) *c = 0;
}

typedef enum direction { TO_FIRST, FROM_FIRST } direction;

/* Passes a message between the first member and each other one. Unlike collectives, messages with
 * different tags may overtake each other. */
static hk_status pass(const group *g, hk_comm *world, direction way, const hk_options *o)
{
    const bool is_first = hk_comm_rank(g->comm) == 0;
    uint32_t unused = 0;
    hk_status status = HK_OK;
    for (int i = is_first; i < (is_first ? g->size : 1) && !status; i++)
        status = is_first == (way == FROM_FIRST)
                     ? hk_send(&unused, 1, HK_U32, g->ranks[i], world, o, NULL)
                     : hk_recv(&unused, 1, HK_U32, g->ranks[i], world, o, NULL);
    return status;
}

/* A rank that fails before it has created a group cannot tell that group. So the members first wait
 * for each other in the world, where they hear of every failure. */
static hk_status wait_for_members(const device *d, group *g, const call_id *call)
{
    const hk_options o = matching_options(d->world, HK_FLIGHT_HANDSHAKE(g->tag), call->name);
    hk_status status = HK_OK;
    for (direction way = TO_FIRST; way <= FROM_FIRST && g->comm != d->world && !status; way++)
        status = pass(g, d->world, way, &o);
    if (!status) g->state = BY_ARRIVAL;
    return status;
}

/* Learns the names of the others' calls, and lets the library say which ranks differ. */
static hk_status report_mismatch(const group *g, const call_id *call)
{
    hk_flight_tag_name own = {.tag = call->tag}, *all = calloc((size_t)g->size, sizeof own);
    if (!all) return HK_NO_MEMORY;
    snprintf(own.name, sizeof own.name, "%s", call->name);
    const hk_status status = hk_all_gather(&own, all, sizeof own, HK_U8, g->comm, NULL, NULL);
    for (hk_flight_tag_name *at = all; at < all + g->size; at++) {
        matching_check_name(at);
        name_tag(g->comm, at->tag, at->name);
    }
    free(all);
    const hk_options o = matching_options(g->comm, call->tag, call->name);
    return status ? status : hk_barrier(g->comm, &o, NULL);
}

static hk_status match_by_arrival(group *g, const call_id *call)
{
    const hk_options o = matching_options(g->comm, HK_FLIGHT_HANDSHAKE(g->tag), call->name);
    int32_t highest[] = {call->tag, hki_xla_has_threads ? 0 : ~call->tag}; /* tags are >= 0 */
    const hk_status status = hk_all_reduce(highest, highest, 2, HK_I32, HK_MAX, g->comm, &o, NULL);
    if (status) return status;
    name_tag(g->comm, o.tag, NULL); /* on a rank that is ahead, it names another call */
    if (!highest[1]) g->state = BY_ANNOUNCEMENT;
    return !highest[1] || highest[0] == ~highest[1] ? HK_OK : report_mismatch(g, call);
}

hk_status matching_begin(const device *d, group *g, const call_id *call)
{
    pthread_mutex_lock(&g->lock);
    hk_status status = g->state == UNCONNECTED ? wait_for_members(d, g, call) : HK_OK;
    if (g->state == BY_ARRIVAL) status = match_by_arrival(g, call);
    if (g->state == BY_ANNOUNCEMENT) status = announcements_match(g, call);
    name_tag(g->comm, call->tag, call->name);
    return g->state == FAILED ? HK_ABORTED : status;
}

void matching_end(group *g, hk_status status)
{
    g->turn++;
    if (status) g->state = FAILED;
    pthread_cond_broadcast(&g->changed);
    pthread_mutex_unlock(&g->lock);
}

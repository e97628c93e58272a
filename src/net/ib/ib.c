/* SPDX-License-Identifier: Apache-2.0
 * The RDMA transport: creates and frees the state of a communicator, and tracks data in flight. */
#include "net/ib/ib.h"

#include "os/os.h"

#define LINGER_US 200000 /* for the acknowledgements of the last barrier */

static bool accepts(const hki_joining *j, const hki_ib_device *d)
{
    if (j->encrypted)
        return hki_reject(j->error, 160,
                          "RDMA on %s is not encrypted, as HOCKET_SECURITY=private demands: use "
                          "HOCKET_TRANSPORT=auto, or HOCKET_SECURITY=secret",
                          d->source.port.name);
    if (j->rate)
        return hki_reject(j->error, 160,
                          "RDMA on %s has no rate limit: unset HOCKET_PACE, or use "
                          "HOCKET_TRANSPORT=auto",
                          d->source.port.name);
    return true;
}

static void free_comm(hki_ib_comm *c)
{
    hki_free(c->table);
    hki_free(c->endpoints);
    hki_free(c);
}

static void *join(const hki_joining *j)
{
    hki_ib_device *d = (hki_ib_device *)j->end;
    const hki_shape *shape = j->shape;
    HKI_ASSERT(shape->slot_bytes <= HKI_IB_MAX_VALUE);
    if (!accepts(j, d)) {
        *j->status = HK_UNSUPPORTED;
        return NULL;
    }
    hki_ib_comm *c = hki_alloc(sizeof *c);
    if (!c) return NULL;
    *c = (hki_ib_comm){
        .next = d->comms,
        .device = d,
        .control = j->control,
        .shape = *shape,
        .table = hki_alloc((size_t)shape->ranks * shape->channels * sizeof(hki_ib_connection *)),
        .endpoints = hki_alloc(shape->channels * sizeof *c->endpoints)};
    if (!c->table || !c->endpoints) {
        free_comm(c);
        return NULL;
    }
    for (uint32_t r = 0; r < shape->ranks; r++)
        c->remote_ranks += j->peers[r]->group != j->peers[shape->rank]->group;
    hki_ib_device_fix_source(d);
    hki_ib_memory_open(d, j->segment);
    d->comms = c;
    hki_ib_memory_make_room(d);
    return c;
}

static bool awaits_acknowledgement(const hki_ib_connection *k)
{
    return k->fifo.writable && !k->peer_ended && hki_ib_fifo_delivered(&k->fifo) < k->fifo.posted;
}

static void leave(void *context)
{
    hki_ib_comm *c = context;
    const uint64_t deadline_us = hki_now_us() + LINGER_US;
    for (hki_ib_connection *k = c->connections; k; k = k->next) {
        /* Destroying a queue pair discards its unacknowledged writes. */
        for (; awaits_acknowledgement(k) && hki_now_us() < deadline_us; hki_yield())
            hki_ib_connection_progress(k);
        hki_ib_connection_confirm(k);
    }
    while (c->connections) {
        hki_ib_connection *k = c->connections;
        c->connections = k->next;
        *hki_ib_entry(c, k->peer, k->channel) = NULL;
        hki_ib_connection_free(k);
    }
    hki_ib_comm **at = &c->device->comms;
    while (*at != c)
        at = &(*at)->next;
    *at = c->next;
    free_comm(c);
}

/* A connection that is not up yet has granted and posted nothing, and may take long to close. */
static void revoke_access(void *context, bool keeps_p2p)
{
    hki_ib_comm *c = context;
    c->revoked = true;
    for (hki_ib_connection *k = c->connections; k; k = k->next)
        if (k->state == HKI_IB_CONNECTED) hki_ib_connection_close(k);
}

static bool any_connection(const hki_ib_comm *c, uint32_t rank, bool (*holds)(hki_ib_connection *))
{
    bool any = false;
    for (uint32_t channel = 0; channel < c->shape.channels; channel++) {
        hki_ib_connection *k = *hki_ib_entry(c, rank, channel);
        any |= k && holds(k);
    }
    return any;
}

static bool is_undelivered(hki_ib_connection *k)
{
    return hki_ib_fifo_delivered(&k->fifo) < k->fifo.committed;
}

static bool has_dropped(hki_ib_connection *k) { return k->fifo.posted < k->fifo.committed; }

static bool has_received(hki_ib_connection *k)
{
    const uint64_t before = k->activity;
    k->activity = k->fifo.arrived + k->fifo.released;
    return k->activity != before;
}

/* A closed connection gets no more acknowledgements. */
static bool undelivered(void *c, uint32_t rank)
{
    return !((hki_ib_comm *)c)->revoked && any_connection(c, rank, is_undelivered);
}

static bool dropped(void *c, uint32_t rank) { return any_connection(c, rank, has_dropped); }
static bool receiving(void *c, uint32_t rank) { return any_connection(c, rank, has_received); }

static uint64_t zero_copy_bytes(void *context)
{
    uint64_t bytes = 0;
    for (const hki_ib_connection *k = ((hki_ib_comm *)context)->connections; k; k = k->next)
        bytes += k->fifo.direct_bytes;
    return bytes;
}

const hki_transport hki_transport_ib = {
    .id = HKI_TRANSPORT_IB,
    .name = "ib",
    .summary = "InfiniBand or RoCE through libibverbs, with shared memory within each host",
    .title = "RDMA",
    .reach = HKI_BETWEEN_HOSTS,
    .keeps_shm = true,
    .slot_bytes = HKI_IB_SLOT_BYTES,
    .port = hki_ib_endpoint_open,
    .end = &hki_ib_device_ops,
    .join = join,
    .leave = leave,
    .revoke = revoke_access,
    .undelivered = undelivered,
    .dropped = dropped,
    .receiving = receiving,
    .on_setup = hki_ib_on_setup,
    .error = hki_ib_error,
    .zero_copy_bytes = zero_copy_bytes,
};

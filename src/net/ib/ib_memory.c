/* SPDX-License-Identifier: Apache-2.0
 *
 * Caches the registrations of hk_mem_alloc memory. The segment frees memory by punching it out, and
 * a stale registration would then accept writes into pages that nobody maps. So an allocation is
 * deregistered before it is freed. Other memory is never registered: hocket does not see its end.
 */
#include "net/ib/ib.h"

#include "diag/log.h"
#include "os/os.h"
#include "os/pinned.h"

#define QUEUE_BYTES ((size_t)56 << 10) /* that hardware pins for a connection, estimated */

/* Relaxed ordering is safe, because nothing is read before its completion. */
hki_ibv_mr *hki_ib_register(const hki_ib_device *d, void *memory, size_t bytes, int access)
{
    if (d->relaxed_ordering && d->verbs->reg_mr_iova2) {
        hki_ibv_mr *mr = d->verbs->reg_mr_iova2(d->pd, memory, bytes, (uintptr_t)memory,
                                                (unsigned)access | HKI_IBV_ACCESS_RELAXED_ORDERING);
        if (mr || errno == ENOMEM) return mr;
    }
    return d->verbs->reg_mr(d->pd, memory, bytes, access);
}

int hki_ib_try_pinning(const hki_ib_device *d, size_t bytes)
{
    void *memory = hki_map_for_pinning(bytes);
    if (!memory) return ENOMEM;
    hki_ibv_mr *mr = d->verbs->reg_mr(d->pd, memory, bytes, HKI_IBV_ACCESS_LOCAL_WRITE);
    const int error = mr ? 0 : errno;
    if (mr) d->verbs->dereg_mr(mr);
    hki_unmap(memory, bytes);
    return error;
}

size_t hki_ib_unconnected_bytes(const hki_ib_comm *c)
{
    const hki_ib_fifo shape = {.slots = c->shape.slots,
                               .credits = hki_ib_credits(c->shape.slots),
                               .slot_bytes = c->shape.slot_bytes};
    size_t connections = (size_t)c->remote_ranks * hki_usual_channels(&c->shape);
    for (const hki_ib_connection *k = c->connections; k && connections; k = k->next)
        connections -= k->state != HKI_IB_NEW;
    return connections * (2 * hki_ib_ring_bytes(&shape) + QUEUE_BYTES);
}

static size_t reserved_bytes(const hki_ib_device *d)
{
    size_t bytes = 0;
    for (const hki_ib_comm *c = d->comms; c; c = c->next)
        bytes += hki_ib_unconnected_bytes(c);
    return bytes;
}

/* Zero-copy is optional and connections are not, so they keep their share of the limit. Only trying
 * tells whether the limit binds this process. */
static bool leaves_room(const hki_ib_device *d)
{
    const uint64_t limit = hki_pin_limit();
    const size_t bytes = limit == UINT64_MAX ? 0 : hki_min(reserved_bytes(d), limit);
    return !bytes || !hki_ib_try_pinning(d, bytes);
}

void hki_ib_pin_error(const hki_ib_device *d, int error, size_t bytes, char *out, size_t cap)
{
    const uint64_t limit = hki_pin_limit();
    const unsigned long long limit_kib = limit >> 10;
    const unsigned long long needed_kib = limit_kib + hki_round_up(bytes, (size_t)1 << 20) / 1024;
    if (limit == UINT64_MAX || (error != ENOMEM && error != EPERM))
        snprintf(out, cap, "cannot register memory with %s: %s: see `dmesg`", d->source.port.name,
                 strerror(error));
    else if (bytes)
        snprintf(out, cap,
                 "cannot pin memory for %s: raise `ulimit -l` from %llu to %llu or unlimited",
                 d->source.port.name, limit_kib, needed_kib);
    else
        snprintf(out, cap,
                 "cannot pin memory for %s: raise `ulimit -l` from %llu to 3072 per peer, or "
                 "unlimited",
                 d->source.port.name, limit_kib);
}

static void remove_registration(hki_ib_device *d, hki_ib_registration **at)
{
    hki_ib_registration *r = *at;
    *at = r->next;
    if (r->mr) d->verbs->dereg_mr(r->mr);
    hki_free(r);
}

static bool covers(const hki_ib_registration *r, const void *memory, size_t bytes)
{
    const uintptr_t offset = (uintptr_t)memory - (uintptr_t)r->start;
    return offset < r->bytes && bytes <= r->bytes - offset;
}

/* Returns the link that points to the registration, or else the end of the list. */
static hki_ib_registration **find(hki_ib_device *d, const void *memory)
{
    hki_ib_registration **at = &d->registrations;
    while (*at && !covers(*at, memory, 0))
        at = &(*at)->next;
    return at;
}

static void before_free(hki_segment_observer *observer, const void *allocation)
{
    hki_ib_device *d = observer->context;
    hki_ib_registration **at = find(d, allocation);
    if (*at) remove_registration(d, at);
}

static hki_ib_registration *add_registration(hki_ib_device *d, const void *memory)
{
    const hki_piece *piece = hki_segment_allocation(d->segment, memory);
    hki_ib_registration *r = piece ? hki_alloc(sizeof *r) : NULL;
    if (!r) return NULL;
    uint8_t *start = d->segment->base + piece->offset;
    *r = (hki_ib_registration){.start = start, .bytes = piece->bytes};
    r->mr = hki_ib_register(d, start, r->bytes,
                            HKI_IBV_ACCESS_LOCAL_WRITE | HKI_IBV_ACCESS_REMOTE_WRITE);
    const int error = r->mr ? ENOMEM : errno;
    if (r->mr && !leaves_room(d)) {
        d->verbs->dereg_mr(r->mr);
        r->mr = NULL;
    }
    if (r->mr || d->warned) return r;
    char why[160];
    hki_ib_pin_error(d, error, r->bytes + reserved_bytes(d), why, sizeof why);
    HKI_LOG(WARN, NET, -1, "%zu bytes of hk_mem_alloc are sent and received with a copy: %s",
            r->bytes, why);
    d->warned = true;
    return r;
}

const hki_ibv_mr *hki_ib_region(hki_ib_device *d, const void *memory, size_t bytes)
{
    if ((uintptr_t)memory - (uintptr_t)d->segment->base >= d->segment->used) return NULL;
    hki_ib_registration **at = find(d, memory), *r = *at;
    if (r)
        *at = r->next;
    else if (!(r = add_registration(d, memory)))
        return NULL;
    r->next = d->registrations;
    d->registrations = r;
    return covers(r, memory, bytes) ? r->mr : NULL;
}

static bool is_in_use(const hki_ib_device *d, const hki_ibv_mr *mr)
{
    for (const hki_ib_comm *c = d->comms; c; c = c->next)
        for (const hki_ib_connection *k = c->connections; k; k = k->next)
            if (k->state != HKI_IB_CLOSED && hki_ib_fifo_needs(&k->fifo, mr)) return true;
    return false;
}

void hki_ib_memory_make_room(hki_ib_device *d)
{
    if (!d->registrations || leaves_room(d)) return;
    for (hki_ib_registration **at = &d->registrations; *at;)
        if ((*at)->mr && !is_in_use(d, (*at)->mr))
            remove_registration(d, at);
        else
            at = &(*at)->next;
}

void hki_ib_memory_open(hki_ib_device *d, hki_segment *segment)
{
    if (d->segment) return;
    d->segment = segment;
    d->observer = (hki_segment_observer){segment->observers, before_free, d};
    segment->observers = &d->observer;
}

void hki_ib_memory_close(hki_ib_device *d)
{
    if (!d->segment) return;
    while (d->registrations)
        remove_registration(d, &d->registrations);
    hki_segment_observer **at = &d->segment->observers;
    while (*at != &d->observer)
        at = &(*at)->next;
    *at = d->observer.next;
}

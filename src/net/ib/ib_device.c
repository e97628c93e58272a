/* SPDX-License-Identifier: Apache-2.0
 * Opens the process's RDMA port as the settings say, and progresses all connections on it. */
#include "net/ib/ib.h"

#include "diag/log.h"
#include "os/os.h"

#define CONNECTION_BYTES ((size_t)1 << 20) /* pinned by default, at most */

static bool read_settings(hki_ib_device *d, char error[160])
{
    uint64_t timeout, retries, level, class, mtu, relaxed;
    if (!hki_env_value("HOCKET_IB_TIMEOUT", NULL, &timeout, error) ||
        !hki_env_value("HOCKET_IB_RETRY_CNT", NULL, &retries, error) ||
        !hki_env_value("HOCKET_IB_SL", NULL, &level, error) ||
        !hki_env_value("HOCKET_IB_TC", NULL, &class, error) ||
        !hki_env_value("HOCKET_IB_MTU", NULL, &mtu, error) ||
        !hki_env_value("HOCKET_IB_PCI_RELAXED_ORDERING", NULL, &relaxed, error))
        return false;
    d->timeout = (uint8_t)timeout;
    d->retry_count = (uint8_t)retries;
    d->service_level = (uint8_t)level;
    d->traffic_class = (uint8_t) class;
    d->relaxed_ordering = relaxed;
    for (d->max_mtu = HKI_IBV_MTU_256; mtu >= 512; mtu /= 2)
        d->max_mtu++;
    return true;
}

/* Begins with the source that suits this host alone. Ranks that are threads keep it. */
static bool list_candidates(hki_ib_device *d, char error[160])
{
    hki_ib_filters filters;
    if (!hki_ib_filters_read(&filters, error)) return false;
    size_t n;
    hki_ib_port *ports = hki_ib_list_ports(&n, error);
    const bool found = ports && hki_ib_list_sources(ports, n, &filters, &d->candidates, error);
    hki_free(ports);
    if (!found) return false;
    uint8_t offer[HKI_OFFER_BYTES];
    hki_ib_offer_pack(d->candidates.at, d->candidates.n, offer);
    d->source = *hki_ib_select_source(&d->candidates, offer, 1, 0);
    return true;
}

static bool fail(const hki_ib_device *d, const char *action, int code, char error[160])
{
    char why[HKI_WHY];
    hki_why_text(-code, why);
    return hki_reject(error, 160, "cannot %s %s: %s", action, d->source.port.name, why);
}

static bool open_context(hki_ib_device *d, char error[160])
{
    if (!(d->context = hki_ib_open_port(&d->source.port))) return fail(d, "open", errno, error);
    if (!(d->pd = d->verbs->alloc_pd(d->context)) ||
        !(d->events = d->verbs->create_comp_channel(d->context)))
        return fail(d, "set up", errno, error);
    int result = hki_set_nonblocking(d->events->fd);
    if (!result) result = hki_set_nonblocking(d->context->async_fd);
    if (!result) result = hki_epoll_add(d->epoll, d->events->fd, true, false, 0);
    if (!result) result = hki_epoll_add(d->epoll, d->worker.doorbell, true, false, 0);
    return !result || fail(d, "wait for", -result, error);
}

/* Finds a limit that is too low for even one connection before the job starts. */
static bool check_memory_limit(hki_ib_device *d, char error[160])
{
    const int code = hki_ib_try_pinning(d, CONNECTION_BYTES);
    if (code) hki_ib_pin_error(d, code, 0, error, 160);
    return !code;
}

static void close_context(hki_ib_device *d)
{
    if (d->events) {
        hki_epoll_del(d->epoll, d->events->fd);
        hki_epoll_del(d->epoll, d->worker.doorbell);
        d->verbs->destroy_comp_channel(d->events);
    }
    if (d->pd) d->verbs->dealloc_pd(d->pd);
    if (d->context) d->verbs->close_device(d->context);
    d->events = NULL;
    d->pd = NULL;
    d->context = NULL;
}

static void close_device(hki_end *end)
{
    hki_ib_device *d = (hki_ib_device *)end;
    HKI_ASSERT(!d->comms);
    hki_ib_memory_close(d);
    close_context(d);
    hki_ib_worker_stop(&d->worker);
    hki_free(d);
}

/* Before Linux 5.9, copy-on-write after a fork would detach pinned pages of the provider. */
static void protect_from_fork(const hki_verbs *verbs)
{
    if (!verbs->is_fork_initialized || verbs->is_fork_initialized() == HKI_IBV_FORK_DISABLED)
        verbs->fork_init();
}

static hki_end *open_device(int epoll, uint64_t token, uint32_t rank, bool here, char error[160])
{
    hki_ib_device *d = hki_alloc(sizeof *d);
    if (!d) {
        hki_no_memory(error);
        return NULL;
    }
    d->epoll = epoll;
    d->rank = rank;
    d->verbs = hki_verbs_load();
    if (d->verbs) protect_from_fork(d->verbs);
    const int worker = hki_ib_worker_start(&d->worker);
    if (!list_candidates(d, error) || !d->verbs ||
        (worker && !fail(d, "start a thread for", -worker, error)) || !read_settings(d, error) ||
        !open_context(d, error) || !check_memory_limit(d, error)) {
        close_device(&d->end);
        return NULL;
    }
    return &d->end;
}

void hki_ib_device_fix_source(hki_ib_device *d)
{
    if (d->source_fixed) return;
    d->source_fixed = true;
    const hki_ib_port *port = &d->source.port, *best = &d->candidates.at->port;
    char gid[HKI_IB_GID_TEXT];
    hki_address_unpack(d->source.gid.gid.raw, gid);
    d->end.mb_per_s = port->mb_per_s;
    d->end.latency_ns = hki_ib_latency_ns(port);
    HKI_LOG(INFO, INIT, d->rank, "RDMA port %s: %s, %u MB/s, GID %u (%s), partition index %u",
            port->name, hki_ib_link_layer(port), port->mb_per_s, d->source.gid_index, gid,
            d->source.pkey_index);
    if (best->mb_per_s > port->mb_per_s)
        HKI_LOG(WARN, NET, d->rank,
                "RDMA uses %s, because not all ranks are in the subnet of the faster %s. If that "
                "is routed, select it with HOCKET_IB_HCA",
                port->name, best->name);
}

static void offer_sources(hki_end *end, uint8_t out[HKI_OFFER_BYTES])
{
    const hki_ib_device *d = (hki_ib_device *)end;
    if (d->source_fixed)
        hki_ib_offer_pack(&d->source, 1, out);
    else
        hki_ib_offer_pack(d->candidates.at, d->candidates.n, out);
}

static bool select_source(hki_end *end, const uint8_t *offers, uint32_t ranks, uint32_t local_rank,
                          char error[160])
{
    hki_ib_device *d = (hki_ib_device *)end;
    if (d->source_fixed) return true;
    const hki_ib_source *source = hki_ib_select_source(&d->candidates, offers, ranks, local_rank);
    if (strcmp(source->port.device, d->source.port.device) != 0) close_context(d);
    d->source = *source;
    if (!d->context && !open_context(d, error)) {
        close_context(d);
        return false;
    }
    hki_ib_device_fix_source(d);
    return true;
}

static bool progress(hki_end *end)
{
    bool moved = false;
    for (const hki_ib_comm *c = ((hki_ib_device *)end)->comms; c; c = c->next)
        for (hki_ib_connection *k = c->connections; k; k = k->next)
            moved |= hki_ib_connection_progress(k);
    return moved;
}

/* Events are read only here, so polling needs no system call, and no thread sleeps on a queue that
 * another has left unarmed. */
static void prepare_to_sleep(hki_end *end)
{
    const hki_ib_device *d = (hki_ib_device *)end;
    if (!d->context) return;
    hki_ibv_cq *cq;
    for (void *connection; !d->verbs->get_cq_event(d->events, &cq, &connection);) {
        d->verbs->ack_cq_events(cq, 1);
        const int error = cq->context->ops.req_notify_cq(cq, 0);
        if (error)
            hki_ib_fifo_fail(&((hki_ib_connection *)connection)->fifo, HKI_IB_VERB_FAILED, error);
    }
    hki_bell_clear(d->worker.doorbell);
}

static void announce_exit(hki_end *end, uint8_t code)
{
    for (const hki_ib_comm *c = ((hki_ib_device *)end)->comms; c; c = c->next)
        for (hki_ib_connection *k = c->connections; k; k = k->next)
            hki_ib_connection_confirm(k);
}

const hki_end_ops hki_ib_device_ops = {.open = open_device,
                                       .close = close_device,
                                       .announce_exit = announce_exit,
                                       .progress = progress,
                                       .prepare_to_sleep = prepare_to_sleep,
                                       .offer = offer_sources,
                                       .select = select_source};

/* SPDX-License-Identifier: Apache-2.0
 * Opens the process's RDMA port as the settings say, and progresses all connections on it. */
#include "net/ib/ib.h"

#include "diag/log.h"
#include "os/os.h"

#define CONNECTION_BYTES ((size_t)1 << 20) /* pinned by default, at most */

static bool read_settings(hki_ib_device *d, char error[160])
{
    uint64_t timeout, retries, level, class, pkey;
    if (!hki_env_value("HOCKET_IB_TIMEOUT", NULL, &timeout, error) ||
        !hki_env_value("HOCKET_IB_RETRY_CNT", NULL, &retries, error) ||
        !hki_env_value("HOCKET_IB_SL", NULL, &level, error) ||
        !hki_env_value("HOCKET_IB_TC", NULL, &class, error) ||
        !hki_env_value("HOCKET_IB_PKEY", NULL, &pkey, error))
        return false;
    d->timeout = (uint8_t)timeout;
    d->retry_count = (uint8_t)retries;
    d->service_level = (uint8_t)level;
    d->traffic_class = (uint8_t) class;
    d->pkey_index = (uint16_t)pkey;
    if (!pkey || pkey < d->port.attr.pkey_tbl_len) return true;
    return hki_reject(error, 160, "HOCKET_IB_PKEY=%u is no partition key index of %s: use 0 to %d",
                      d->pkey_index, d->port.name, d->port.attr.pkey_tbl_len - 1);
}

static bool select_port(hki_ib_device *d, uint32_t rank, char error[160])
{
    const char *filter;
    if (!hki_ib_filter_read(&filter, error)) return false;
    hki_ib_port *ports = hki_alloc(HKI_IB_MAX_PORTS * sizeof *ports);
    if (!ports) return hki_reject(error, 160, "out of memory");
    const size_t n = hki_ib_list_ports(ports, error);
    const hki_ib_port *port = n ? hki_ib_select_port(ports, n, filter, rank, error) : NULL;
    const bool found = port;
    if (found) d->port = *port;
    hki_free(ports);
    return found;
}

static bool select_gid(hki_ib_device *d, char error[160])
{
    hki_ib_gid gids[HKI_IB_MAX_GIDS];
    const size_t n = hki_ib_list_gids(d->context, &d->port, gids);
    const int best = hki_ib_select_gid(gids, n, hki_ib_is_roce(&d->port));
    if (best < 0)
        return hki_reject(error, 160, "%s has no GID: give its network interface an IP address",
                          d->port.name);
    const char *given = hki_env_text("HOCKET_IB_GID_INDEX", NULL);
    const bool automatic = hki_name_is(given, "auto") || hki_name_is(given, "default") ||
                           !strcmp(given, "-1");
    uint64_t index = (uint64_t)best;
    if (!automatic &&
        (!hki_parse_integer(given, 0, n - 1, &index) || !hki_ib_gid_valid(&gids[index]))) {
        char text[HKI_IB_GID_TEXT];
        hki_address_unpack(gids[best].gid.raw, text);
        return hki_reject(error, 160,
                          "HOCKET_IB_GID_INDEX=%.12s is no GID of %s: unset it, or use %d (%s)",
                          given, d->port.name, best, text);
    }
    d->gid_index = (uint8_t)index;
    d->gid = gids[index].gid;
    return true;
}

static bool fail(const hki_ib_device *d, const char *action, int code, char error[160])
{
    char why[HKI_WHY];
    hki_why_text(-code, why);
    return hki_reject(error, 160, "cannot %s %s: %s", action, d->port.name, why);
}

static bool open_context(hki_ib_device *d, char error[160])
{
    hki_ibv_device **devices = d->verbs->get_device_list(NULL);
    errno = ENODEV;
    for (size_t i = 0; devices && devices[i] && !d->context; i++)
        if (!strcmp(devices[i]->name, d->port.device))
            d->context = d->verbs->open_device(devices[i]);
    const int code = errno;
    if (devices) d->verbs->free_device_list(devices);
    if (!d->context) return fail(d, "open", code, error);
    if (!(d->pd = d->verbs->alloc_pd(d->context)) ||
        !(d->events = d->verbs->create_comp_channel(d->context)))
        return fail(d, "set up", errno, error);
    int result = hki_set_nonblocking(d->events->fd);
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

static void close_device(hki_end *end)
{
    hki_ib_device *d = (hki_ib_device *)end;
    HKI_ASSERT(!d->comms);
    hki_ib_memory_close(d);
    if (d->events) {
        hki_epoll_del(d->epoll, d->events->fd);
        hki_epoll_del(d->epoll, d->worker.doorbell);
        d->verbs->destroy_comp_channel(d->events);
    }
    hki_ib_worker_stop(&d->worker);
    if (d->pd) d->verbs->dealloc_pd(d->pd);
    if (d->context) d->verbs->close_device(d->context);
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
    d->verbs = hki_verbs_load();
    if (d->verbs) protect_from_fork(d->verbs);
    const int worker = hki_ib_worker_start(&d->worker);
    if (!select_port(d, rank, error) || !d->verbs ||
        (worker && !fail(d, "start a thread for", -worker, error)) || !read_settings(d, error) ||
        !open_context(d, error) || !select_gid(d, error) || !check_memory_limit(d, error)) {
        close_device(&d->end);
        return NULL;
    }
    char gid[HKI_IB_GID_TEXT];
    hki_address_unpack(d->gid.raw, gid);
    d->end.mb_per_s = d->port.mb_per_s;
    d->end.latency_ns = hki_ib_latency_ns(&d->port);
    HKI_LOG(INFO, INIT, rank, "RDMA port %s: %s, %u MB/s, GID %u (%s)", d->port.name,
            hki_ib_link_layer(&d->port), d->port.mb_per_s, d->gid_index, gid);
    return &d->end;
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
                                       .prepare_to_sleep = prepare_to_sleep};

/* SPDX-License-Identifier: Apache-2.0
 *
 * Reads a device's asynchronous events, since a fatal one need not produce a completion. The
 * periodic failure check does this, so that waiting for a message costs no further system call. */
#include "net/ib/ib.h"

#include "diag/log.h"

#define INTERVAL_US 20000

static bool is_fatal_to(const hki_ibv_async_event *event, const hki_ib_connection *k)
{
    const int type = event->event_type;
    if (k->state == HKI_IB_CLOSED) return false;
    if (type == HKI_IBV_EVENT_CQ_ERR) return event->element.cq == k->fifo.cq;
    return (type == HKI_IBV_EVENT_QP_FATAL || type == HKI_IBV_EVENT_QP_REQ_ERR ||
            type == HKI_IBV_EVENT_QP_ACCESS_ERR) &&
           event->element.qp == k->fifo.qp;
}

static void on_event(hki_ib_device *d, const hki_ibv_async_event *event)
{
    const hki_ib_port *port = &d->source.port;
    d->failed |= event->event_type == HKI_IBV_EVENT_DEVICE_FATAL;
    for (const hki_ib_comm *c = d->comms; c; c = c->next)
        for (hki_ib_connection *k = c->connections; k; k = k->next)
            if (is_fatal_to(event, k))
                hki_ib_fifo_fail(&k->fifo, HKI_IB_FATAL_EVENT, event->event_type);
    /* Retransmissions can outlast a link flap. */
    if (event->event_type == HKI_IBV_EVENT_PORT_ERR && event->element.port_num == port->number)
        HKI_LOG(WARN, NET, d->rank, "RDMA port %s went down: check its link", port->name);
    else
        HKI_LOG(INFO, NET, d->rank, "RDMA event on %s: %s", port->device,
                d->verbs->event_type_str(event->event_type));
}

void hki_ib_events_read(hki_ib_device *d, uint64_t now_us)
{
    if (now_us < d->next_events_us) return;
    d->next_events_us = now_us + INTERVAL_US;
    for (hki_ibv_async_event event; !d->verbs->get_async_event(d->context, &event);) {
        on_event(d, &event);
        d->verbs->ack_async_event(&event);
    }
}

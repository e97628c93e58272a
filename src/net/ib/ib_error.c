/* SPDX-License-Identifier: Apache-2.0
 * Turns the fault of an RDMA connection into an error with cause and remedy. */
#include "net/ib/ib.h"

#include "diag/log.h"
#include "os/os.h"

/* A peer's death or failure also fails writes. The control plane gets this long to name it. */
#define GRACE_US 1000000

static bool is_local(hki_ib_fault fault)
{
    return fault == HKI_IB_CANNOT_PIN || fault == HKI_IB_VERB_FAILED || fault == HKI_IB_FATAL_EVENT;
}

static void describe_local(const hki_ib_connection *k, hki_transport_error *e)
{
    const hki_ib_comm *c = k->comm;
    e->culprit = c->shape.rank;
    if (k->fifo.fault == HKI_IB_CANNOT_PIN)
        hki_ib_pin_error(c->device, k->fifo.code, hki_ib_unconnected_bytes(c), e->text,
                         sizeof e->text);
    else
        snprintf(e->text, sizeof e->text, "cannot use a queue pair on %s: %s: see `dmesg`",
                 c->device->source.port.name,
                 k->fifo.fault == HKI_IB_FATAL_EVENT
                     ? c->device->verbs->event_type_str(k->fifo.code)
                     : strerror(k->fifo.code));
}

static void describe_remote(const hki_ib_connection *k, hki_transport_error *e)
{
    const hki_ib_device *d = k->comm->device;
    const hki_ib_fifo *f = &k->fifo;
    char own[HKI_IB_GID_TEXT], peer[HKI_IB_GID_TEXT];
    hki_writer text = {e->text, sizeof e->text, 0};
    hki_address_unpack(k->address.gid.raw, own);
    hki_address_unpack(f->peer.gid.raw, peer);
    if (k->address.roce)
        hki_append(&text, "RDMA from %s (GID %u, %s) to GID %s: ", d->source.port.name,
                   k->transition.qp ? k->transition.attr.ah_attr.grh.sgid_index
                                    : d->source.gid_index,
                   own, peer);
    else
        hki_append(&text, "RDMA from %s (LID %u, %s, partition 0x%04x) to LID %u (%s): ",
                   d->source.port.name, k->address.lid, own, d->source.network.pkey, f->peer.lid,
                   peer);
    if (f->fault == HKI_IB_OTHER_SUBNET)
        return hki_append(
            &text,
            "InfiniBand routers are not supported. Select ports of one subnet with HOCKET_IB_HCA");
    if (f->fault == HKI_IB_OTHER_LINK_LAYER)
        return hki_append(&text, "one port is InfiniBand and the other RoCE. Select ports of one "
                                 "fabric with HOCKET_IB_HCA");
    const bool unroutable = f->fault == HKI_IB_CANNOT_ROUTE;
    if (unroutable && f->code == ENODATA)
        return hki_append(&text, "the port has lost this GID. Restore its IP address");
    hki_append(&text, "%s", unroutable ? strerror(f->code) : d->verbs->wc_status_str(f->code));
    if (f->vendor_error) hki_append(&text, " (vendor error 0x%x)", f->vendor_error);
    hki_append(&text, ". ");
    if (!unroutable && f->code != HKI_IBV_WC_RETRY_EXC_ERR)
        return hki_append(&text, "Check `dmesg` on both hosts, and that no buffer is freed while "
                                 "an operation uses it");
    hki_append(&text, "Check that HOCKET_IB_HCA%s",
               k->address.roce ? " and HOCKET_IB_GID_INDEX select one network, and that UDP port "
                                 "4791 passes"
                               : " and HOCKET_IB_PKEY select one fabric and partition");
    if (!unroutable)
        hki_append(&text, "; set HOCKET_IB_MTU if a switch has a lower MTU; with congestion, raise "
                          "HOCKET_IB_TIMEOUT");
}

bool hki_ib_error(void *comm, uint64_t now_us, hki_transport_error *e)
{
    const hki_ib_comm *c = comm;
    e->status = HK_PEER_LOST;
    hki_ib_events_read(c->device, now_us);
    if (c->device->failed) {
        e->culprit = c->shape.rank;
        snprintf(e->text, sizeof e->text,
                 "cannot use %s, whose device reported a fatal error: see `dmesg`",
                 c->device->source.port.name);
        return true;
    }
    if (c->out_of_memory) {
        e->culprit = c->shape.rank;
        snprintf(e->text, sizeof e->text,
                 "has no memory for an RDMA connection: check `ulimit -v`");
        return true;
    }
    for (hki_ib_connection *k = c->connections; k; k = k->next) {
        const hki_ib_fault fault = k->fifo.fault;
        if (!fault || hki_board_has_ended(c->control, k->peer)) continue;
        if (!k->fault_us) k->fault_us = now_us;
        if (fault == HKI_IB_WORK_FAILED && now_us < k->fault_us + GRACE_US) continue;
        e->culprit = k->peer;
        if (fault == HKI_IB_WRONG_LENGTH)
            HKI_LOG(WARN, NET, c->shape.rank,
                    "an RDMA write from rank %u arrived on %s with a wrong length (%d bytes): "
                    "update rdma-core and the firmware on both hosts",
                    k->peer, c->device->source.port.name, k->fifo.code);
        if (fault == HKI_IB_CORRUPT || fault == HKI_IB_WRONG_LENGTH)
            e->status = HK_CORRUPT;
        else
            (is_local(fault) ? describe_local : describe_remote)(k, e);
        return true;
    }
    return false;
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * Sets up and tears down the queue pair to one peer. Both sides take the same steps, whoever
 * begins: send the own address, connect to the peer's, announce readiness, and write once the peer
 * has. */
#include "net/ib/ib.h"

#include "os/os.h"
#include "os/pinned.h"

enum {
    MAX_INLINE_BYTES = 256,
    MIN_RNR_TIMER = 12, /* 0.64 ms */
    RNR_RETRY = 7,      /* without limit; credits keep receives posted anyway */
    HOP_LIMIT = 255
};

static size_t ring_bytes(const hki_ib_fifo *f)
{
    return hki_round_up(hki_ib_ring_bytes(f), hki_page());
}

hki_ib_connection *hki_ib_connection_to(hki_ib_comm *c, uint32_t peer, uint32_t channel)
{
    hki_ib_connection **entry = hki_ib_entry(c, peer, channel);
    if (HKI_LIKELY(*entry != NULL)) return *entry;
    const uint32_t credits = hki_ib_credits(c->shape.slots);
    hki_ib_connection *k = hki_alloc(sizeof *k);
    if (!k) return NULL;
    k->comm = c;
    k->peer = peer;
    k->channel = channel;
    k->fifo = (hki_ib_fifo){.slots = c->shape.slots,
                            .credits = credits,
                            .slot_bytes = c->shape.slot_bytes,
                            .outbound = hki_alloc(credits * sizeof *k->fifo.outbound),
                            .inbound = hki_alloc(credits * sizeof *k->fifo.inbound)};
    k->fifo.send_ring = hki_map_for_pinning(2 * ring_bytes(&k->fifo));
    if (!k->fifo.outbound || !k->fifo.inbound || !k->fifo.send_ring) {
        hki_ib_connection_free(k);
        return NULL;
    }
    k->fifo.receive_ring = k->fifo.send_ring + ring_bytes(&k->fifo);
    k->next = c->connections;
    c->connections = *entry = k;
    return k;
}

/* ---- Setup */

/* Devices do not report how much they can send inline, so this tries ever less. Some grant less
 * than they accept. */
static hki_ibv_qp *create_queue_pair(const hki_ib_device *d, hki_ib_fifo *f)
{
    for (uint32_t bytes = MAX_INLINE_BYTES;; bytes = bytes > 32 ? bytes / 2 : 0) {
        hki_ibv_qp_init_attr attr = {
            .send_cq = f->cq,
            .recv_cq = f->cq,
            .cap = {hki_ib_send_depth(f), hki_ib_receive_depth(f), 2, 1, bytes},
            .qp_type = HKI_IBV_QPT_RC,
            .sq_sig_all = 1};
        hki_ibv_qp *qp = d->verbs->create_qp(d->pd, &attr);
        f->inline_bytes = (uint32_t)hki_min(bytes, attr.cap.max_inline_data);
        if (qp || !bytes) return qp;
    }
}

/* Returns the source as it is now: the subnet manager can change LID, prefix and key table. What
 * cannot be read, as during a link flap, keeps its first value. The worker looks up a RoCE GID. */
static hki_ib_source current_source(const hki_ib_device *d)
{
    hki_ib_source s = d->source;
    hki_ibv_port_attr attr = {0};
    if (!d->verbs->query_port(d->context, s.port.number, &attr) &&
        attr.state == HKI_IBV_PORT_ACTIVE) {
        s.port.attr.lid = attr.lid;
        s.port.attr.active_mtu = attr.active_mtu;
    }
    if (hki_ib_is_roce(&s.port)) return s;
    hki_ib_gid gid;
    if (hki_ib_read_gid(d->context, &s.port, s.gid_index, &gid)) s.gid = gid;
    const int index = hki_ib_find_pkey(d->context, &s.port, s.network.pkey, s.pkey_index);
    if (index >= 0) s.pkey_index = (uint16_t)index;
    return s;
}

static void create(hki_ib_connection *k)
{
    const hki_ib_device *d = k->comm->device;
    const hki_verbs *verbs = d->verbs;
    hki_ib_fifo *f = &k->fifo;
    const hki_ib_source source = current_source(d);
    const int vectors = d->context->num_comp_vectors;
    const int entries = (int)(hki_ib_send_depth(f) + hki_ib_receive_depth(f));
    if (!(k->send_mr = hki_ib_register(d, f->send_ring, ring_bytes(f), 0)) ||
        !(k->receive_mr = hki_ib_register(d, f->receive_ring, ring_bytes(f),
                                          HKI_IBV_ACCESS_LOCAL_WRITE |
                                              HKI_IBV_ACCESS_REMOTE_WRITE)))
        return hki_ib_fifo_fail(f, HKI_IB_CANNOT_PIN, errno);
    /* Hardware queues are pinned too. */
    if (!(f->cq = verbs->create_cq(d->context, entries, k, d->events,
                                   vectors > 0 ? (int)d->rank % vectors : 0)) ||
        !(f->qp = create_queue_pair(d, f)))
        return hki_ib_fifo_fail(f, errno == ENOMEM ? HKI_IB_CANNOT_PIN : HKI_IB_VERB_FAILED, errno);
    hki_ibv_qp_attr attr = {.qp_state = HKI_IBV_QPS_INIT,
                            .qp_access_flags = HKI_IBV_ACCESS_REMOTE_WRITE,
                            .pkey_index = source.pkey_index,
                            .port_num = d->source.port.number};
    int error = verbs->modify_qp(f->qp, &attr,
                                 HKI_IBV_QP_STATE | HKI_IBV_QP_ACCESS_FLAGS |
                                     HKI_IBV_QP_PKEY_INDEX | HKI_IBV_QP_PORT);
    if (!error) error = f->cq->context->ops.req_notify_cq(f->cq, 0);
    if (error) return hki_ib_fifo_fail(f, HKI_IB_VERB_FAILED, error);
    hki_ib_fifo_start(f);
    uint32_t random[2];
    hki_random(random, sizeof random);
    f->lkey = k->send_mr->lkey;
    f->seed = random[0];
    k->address = (hki_ib_address){
        .gid = source.gid.gid,
        .ring = (uintptr_t)f->receive_ring,
        .rkey = k->receive_mr->rkey,
        .qpn = f->qp->qp_num,
        .psn = random[1] >> 8,
        .seed = f->seed,
        .lid = source.port.attr.lid,
        .mtu = (uint8_t)hki_min((uint8_t)source.port.attr.active_mtu, d->max_mtu),
        .roce = hki_ib_is_roce(&d->source.port)};
    k->state = HKI_IB_CREATED;
}

static void begin_transition(hki_ib_connection *k)
{
    hki_ib_device *d = k->comm->device;
    const hki_ib_address *own = &k->address, *peer = &k->fifo.peer;
    if (own->roce != peer->roce) return hki_ib_fifo_fail(&k->fifo, HKI_IB_OTHER_LINK_LAYER, 0);
    if (!own->roce && memcmp(own->gid.raw, peer->gid.raw, 8) != 0)
        return hki_ib_fifo_fail(&k->fifo, HKI_IB_OTHER_SUBNET, 0);
    k->transition.source = &d->source;
    k->transition.qp = k->fifo.qp;
    k->transition.attr = (hki_ibv_qp_attr){
        .path_mtu = (int)hki_min(own->mtu, peer->mtu),
        .dest_qp_num = peer->qpn,
        .rq_psn = peer->psn,
        .sq_psn = own->psn,
        .min_rnr_timer = MIN_RNR_TIMER,
        .rnr_retry = RNR_RETRY,
        .timeout = d->timeout,
        .retry_cnt = d->retry_count,
        .ah_attr = {.grh = {.dgid = peer->gid,
                            .sgid_index = d->source.gid_index,
                            .hop_limit = HOP_LIMIT,
                            .traffic_class = d->traffic_class},
                    .dlid = peer->lid,
                    .sl = d->service_level,
                    .is_global = own->roce ||
                                 (d->source.port.attr.flags & HKI_IBV_QPF_GRH_REQUIRED),
                    .port_num = d->source.port.number}};
    hki_ib_worker_submit(&d->worker, &k->transition);
    k->state = HKI_IB_CONNECTING;
}

static bool send_setup(const hki_ib_connection *k, uint8_t flags)
{
    const hki_ib_setup setup = {flags, (uint8_t)k->channel, k->fifo.arrived, k->address};
    uint8_t message[HKI_SETUP_BYTES];
    hki_ib_setup_pack(&setup, message);
    return k->comm->control->ops->send_setup(k->comm->control, k->peer, message);
}

/* Returns true if it took a step. */
static bool set_up(hki_ib_connection *k)
{
    const hki_ib_state before = k->state;
    if (k->state == HKI_IB_NEW) create(k);
    if (k->state == HKI_IB_CREATED && k->flags_received & HKI_IB_ADDRESS && !k->fifo.fault)
        begin_transition(k);
    if (k->state == HKI_IB_CONNECTING) {
        const int result = atomic_load(&k->transition.result);
        if (!result) k->state = HKI_IB_CONNECTED;
        if (result > 0) hki_ib_fifo_fail(&k->fifo, HKI_IB_CANNOT_ROUTE, result);
    }
    if (k->fifo.fault) return true;
    const uint8_t flags = HKI_IB_ADDRESS | (k->state == HKI_IB_CONNECTED ? HKI_IB_READY : 0);
    const bool sent = flags != k->flags_sent && send_setup(k, flags & ~k->flags_sent);
    if (sent) k->flags_sent = flags;
    k->fifo.writable |= k->state == HKI_IB_CONNECTED && k->flags_received & HKI_IB_READY;
    return sent || k->state != before;
}

bool hki_ib_connection_progress(hki_ib_connection *k)
{
    hki_board *control = k->comm->control;
    bool moved = !k->peer_ended && hki_board_has_ended(control, k->peer);
    k->peer_ended |= moved;
    if (k->fifo.fault || k->comm->revoked) return moved;
    if (HKI_UNLIKELY(!k->fifo.writable || !(k->flags_sent & HKI_IB_READY)) && !k->peer_ended)
        moved |= set_up(k);
    if (k->state == HKI_IB_CONNECTED) moved |= hki_ib_fifo_progress(&k->fifo);
    if (k->fifo.fault) k->comm->device->end.news = true;
    return moved;
}

/* This only takes notes, because the control plane may be in the middle of a write. */
bool hki_ib_on_setup(void *comm, uint32_t peer, const uint8_t message[HKI_SETUP_BYTES])
{
    hki_ib_comm *c = comm;
    hki_ib_setup setup;
    if (!hki_ib_setup_parse(message, c->shape.channels, &setup)) return false;
    if (c->revoked) return true;
    hki_ib_connection *k = setup.flags & HKI_IB_ADDRESS
                               ? hki_ib_connection_to(c, peer, setup.channel)
                               : *hki_ib_entry(c, peer, setup.channel);
    if (!k) {
        c->out_of_memory |= setup.flags & HKI_IB_ADDRESS;
        return c->out_of_memory;
    }
    if (setup.flags & k->flags_received & HKI_IB_ADDRESS) return false;
    if (setup.flags & HKI_IB_ADDRESS) k->fifo.peer = setup.address;
    if (setup.flags & HKI_IB_FINAL) {
        if (setup.received > k->fifo.posted) return false;
        k->fifo.confirmed = hki_max(k->fifo.confirmed, setup.received);
    }
    k->flags_received |= setup.flags;
    return true;
}

/* ---- Teardown */

void hki_ib_connection_confirm(hki_ib_connection *k)
{
    if (k->fifo.arrived && !k->peer_ended) send_setup(k, HKI_IB_FINAL);
}

void hki_ib_connection_close(hki_ib_connection *k)
{
    hki_ib_device *d = k->comm->device;
    hki_ib_fifo *f = &k->fifo;
    if (k->state == HKI_IB_CLOSED) return;
    if (k->state == HKI_IB_CONNECTING) hki_ib_worker_cancel(&d->worker, &k->transition);
    k->state = HKI_IB_CLOSED;
    f->writable = false;
    if (f->qp) d->verbs->destroy_qp(f->qp);
    if (f->cq) d->verbs->destroy_cq(f->cq);
    if (k->send_mr) d->verbs->dereg_mr(k->send_mr);
    if (k->receive_mr) d->verbs->dereg_mr(k->receive_mr);
}

void hki_ib_connection_free(hki_ib_connection *k)
{
    hki_ib_connection_close(k);
    hki_unmap(k->fifo.send_ring, 2 * ring_bytes(&k->fifo));
    hki_free(k->fifo.outbound);
    hki_free(k->fifo.inbound);
    hki_free(k);
}

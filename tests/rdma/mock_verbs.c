/* SPDX-License-Identifier: Apache-2.0
 *
 * The mock libibverbs; see mock_verbs.h. A write runs as late as a device could run it unnoticed:
 * at once only if a completion queue is armed, and otherwise when either side polls or arms. */
#include "mock_verbs.h"

#include <errno.h>
#include <infiniband/verbs.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#undef ibv_query_port
#undef ibv_reg_mr

#define MOCK_SYSFS SOURCE_DIR "/tests/rdma/sysfs"
#define EXPORT __attribute__((visibility("default")))
#define REQUIRE(x) ((x) ? (void)0 : (fprintf(stderr, "mock verbs: not %s\n", #x), abort()))

enum { MAX_OBJECTS = 4096, MAX_DEPTH = 260, MAX_INLINE = 96, GIDS = 4, VECTORS = 2 };

typedef struct mock_context {
    struct ibv_context context;
    struct ibv_async_event event;
} mock_context;

typedef struct mock_pd {
    struct ibv_pd pd;
    size_t pinned;
} mock_pd;

typedef struct mock_mr {
    struct ibv_mr mr;
    int access;
} mock_mr;

typedef struct mock_cq {
    struct ibv_cq cq;
    struct mock_qp *qp;
    struct ibv_wc entries[2 * MAX_DEPTH];
    int first, used, unread_events, unacknowledged_events;
    bool armed;
} mock_cq;

typedef struct mock_write {
    struct ibv_send_wr wr;
    struct ibv_sge pieces[2];
    uint8_t inlined[MAX_INLINE];
} mock_write;

typedef struct mock_qp {
    struct ibv_qp qp;
    struct ibv_qp_cap cap;
    struct ibv_qp_attr rtr;
    mock_write writes[MAX_DEPTH];
    uint32_t first, queued, unpolled, receives, sq_psn, lookups;
    uint16_t pkey;
    uint64_t receive_id;
} mock_qp;

EXPORT mock_verbs_control mock_verbs = {.lid = 7};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
/* Keys and queue pair numbers are not reused; they index these tables modulo their size. */
static mock_mr *regions[MAX_OBJECTS];
static mock_qp *pairs[MAX_OBJECTS];
static mock_cq *queues[MAX_OBJECTS];
static uint32_t last_key, last_pair, last_queue, max_queue;
static _Atomic unsigned gid_moves;
static struct ibv_device devices[] = {{.name = "mock1", .ibdev_path = MOCK_SYSFS "/mock1"},
                                      {.name = "mock0", .ibdev_path = MOCK_SYSFS "/mock0"}};

static void unlock(const int *guard) { pthread_mutex_unlock(&lock); }
#define LOCKED __attribute__((cleanup(unlock), unused)) const int guard = pthread_mutex_lock(&lock)

static bool fails(void)
{
    long n = mock_verbs.fail_in;
    while (n && !atomic_compare_exchange_weak(&mock_verbs.fail_in, &n, n - 1))
        continue;
    if (n == 1) errno = EIO;
    return n == 1;
}

static void *create(size_t bytes)
{
    if (fails()) return NULL;
    mock_verbs.objects++;
    void *object = calloc(1, bytes);
    REQUIRE(object);
    return object;
}

static int destroy(void *object)
{
    mock_verbs.objects--;
    free(object);
    return 0;
}

static bool is_roce(const struct ibv_context *context) { return context->device == &devices[1]; }

/* ---- Profiles and asynchronous events */

static void raise_async_event(void *context, int type, void *element)
{
    LOCKED;
    mock_context *c = context;
    c->event = (struct ibv_async_event){.element.qp = element, .event_type = type};
    if (!element) c->event.element.port_num = 1;
    eventfd_write(c->context.async_fd, 1);
}

__attribute__((constructor)) static void select_profile(void)
{
    const char *name = getenv("MOCK_VERBS_PROFILE");
    for (size_t i = 0; name && i < sizeof mock_verbs_profiles / sizeof *mock_verbs_profiles; i++)
        if (!strcmp(name, mock_verbs_profiles[i].name)) mock_verbs.profile = mock_verbs_profiles[i];
    REQUIRE(!name || mock_verbs.profile.name);
    mock_verbs.raise_event = raise_async_event;
}

EXPORT int ibv_get_async_event(struct ibv_context *context, struct ibv_async_event *event)
{
    if (eventfd_read(context->async_fd, &(eventfd_t){0})) return -1;
    LOCKED;
    *event = ((mock_context *)context)->event;
    mock_verbs.objects++;
    return 0;
}

EXPORT void ibv_ack_async_event(struct ibv_async_event *event) { mock_verbs.objects--; }

EXPORT const char *ibv_event_type_str(enum ibv_event_type event)
{
    return event == IBV_EVENT_CQ_ERR ? "CQ error" : "other event";
}

/* ---- Data path */

static mock_cq *queue_of(const mock_qp *q) { return (mock_cq *)q->qp.send_cq; }

static mock_qp *peer_of(const mock_qp *q)
{
    mock_qp *peer = pairs[q->rtr.dest_qp_num % MAX_OBJECTS];
    return peer && peer->qp.qp_num == q->rtr.dest_qp_num ? peer : NULL;
}

static void *access_memory(const mock_qp *q, uint32_t key, uint64_t at, size_t bytes, int access)
{
    const mock_mr *m = regions[key % MAX_OBJECTS];
    if (!m || m->mr.lkey != key || m->mr.pd != q->qp.pd || (m->access & access) != access)
        return NULL;
    const uint64_t offset = at - (uintptr_t)m->mr.addr;
    const bool inside = offset <= m->mr.length && bytes <= m->mr.length - offset;
    return inside ? (uint8_t *)m->mr.addr + offset : NULL;
}

static void complete(mock_cq *c, struct ibv_wc wc)
{
    REQUIRE(c->used < c->cq.cqe);
    c->entries[(c->first + c->used++) % c->cq.cqe] = wc;
    if (!c->armed) return;
    c->armed = false;
    c->unread_events++;
    eventfd_write(c->cq.channel->fd, 1);
}

static enum ibv_wc_status deliver(const mock_qp *q, const mock_write *w)
{
    mock_qp *peer = peer_of(q);
    if (q->qp.state == IBV_QPS_ERR) return IBV_WC_WR_FLUSH_ERR;
    if (!peer || mock_verbs.drop_packets || !((q->pkey | peer->pkey) & 0x8000))
        return IBV_WC_RETRY_EXC_ERR;
    REQUIRE(peer->qp.state >= IBV_QPS_RTR && peer_of(peer) == q && peer->rtr.rq_psn == q->sq_psn);
    REQUIRE(peer->receives);
    size_t bytes = 0;
    for (int i = 0; i < w->wr.num_sge; i++) {
        const struct ibv_sge *s = &w->pieces[i];
        const void *from = w->wr.send_flags & IBV_SEND_INLINE
                               ? w->inlined + bytes
                               : access_memory(q, s->lkey, s->addr, s->length, 0);
        void *to = access_memory(peer, w->wr.wr.rdma.rkey, w->wr.wr.rdma.remote_addr + bytes,
                                 s->length, IBV_ACCESS_REMOTE_WRITE);
        if (!from || !to) return from ? IBV_WC_REM_ACCESS_ERR : IBV_WC_LOC_PROT_ERR;
        const bool truncated = mock_verbs.truncate_from && s->length >= mock_verbs.truncate_from;
        memcpy(to, from, s->length - truncated);
        bytes += s->length - truncated;
    }
    peer->receives--;
    complete(queue_of(peer), (struct ibv_wc){.wr_id = peer->receive_id,
                                             .opcode = IBV_WC_RECV_RDMA_WITH_IMM,
                                             .byte_len = (uint32_t)bytes,
                                             .imm_data = w->wr.imm_data,
                                             .wc_flags = IBV_WC_WITH_IMM});
    return IBV_WC_SUCCESS;
}

static void run_writes(mock_qp *q)
{
    for (; q && q->queued; q->queued--, q->first = (q->first + 1) % MAX_DEPTH) {
        const mock_write *w = &q->writes[q->first];
        const enum ibv_wc_status status = deliver(q, w);
        if (status) q->qp.state = IBV_QPS_ERR;
        if (status || !mock_verbs.drop_acks)
            complete(queue_of(q), (struct ibv_wc){.wr_id = w->wr.wr_id,
                                                  .status = status,
                                                  .vendor_err = status ? 0x81 : 0,
                                                  .opcode = IBV_WC_RDMA_WRITE});
    }
}

static void run_both_directions(const mock_cq *c)
{
    run_writes(c->qp);
    if (c->qp) run_writes(peer_of(c->qp));
}

static int post_send(struct ibv_qp *qp, struct ibv_send_wr *wr, struct ibv_send_wr **bad)
{
    LOCKED;
    mock_qp *q = (mock_qp *)qp;
    if (fails()) return EIO;
    REQUIRE(qp->state == IBV_QPS_RTS || qp->state == IBV_QPS_ERR);
    REQUIRE(!wr->next && wr->opcode == IBV_WR_RDMA_WRITE_WITH_IMM);
    REQUIRE(wr->num_sge <= (int)q->cap.max_send_sge && q->unpolled < q->cap.max_send_wr);
    mock_write *w = &q->writes[(q->first + q->queued++) % MAX_DEPTH];
    q->unpolled++;
    w->wr = *wr;
    if (mock_verbs.profile.inlines_one_piece && wr->send_flags & IBV_SEND_INLINE) w->wr.num_sge = 1;
    for (size_t i = 0, bytes = 0; i < (size_t)wr->num_sge; bytes += wr->sg_list[i++].length) {
        const struct ibv_sge s = w->pieces[i] = wr->sg_list[i];
        REQUIRE(s.length); /* devices take 0 for 2 GiB */
        if (!(wr->send_flags & IBV_SEND_INLINE)) continue;
        REQUIRE(bytes + s.length <= q->cap.max_inline_data);
        memcpy(w->inlined + bytes, (const void *)(uintptr_t)s.addr, s.length);
    }
    const mock_qp *peer = peer_of(q);
    if (!peer || queue_of(peer)->armed || queue_of(q)->armed) run_writes(q);
    return 0;
}

static int post_recv(struct ibv_qp *qp, struct ibv_recv_wr *wr, struct ibv_recv_wr **bad)
{
    LOCKED;
    mock_qp *q = (mock_qp *)qp;
    if (fails()) return EIO;
    REQUIRE(qp->state != IBV_QPS_RESET && !wr->next && q->receives < q->cap.max_recv_wr);
    q->receives++;
    q->receive_id = wr->wr_id;
    return 0;
}

static int poll_cq(struct ibv_cq *cq, int most, struct ibv_wc *out)
{
    LOCKED;
    mock_cq *c = (mock_cq *)cq;
    int n = 0;
    run_both_directions(c);
    if (c->used && fails()) return -1;
    for (; n < most && c->used; c->used--, c->first = (c->first + 1) % cq->cqe) {
        out[n] = c->entries[c->first];
        c->qp->unpolled -= out[n++].opcode == IBV_WC_RDMA_WRITE;
    }
    return n;
}

static int req_notify_cq(struct ibv_cq *cq, int solicited_only)
{
    LOCKED;
    if (fails()) return EIO;
    run_both_directions((mock_cq *)cq); /* these raise no event */
    ((mock_cq *)cq)->armed = true;
    return 0;
}

EXPORT int ibv_get_cq_event(struct ibv_comp_channel *channel, struct ibv_cq **cq, void **cq_context)
{
    LOCKED;
    for (uint32_t i = 0; i <= max_queue; i++) {
        mock_cq *c = queues[i];
        if (!c || c->cq.channel != channel || !c->unread_events) continue;
        REQUIRE(!eventfd_read(channel->fd, &(eventfd_t){0}));
        c->unread_events--;
        c->unacknowledged_events++;
        *cq = &c->cq;
        *cq_context = c->cq.cq_context;
        return 0;
    }
    errno = EAGAIN;
    return -1;
}

EXPORT void ibv_ack_cq_events(struct ibv_cq *cq, unsigned int nevents)
{
    LOCKED;
    ((mock_cq *)cq)->unacknowledged_events -= (int)nevents;
}

/* ---- Devices */

EXPORT struct ibv_device **ibv_get_device_list(int *num_devices)
{
    struct ibv_device **list = create(3 * sizeof(struct ibv_device *));
    for (int i = 0; list && i < 2; i++) {
        list[i] = &devices[i];
        if (list[i]->transport_type != mock_verbs.transport_type)
            list[i]->transport_type = mock_verbs.transport_type;
    }
    if (num_devices) *num_devices = 2;
    return list;
}

EXPORT void ibv_free_device_list(struct ibv_device **list) { destroy(list); }

EXPORT struct ibv_context *ibv_open_device(struct ibv_device *device)
{
    struct ibv_context *context = create(sizeof(mock_context));
    if (context)
        *context = (struct ibv_context){.device = device,
                                        .async_fd = eventfd(0, EFD_CLOEXEC),
                                        .num_comp_vectors = VECTORS,
                                        .ops = {.poll_cq = poll_cq,
                                                .req_notify_cq = req_notify_cq,
                                                .post_send = post_send,
                                                .post_recv = post_recv}};
    return context;
}

EXPORT int ibv_close_device(struct ibv_context *context)
{
    close(context->async_fd);
    return destroy(context);
}

EXPORT int ibv_query_device(struct ibv_context *context, struct ibv_device_attr *device_attr)
{
    *device_attr = (struct ibv_device_attr){.phys_port_cnt = is_roce(context) ? 1 : 2};
    if (mock_verbs.profile.foreign_ports && !is_roce(context)) device_attr->phys_port_cnt = 100;
    return fails() ? EIO : 0;
}

EXPORT int ibv_query_port(struct ibv_context *context, uint8_t port_num,
                          struct _compat_ibv_port_attr *port_attr)
{
    const bool roce = is_roce(context) || mock_verbs.profile.foreign_ports;
    const bool active = roce || (port_num == 1 && !mock_verbs.profile.roce_only);
    *(struct ibv_port_attr *)port_attr = (struct ibv_port_attr){
        .state = active ? IBV_PORT_ACTIVE : IBV_PORT_DOWN,
        .active_mtu = IBV_MTU_4096,
        .gid_tbl_len = GIDS,
        .pkey_tbl_len = 2,
        .lid = roce ? 0 : (uint16_t)mock_verbs.lid,
        .flags = mock_verbs.profile.needs_grh ? IBV_QPF_GRH_REQUIRED : 0,
        .link_layer = roce ? IBV_LINK_LAYER_ETHERNET : IBV_LINK_LAYER_INFINIBAND};
    return fails() ? EIO : 0;
}

static union ibv_gid gid_at(const struct ibv_context *context, int index)
{
    /* Some drivers show an unused entry like this. */
    if (mock_verbs.profile.foreign_ports && !is_roce(context))
        return (union ibv_gid){.raw = {0xfe, 0x80}};
    if (mock_verbs.profile.gid_moves && gid_moves % 2 && index % 2) index = GIDS - index;
    if (index == 0) return (union ibv_gid){.raw = {0xfe, 0x80, [15] = 1}};
    if (index == 1 || !is_roce(context)) return (union ibv_gid){0};
    return (union ibv_gid){.raw = {[10] = 0xff, 0xff, 192, 0, 2, 1}};
}

EXPORT int ibv_query_gid(struct ibv_context *context, uint8_t port_num, int index,
                         union ibv_gid *gid)
{
    *gid = gid_at(context, index);
    return fails() ? -1 : 0;
}

static uint16_t pkey_at(int index)
{
    return index != mock_verbs.keys_swapped ? 0x8012
           : mock_verbs.profile.partitioned ? 0x7fff
                                            : 0xffff;
}

EXPORT int ibv_query_pkey(struct ibv_context *context, uint8_t port_num, int index, __be16 *pkey)
{
    *pkey = htobe16(pkey_at(index));
    return fails() ? -1 : 0;
}

EXPORT int ibv_fork_init(void) { return 0; }

EXPORT const char *ibv_wc_status_str(enum ibv_wc_status status)
{
    return status == IBV_WC_RETRY_EXC_ERR ? "transport retry counter exceeded" : "access error";
}

/* ---- Memory and queues */

EXPORT struct ibv_pd *ibv_alloc_pd(struct ibv_context *context)
{
    struct ibv_pd *pd = create(sizeof(mock_pd));
    if (pd) pd->context = context;
    return pd;
}

EXPORT int ibv_dealloc_pd(struct ibv_pd *pd)
{
    LOCKED;
    for (int i = 0; i < MAX_OBJECTS; i++)
        REQUIRE((!regions[i] || regions[i]->mr.pd != pd) && (!pairs[i] || pairs[i]->qp.pd != pd));
    return destroy(pd);
}

EXPORT struct ibv_mr *ibv_reg_mr(struct ibv_pd *pd, void *addr, size_t length, int access)
{
    LOCKED;
    REQUIRE(!(access & IBV_ACCESS_REMOTE_WRITE) || access & IBV_ACCESS_LOCAL_WRITE);
    errno = ENOMEM;
    size_t *pinned = &((mock_pd *)pd)->pinned;
    if (mock_verbs.max_pinned && *pinned + length > mock_verbs.max_pinned) return NULL;
    mock_mr *m = create(sizeof *m);
    if (!m) return NULL;
    while (regions[++last_key % MAX_OBJECTS])
        continue;
    *m = (mock_mr){{pd->context, pd, addr, length, 0, last_key, last_key}, access};
    regions[last_key % MAX_OBJECTS] = m;
    *pinned += length;
    mock_verbs.relaxed_regions += !!(access & IBV_ACCESS_RELAXED_ORDERING);
    return &m->mr;
}

EXPORT struct ibv_mr *ibv_reg_mr_iova2(struct ibv_pd *pd, void *addr, size_t length, uint64_t iova,
                                       unsigned int access)
{
    REQUIRE(iova == (uintptr_t)addr);
    errno = EINVAL;
    if (mock_verbs.profile.strict_ordering && access & IBV_ACCESS_RELAXED_ORDERING) return NULL;
    return ibv_reg_mr(pd, addr, length, (int)access);
}

EXPORT int ibv_dereg_mr(struct ibv_mr *mr)
{
    LOCKED;
    regions[mr->lkey % MAX_OBJECTS] = NULL;
    ((mock_pd *)mr->pd)->pinned -= mr->length;
    return destroy(mr);
}

EXPORT struct ibv_comp_channel *ibv_create_comp_channel(struct ibv_context *context)
{
    struct ibv_comp_channel *channel = create(sizeof *channel);
    if (channel)
        *channel = (struct ibv_comp_channel){context, eventfd(0, EFD_SEMAPHORE | EFD_CLOEXEC), 0};
    return channel;
}

EXPORT int ibv_destroy_comp_channel(struct ibv_comp_channel *channel)
{
    REQUIRE(!channel->refcnt);
    close(channel->fd);
    return destroy(channel);
}

EXPORT struct ibv_cq *ibv_create_cq(struct ibv_context *context, int cqe, void *cq_context,
                                    struct ibv_comp_channel *channel, int comp_vector)
{
    LOCKED;
    mock_cq *c = create(sizeof *c);
    if (!c) return NULL;
    REQUIRE(cqe <= 2 * MAX_DEPTH && comp_vector < context->num_comp_vectors);
    mock_verbs.vectors |= 1U << comp_vector;
    for (last_queue = 0; queues[last_queue];)
        last_queue++;
    if (last_queue > max_queue) max_queue = last_queue;
    c->cq = (struct ibv_cq){.context = context,
                            .channel = channel,
                            .cq_context = cq_context,
                            .handle = last_queue,
                            .cqe = cqe};
    channel->refcnt++;
    queues[last_queue] = c;
    return &c->cq;
}

EXPORT int ibv_destroy_cq(struct ibv_cq *cq)
{
    LOCKED;
    mock_cq *c = (mock_cq *)cq;
    REQUIRE(!c->qp && !c->unacknowledged_events);
    while (c->unread_events--)
        eventfd_read(cq->channel->fd, &(eventfd_t){0});
    cq->channel->refcnt--;
    queues[cq->handle] = NULL;
    return destroy(c);
}

EXPORT struct ibv_qp *ibv_create_qp(struct ibv_pd *pd, struct ibv_qp_init_attr *qp_init_attr)
{
    LOCKED;
    const struct ibv_qp_init_attr *a = qp_init_attr;
    REQUIRE(a->qp_type == IBV_QPT_RC && a->send_cq == a->recv_cq && a->sq_sig_all);
    REQUIRE(a->cap.max_send_wr <= MAX_DEPTH && a->cap.max_send_sge <= 2);
    if (mock_verbs.profile.grants_less_inline) qp_init_attr->cap.max_inline_data = 32;
    errno = EINVAL;
    mock_qp *q = a->cap.max_inline_data > MAX_INLINE ? NULL : create(sizeof *q);
    if (!q) return NULL;
    while (pairs[++last_pair % MAX_OBJECTS])
        continue;
    q->qp = (struct ibv_qp){.context = pd->context,
                            .pd = pd,
                            .send_cq = a->send_cq,
                            .qp_num = last_pair};
    q->cap = a->cap;
    pairs[last_pair % MAX_OBJECTS] = queue_of(q)->qp = q;
    return &q->qp;
}

static void connect_pair(mock_qp *q, const struct ibv_qp_attr *attr)
{
    const struct ibv_ah_attr *route = &attr->ah_attr;
    const union ibv_gid gid = gid_at(q->qp.context, route->grh.sgid_index);
    if (is_roce(q->qp.context))
        REQUIRE(route->is_global && route->grh.hop_limit && !memcmp(&route->grh.dgid, &gid, 16));
    else
        REQUIRE(route->dlid == mock_verbs.lid &&
                (route->is_global || !mock_verbs.profile.needs_grh));
    REQUIRE(route->port_num == 1 && attr->path_mtu <= IBV_MTU_4096);
    mock_verbs.path_mtu = attr->path_mtu;
    gid_moves++;
    q->rtr = *attr;
    mock_verbs.service_level = route->sl;
    mock_verbs.traffic_class = route->grh.traffic_class;
    mock_verbs.gid_index = route->grh.sgid_index;
}

/* The masks are those of ibv_modify_qp(3). */
EXPORT int ibv_modify_qp(struct ibv_qp *qp, struct ibv_qp_attr *attr, int attr_mask)
{
    static const int masks[] = {
        [IBV_QPS_INIT] = IBV_QP_PKEY_INDEX | IBV_QP_PORT | IBV_QP_ACCESS_FLAGS,
        [IBV_QPS_RTR] = IBV_QP_AV | IBV_QP_PATH_MTU | IBV_QP_DEST_QPN | IBV_QP_RQ_PSN |
                        IBV_QP_MAX_DEST_RD_ATOMIC | IBV_QP_MIN_RNR_TIMER,
        [IBV_QPS_RTS] = IBV_QP_SQ_PSN | IBV_QP_MAX_QP_RD_ATOMIC | IBV_QP_RETRY_CNT |
                        IBV_QP_RNR_RETRY | IBV_QP_TIMEOUT};
    LOCKED;
    if (fails()) return EIO;
    REQUIRE(attr->qp_state == qp->state + 1 && attr->qp_state <= IBV_QPS_RTS);
    REQUIRE(attr_mask == (IBV_QP_STATE | masks[attr->qp_state]));
    if (attr->qp_state == IBV_QPS_RTR && is_roce(qp->context)) {
        if (!gid_at(qp->context, attr->ah_attr.grh.sgid_index).global.interface_id) return ENODATA;
        if (mock_verbs.lookups_fail ||
            (mock_verbs.profile.slow_lookup && ((mock_qp *)qp)->lookups++ < 4))
            return ETIMEDOUT;
    }
    qp->state = attr->qp_state;
    if (qp->state == IBV_QPS_INIT) {
        REQUIRE(attr->qp_access_flags == IBV_ACCESS_REMOTE_WRITE);
        ((mock_qp *)qp)->pkey = pkey_at(attr->pkey_index);
        mock_verbs.pkey_index = attr->pkey_index;
    } else if (qp->state == IBV_QPS_RTR) {
        connect_pair((mock_qp *)qp, attr);
    } else {
        ((mock_qp *)qp)->sq_psn = attr->sq_psn;
        mock_verbs.timeout = attr->timeout;
        mock_verbs.retry_count = attr->retry_cnt;
    }
    return 0;
}

EXPORT int ibv_destroy_qp(struct ibv_qp *qp)
{
    LOCKED;
    pairs[qp->qp_num % MAX_OBJECTS] = queue_of((mock_qp *)qp)->qp = NULL;
    return destroy(qp);
}

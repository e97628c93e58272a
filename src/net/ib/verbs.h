/* SPDX-License-Identifier: Apache-2.0
 *
 * The part of the libibverbs ABI that hocket uses, so that neither building nor running needs the
 * library. Structs that only the library allocates may end early. verbs_test.c compares every
 * layout and constant with <infiniband/verbs.h>. */
#ifndef HKI_VERBS_H
#define HKI_VERBS_H

#include "base/base.h"

enum { HKI_IBV_TRANSPORT_IB = 0, HKI_IBV_PORT_ACTIVE = 4, HKI_IBV_QPT_RC = 2 };
enum { HKI_IBV_LINK_LAYER_INFINIBAND = 1, HKI_IBV_LINK_LAYER_ETHERNET = 2 };
enum { HKI_IBV_MTU_256 = 1, HKI_IBV_MTU_4096 = 5, HKI_IBV_QPF_GRH_REQUIRED = 1 };
enum { HKI_IBV_ACCESS_LOCAL_WRITE = 1, HKI_IBV_ACCESS_REMOTE_WRITE = 2 };
enum { HKI_IBV_QPS_INIT = 1, HKI_IBV_QPS_RTR = 2, HKI_IBV_QPS_RTS = 3 };
enum { HKI_IBV_WR_RDMA_WRITE_WITH_IMM = 1, HKI_IBV_SEND_INLINE = 8 };
enum { HKI_IBV_WC_RETRY_EXC_ERR = 12, HKI_IBV_WC_RECV_RDMA_WITH_IMM = 129 };
enum { HKI_IBV_FORK_DISABLED = 0 };
enum { HKI_IBV_TRANSPORT_IWARP = 1, HKI_IBV_ACCESS_RELAXED_ORDERING = 1 << 20 };
enum {
    HKI_IBV_EVENT_CQ_ERR = 0,
    HKI_IBV_EVENT_QP_FATAL = 1,
    HKI_IBV_EVENT_QP_REQ_ERR = 2,
    HKI_IBV_EVENT_QP_ACCESS_ERR = 3,
    HKI_IBV_EVENT_DEVICE_FATAL = 8,
    HKI_IBV_EVENT_PORT_ERR = 10
};
enum {
    HKI_IBV_QP_STATE = 1 << 0,
    HKI_IBV_QP_ACCESS_FLAGS = 1 << 3,
    HKI_IBV_QP_PKEY_INDEX = 1 << 4,
    HKI_IBV_QP_PORT = 1 << 5,
    HKI_IBV_QP_AV = 1 << 7,
    HKI_IBV_QP_PATH_MTU = 1 << 8,
    HKI_IBV_QP_TIMEOUT = 1 << 9,
    HKI_IBV_QP_RETRY_CNT = 1 << 10,
    HKI_IBV_QP_RNR_RETRY = 1 << 11,
    HKI_IBV_QP_RQ_PSN = 1 << 12,
    HKI_IBV_QP_MAX_QP_RD_ATOMIC = 1 << 13,
    HKI_IBV_QP_MIN_RNR_TIMER = 1 << 15,
    HKI_IBV_QP_SQ_PSN = 1 << 16,
    HKI_IBV_QP_MAX_DEST_RD_ATOMIC = 1 << 17,
    HKI_IBV_QP_DEST_QPN = 1 << 20
};

typedef struct hki_ibv_pd hki_ibv_pd;
typedef struct hki_ibv_context hki_ibv_context;

typedef struct hki_ibv_gid {
    _Alignas(8) uint8_t raw[16];
} hki_ibv_gid;

typedef struct hki_ibv_device {
    void *unused[2];
    int node_type, transport_type;
    char name[64], dev_name[64], dev_path[256], ibdev_path[256];
} hki_ibv_device;

typedef struct hki_ibv_device_attr {
    _Alignas(8) uint8_t unused[227];
    uint8_t phys_port_cnt;
} hki_ibv_device_attr;

typedef struct hki_ibv_port_attr {
    int state, max_mtu, active_mtu, gid_tbl_len;
    uint32_t port_cap_flags, max_msg_sz, bad_pkey_cntr, qkey_viol_cntr;
    uint16_t pkey_tbl_len, lid, sm_lid;
    uint8_t unused[8], link_layer, flags;
    uint8_t later_fields[16];
} hki_ibv_port_attr;

typedef struct hki_ibv_mr {
    hki_ibv_context *context;
    hki_ibv_pd *pd;
    void *addr;
    size_t length;
    uint32_t handle, lkey, rkey;
} hki_ibv_mr;

typedef struct hki_ibv_comp_channel {
    hki_ibv_context *context;
    int fd;
} hki_ibv_comp_channel;

typedef struct hki_ibv_cq {
    hki_ibv_context *context;
} hki_ibv_cq;

typedef struct hki_ibv_qp {
    hki_ibv_context *context;
    void *unused[5];
    uint32_t handle, qp_num;
} hki_ibv_qp;

typedef struct hki_ibv_qp_cap {
    uint32_t max_send_wr, max_recv_wr, max_send_sge, max_recv_sge, max_inline_data;
} hki_ibv_qp_cap;

typedef struct hki_ibv_qp_init_attr {
    void *qp_context;
    hki_ibv_cq *send_cq, *recv_cq;
    void *srq;
    hki_ibv_qp_cap cap;
    int qp_type, sq_sig_all;
} hki_ibv_qp_init_attr;

typedef struct hki_ibv_ah_attr {
    struct {
        hki_ibv_gid dgid;
        uint32_t flow_label;
        uint8_t sgid_index, hop_limit, traffic_class;
    } grh;
    uint16_t dlid;
    uint8_t sl, src_path_bits, static_rate, is_global, port_num;
} hki_ibv_ah_attr;

typedef struct hki_ibv_qp_attr {
    int qp_state, cur_qp_state, path_mtu, path_mig_state;
    uint32_t qkey, rq_psn, sq_psn, dest_qp_num, qp_access_flags;
    hki_ibv_qp_cap cap;
    hki_ibv_ah_attr ah_attr, alt_ah_attr;
    uint16_t pkey_index, alt_pkey_index;
    uint8_t en_sqd_async_notify, sq_draining, max_rd_atomic, max_dest_rd_atomic, min_rnr_timer;
    uint8_t port_num, timeout, retry_cnt, rnr_retry, alt_port_num, alt_timeout;
    uint32_t rate_limit;
} hki_ibv_qp_attr;

typedef struct hki_ibv_sge {
    uint64_t addr;
    uint32_t length, lkey;
} hki_ibv_sge;

typedef struct hki_ibv_send_wr {
    uint64_t wr_id;
    struct hki_ibv_send_wr *next;
    hki_ibv_sge *sg_list;
    int num_sge, opcode;
    uint32_t send_flags, imm_data; /* imm_data is big-endian */
    uint64_t remote_addr;
    uint32_t rkey;
    uint8_t unused[76];
} hki_ibv_send_wr;

typedef struct hki_ibv_recv_wr {
    uint64_t wr_id;
    struct hki_ibv_recv_wr *next;
    hki_ibv_sge *sg_list;
    int num_sge;
} hki_ibv_recv_wr;

typedef struct hki_ibv_wc {
    uint64_t wr_id;
    int status, opcode;
    uint32_t vendor_err, byte_len, imm_data;
    uint8_t unused[20];
} hki_ibv_wc;

typedef struct hki_ibv_async_event {
    union {
        hki_ibv_cq *cq;
        hki_ibv_qp *qp;
        int port_num;
    } element;
    int event_type;
} hki_ibv_async_event;

/* The data path has no symbols: the library's inline functions call through this table. */
struct hki_ibv_context {
    hki_ibv_device *device;
    struct {
        void *unused1[11];
        int (*poll_cq)(hki_ibv_cq *, int, hki_ibv_wc *);
        int (*req_notify_cq)(hki_ibv_cq *, int solicited_only);
        void *unused2[12];
        int (*post_send)(hki_ibv_qp *, hki_ibv_send_wr *, hki_ibv_send_wr **bad);
        int (*post_recv)(hki_ibv_qp *, hki_ibv_recv_wr *, hki_ibv_recv_wr **bad);
        void *unused3[5];
    } ops;
    int cmd_fd, async_fd, num_comp_vectors;
};

/* Each is the function ibv_NAME. */
typedef struct hki_verbs {
    hki_ibv_device **(*get_device_list)(int *);
    void (*free_device_list)(hki_ibv_device **);
    hki_ibv_context *(*open_device)(hki_ibv_device *);
    int (*close_device)(hki_ibv_context *);
    int (*query_device)(hki_ibv_context *, hki_ibv_device_attr *);
    int (*query_port)(hki_ibv_context *, uint8_t port, hki_ibv_port_attr *);
    int (*query_gid)(hki_ibv_context *, uint8_t port, int index, hki_ibv_gid *);
    int (*query_pkey)(hki_ibv_context *, uint8_t port, int index, uint16_t *big_endian);
    int (*get_async_event)(hki_ibv_context *, hki_ibv_async_event *);
    void (*ack_async_event)(hki_ibv_async_event *);
    const char *(*event_type_str)(int);
    hki_ibv_pd *(*alloc_pd)(hki_ibv_context *);
    int (*dealloc_pd)(hki_ibv_pd *);
    hki_ibv_mr *(*reg_mr)(hki_ibv_pd *, void *, size_t, int access);
    int (*dereg_mr)(hki_ibv_mr *);
    hki_ibv_comp_channel *(*create_comp_channel)(hki_ibv_context *);
    int (*destroy_comp_channel)(hki_ibv_comp_channel *);
    hki_ibv_cq *(*create_cq)(hki_ibv_context *, int entries, void *, hki_ibv_comp_channel *, int);
    int (*destroy_cq)(hki_ibv_cq *);
    int (*get_cq_event)(hki_ibv_comp_channel *, hki_ibv_cq **, void **);
    void (*ack_cq_events)(hki_ibv_cq *, unsigned);
    hki_ibv_qp *(*create_qp)(hki_ibv_pd *, hki_ibv_qp_init_attr *);
    int (*modify_qp)(hki_ibv_qp *, hki_ibv_qp_attr *, int mask);
    int (*destroy_qp)(hki_ibv_qp *);
    const char *(*wc_status_str)(int);
    int (*fork_init)(void);
    /* NULL in old libraries: */
    int (*is_fork_initialized)(void);
    hki_ibv_mr *(*reg_mr_iova2)(hki_ibv_pd *, void *, size_t, uint64_t iova, unsigned access);
} hki_verbs;

/* Loads libibverbs once. Returns NULL if it is missing or turned off. Thread-safe. */
const hki_verbs *hki_verbs_load(void);

#endif

/* SPDX-License-Identifier: Apache-2.0
 * Compares hocket's declarations with the header and the library of rdma-core. */
#include "net/ib/verbs.h"
#include "test.h"

#if __has_include(<infiniband/verbs.h>)
#include <infiniband/verbs.h>

#define SAME_SIZE(type) assert_int_equal(sizeof(hki_ibv_##type), sizeof(struct ibv_##type))
#define SAME_AS(type, ours, theirs)                                                                \
    do {                                                                                           \
        assert_int_equal(offsetof(hki_ibv_##type, ours), offsetof(struct ibv_##type, theirs));     \
        assert_int_equal(sizeof(__typeof__(((hki_ibv_##type *)0)->ours)),                          \
                         sizeof(__typeof__(((struct ibv_##type *)0)->theirs)));                    \
    } while (0)
#define SAME(type, field) SAME_AS(type, field, field)

static void constants_are_equal(void **state)
{
#define PAIR(name)                                                                                 \
    {                                                                                              \
        HKI_IBV_##name, IBV_##name                                                                 \
    }
    static const int pairs[][2] = {PAIR(TRANSPORT_IB),
                                   PAIR(PORT_ACTIVE),
                                   PAIR(QPT_RC),
                                   PAIR(LINK_LAYER_INFINIBAND),
                                   PAIR(LINK_LAYER_ETHERNET),
                                   PAIR(MTU_256),
                                   PAIR(MTU_4096),
                                   PAIR(QPF_GRH_REQUIRED),
                                   PAIR(ACCESS_LOCAL_WRITE),
                                   PAIR(ACCESS_REMOTE_WRITE),
                                   PAIR(QPS_INIT),
                                   PAIR(QPS_RTR),
                                   PAIR(QPS_RTS),
                                   PAIR(WR_RDMA_WRITE_WITH_IMM),
                                   PAIR(SEND_INLINE),
                                   PAIR(WC_RETRY_EXC_ERR),
                                   PAIR(WC_RECV_RDMA_WITH_IMM),
                                   PAIR(FORK_DISABLED),
                                   PAIR(TRANSPORT_IWARP),
                                   PAIR(ACCESS_RELAXED_ORDERING),
                                   PAIR(EVENT_CQ_ERR),
                                   PAIR(EVENT_QP_FATAL),
                                   PAIR(EVENT_QP_REQ_ERR),
                                   PAIR(EVENT_QP_ACCESS_ERR),
                                   PAIR(EVENT_DEVICE_FATAL),
                                   PAIR(EVENT_PORT_ERR),
                                   PAIR(QP_STATE),
                                   PAIR(QP_ACCESS_FLAGS),
                                   PAIR(QP_PKEY_INDEX),
                                   PAIR(QP_PORT),
                                   PAIR(QP_AV),
                                   PAIR(QP_PATH_MTU),
                                   PAIR(QP_TIMEOUT),
                                   PAIR(QP_RETRY_CNT),
                                   PAIR(QP_RNR_RETRY),
                                   PAIR(QP_RQ_PSN),
                                   PAIR(QP_MAX_QP_RD_ATOMIC),
                                   PAIR(QP_MIN_RNR_TIMER),
                                   PAIR(QP_SQ_PSN),
                                   PAIR(QP_MAX_DEST_RD_ATOMIC),
                                   PAIR(QP_DEST_QPN)};
    for (size_t i = 0; i < HKI_COUNT(pairs); i++)
        assert_int_equal(pairs[i][0], pairs[i][1]);
}

static void devices_are_laid_out_alike(void **state)
{
    SAME(device, transport_type);
    SAME(device, name);
    SAME(device, ibdev_path);
    SAME_SIZE(device_attr);
    SAME(device_attr, phys_port_cnt);
    assert_true(sizeof(hki_ibv_port_attr) >= sizeof(struct ibv_port_attr));
    SAME(port_attr, state);
    SAME(port_attr, active_mtu);
    SAME(port_attr, gid_tbl_len);
    SAME(port_attr, pkey_tbl_len);
    SAME(port_attr, lid);
    SAME(port_attr, sm_lid);
    SAME(port_attr, link_layer);
    SAME(port_attr, flags);
    SAME(context, ops.poll_cq);
    SAME(context, ops.req_notify_cq);
    SAME(context, ops.post_send);
    SAME(context, ops.post_recv);
    SAME(context, async_fd);
    SAME(context, num_comp_vectors);
    SAME_SIZE(async_event);
    SAME(async_event, element.port_num);
    SAME(async_event, event_type);
    SAME(mr, length);
    SAME(mr, lkey);
    SAME(mr, rkey);
    SAME(comp_channel, fd);
    SAME(cq, context);
    SAME(qp, context);
    SAME(qp, qp_num);
}

static void queue_pairs_are_laid_out_alike(void **state)
{
    SAME_SIZE(qp_init_attr);
    SAME(qp_init_attr, send_cq);
    SAME(qp_init_attr, recv_cq);
    SAME(qp_init_attr, cap.max_send_wr);
    SAME(qp_init_attr, cap.max_recv_wr);
    SAME(qp_init_attr, cap.max_send_sge);
    SAME(qp_init_attr, cap.max_inline_data);
    SAME(qp_init_attr, qp_type);
    SAME(qp_init_attr, sq_sig_all);
    SAME_SIZE(qp_attr);
    SAME(qp_attr, qp_state);
    SAME(qp_attr, path_mtu);
    SAME(qp_attr, rq_psn);
    SAME(qp_attr, sq_psn);
    SAME(qp_attr, dest_qp_num);
    SAME(qp_attr, qp_access_flags);
    SAME(qp_attr, ah_attr.grh.dgid);
    SAME(qp_attr, ah_attr.grh.sgid_index);
    SAME(qp_attr, ah_attr.grh.hop_limit);
    SAME(qp_attr, ah_attr.grh.traffic_class);
    SAME(qp_attr, ah_attr.dlid);
    SAME(qp_attr, ah_attr.sl);
    SAME(qp_attr, ah_attr.is_global);
    SAME(qp_attr, ah_attr.port_num);
    SAME(qp_attr, pkey_index);
    SAME(qp_attr, min_rnr_timer);
    SAME(qp_attr, port_num);
    SAME(qp_attr, timeout);
    SAME(qp_attr, retry_cnt);
    SAME(qp_attr, rnr_retry);
}

static void work_requests_are_laid_out_alike(void **state)
{
    SAME_SIZE(sge);
    SAME(sge, length);
    SAME(sge, lkey);
    SAME_SIZE(send_wr);
    SAME(send_wr, sg_list);
    SAME(send_wr, num_sge);
    SAME(send_wr, opcode);
    SAME(send_wr, send_flags);
    SAME(send_wr, imm_data);
    SAME_AS(send_wr, remote_addr, wr.rdma.remote_addr);
    SAME_AS(send_wr, rkey, wr.rdma.rkey);
    SAME_SIZE(recv_wr);
    SAME_SIZE(wc);
    SAME(wc, status);
    SAME(wc, opcode);
    SAME(wc, vendor_err);
    SAME(wc, byte_len);
    SAME(wc, imm_data);
}

static void the_library_has_all_symbols(void **state)
{
    assert_non_null(hki_verbs_load());
    assert_string_equal(hki_verbs_load()->wc_status_str(HKI_IBV_WC_RETRY_EXC_ERR),
                        "transport retry counter exceeded");
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(constants_are_equal),
    cmocka_unit_test(devices_are_laid_out_alike),
    cmocka_unit_test(queue_pairs_are_laid_out_alike),
    cmocka_unit_test(work_requests_are_laid_out_alike),
    cmocka_unit_test(the_library_has_all_symbols),
};
#else
static void declarations_are_equal(void **state) { SKIP_IF(true, "no libibverbs-dev"); }
static const struct CMUnitTest tests[] = {cmocka_unit_test(declarations_are_equal)};
#endif

int main(void) { return cmocka_run_group_tests(tests, NULL, NULL); }

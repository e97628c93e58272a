/* SPDX-License-Identifier: Apache-2.0
 *
 * Sends each block directly to the one rank that it is for. A rank sends everything at once, to the
 * next rank first, and then receives. 1 round: T = a + (P-2) o + (P-1) n b. For a gather or scatter
 * that is the time at the root, and also the lower bound. An all-to-all needs as many slots as
 * ranks to run without waiting. */
#include "algo/algo.h"

static bool has_block_for(const hki_call *c, uint32_t from, uint32_t to)
{
    if (hki_ops[c->op].in.on_root) return from == c->root;
    return !hki_ops[c->op].out.on_root || to == c->root;
}

/* Returns the block for or from `peer`, which may be the buffer's only one. */
static hki_slice block_of(hki_slice buffer, uint32_t peer)
{
    return hki_sub(buffer, buffer.n > 1 ? peer : 0, 1);
}

static void emit(hki_plan *p, const hki_call *c)
{
    const uint32_t P = c->ranks, me = c->rank;
    const hki_slice in = hki_in(c), out = hki_out(c);

    for (uint32_t k = 1; k < P; k++) {
        const uint32_t to = (me + k) % P;
        if (has_block_for(c, me, to)) hki_plan_send(p, to, block_of(in, to));
    }
    if (has_block_for(c, me, me)) hki_plan_copy(p, block_of(out, me), block_of(in, me));
    for (uint32_t k = 1; k < P; k++) {
        const uint32_t from = (hki_op_rooted(c->op) ? me + k : me + P - k) % P;
        if (has_block_for(c, from, me)) hki_plan_recv(p, from, block_of(out, from));
    }
}

const hki_algo hki_algo_gather_direct = {
    .name = "direct",
    .summary = "every rank sends to the root: one round",
    .ops = HKI_OP_BIT(HKI_GATHER) | HKI_OP_BIT(HKI_GATHER_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = hki_cost_to_root,
};

const hki_algo hki_algo_scatter_direct = {
    .name = "direct",
    .summary = "the root sends to every rank: one round",
    .ops = HKI_OP_BIT(HKI_SCATTER) | HKI_OP_BIT(HKI_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = hki_cost_from_root,
};

const hki_algo hki_algo_all_to_all_direct = {
    .name = "direct",
    .summary = "sends everything at once: one round, many messages in flight",
    .ops = HKI_OP_BIT(HKI_ALL_TO_ALL) | HKI_OP_BIT(HKI_ALL_TO_ALL_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = hki_cost_direct,
};

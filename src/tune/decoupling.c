/* SPDX-License-Identifier: Apache-2.0 */
#include "tune/decoupling.h"

#include "tune/choose.h"

#include <string.h>

#define REDUCE_BYTES                                                                               \
    ((size_t)32 << 10)                /* the shortest chunk; Gloo's limit is below, to 45 ranks    \
                                       */
#define TREE_BYTES ((size_t)64 << 10) /* on a link that is not measured */
#define MIN_TREE_BYTES ((size_t)8 << 10)

/* Returns the size up to which the extra bytes of Gloo's tree take less time than a vote. */
static size_t tree_bytes(const hki_layout *l)
{
    if (!l || !l->slowest_rate || !l->latency_ns) return TREE_BYTES;
    return hki_max(MIN_TREE_BYTES, (size_t)l->slowest_rate * (l->latency_ns / 500));
}

static hki_decoupling of_broadcast(const hki_call *c, const hki_algo *usual, size_t message_bytes)
{
    const size_t bytes = hki_choice_bytes(c);
    const hki_layout *l = c->layout;
    /* In shared memory, an unread message would block the ring for all readers. */
    if (!strcmp(usual->name, "direct") && l && l->hosts == c->ranks && bytes <= message_bytes)
        return HKI_BUFFERED;
    /* One step sends to all children, so the slots must hold what a late one does not read. */
    if (bytes > (c->slots - 1) * message_bytes) return HKI_VOTED;
    const bool is_as_fast = !strcmp(usual->name, "binomial") && !hki_layout_hierarchical(l);
    return is_as_fast || bytes <= tree_bytes(l) ? HKI_PAIRWISE : HKI_VOTED;
}

hki_decoupling hki_decoupling_of(const hki_call *c, const hki_algo *usual, size_t message_bytes)
{
    if (!c->gloo_waits || c->codec) return HKI_COUPLED;
    if (c->op == HKI_BROADCAST) return of_broadcast(c, usual, message_bytes);
    if (c->op != HKI_REDUCE) return HKI_PAIRWISE;
    const bool is_short = c->count && hki_gloo_reduce_owners(c) < c->ranks;
    return is_short && hki_choice_bytes(c) <= REDUCE_BYTES ? HKI_BUFFERED : HKI_COUPLED;
}

const hki_algo *hki_decoupled_algo(const hki_call *c)
{
    const bool is_tree = c->op == HKI_BROADCAST && c->decoupling != HKI_BUFFERED;
    return hki_algo_find(c->op, is_tree ? "binomial" : "direct");
}

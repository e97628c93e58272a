/* SPDX-License-Identifier: Apache-2.0
 *
 * The signature of a call: what must be equal on all ranks, in 32 bytes. Ranks compare it, and
 * error messages describe the call by it. A signature from a peer is only printed, never used as an
 * index.
 *
 * In all_to_all_v, gather_v and scatter_v, a pair's first message, sent even if empty, adds
 * counts to the fingerprint. The low 32 bits are the elements expected; the high 32 are the
 * elements sent, if they take several messages.
 *
 * The PyTorch backend adds two terms, which unstable/flags.h describes. With pairwise types, the
 * signature's last field is 1, and its type and tag are not part of the fingerprint. A pair that
 * exchanges elements adds a hash of both to the counts. A call with an origin adds a multiple of
 * it to the fingerprint of each message.
 *
 * A collective on GPU buffers has bit 7 of its signature's codec set, and its messages are those
 * of one plan per staging chunk, whose fingerprint also mixes in the chunk's number. In the
 * three operations above, that bit is not part of the fingerprint, and a round of empty messages
 * comes first. Each adds the total elements expected or, if there is a root, sent. Chunks then
 * omit empty transfers. */
#ifndef HKI_SIGNATURE_H
#define HKI_SIGNATURE_H

#include "plan/call.h"

/* hki_signature.redop: n of HK_REDOP(n), or one of these. */
enum { HKI_PREMUL_SUM = 0xfd, HKI_USER_OP, HKI_NO_REDUCTION };

#define HKI_ON_GPU 0x80 /* in hki_signature.wire: the call's buffers are on a GPU */
#define HKI_GPU_CODEC 2 /* inverted in hki_signature.algorithm: the codec runs there too */

#define HKI_PAIRWISE 1 /* as hki_signature.reduction of a call with hki_call.pair_type */

/* A call as shown to others. */
typedef struct hki_signature {
    uint8_t op, dtype, redop, wire; /* wire: hki_codec.number; 0: none */
    int32_t root;   /* or peer, for send and recv */
    uint64_t count; /* vector variants: a hash of the counts that must agree */
    int32_t tag;
    uint32_t algorithm; /* hash of its name; HK_SYNC_ROOTED inverts the lowest bit */
    uint64_t
        reduction; /* of one that the user made: what can be compared of it (hki_reduction_mark) */
} hki_signature;
_Static_assert(sizeof(hki_signature) == 32, "fixed size");

/* Ranks leave a communicator with a last barrier. Unlike others it has a count: this one. */
#define HKI_LEAVING 1
static inline bool hki_signature_leaves(const hki_signature *s)
{
    return s->op == HKI_BARRIER && s->count == HKI_LEAVING;
}

/* Returns whether type and tag need only agree between ranks that exchange elements. */
static inline bool hki_signature_is_pairwise(const hki_signature *s)
{
    return s->redop == HKI_NO_REDUCTION && s->reduction == HKI_PAIRWISE;
}

/* What ranks can compare of a reduction: the bits of premul_sum's factor; of a user's function
 * whether it commutes, and its number among those of its process or, where ranks are threads of one
 * process, its address. */
uint64_t hki_reduction_mark(const hki_reduction *, bool ranks_are_threads);
void hki_signature_of(const hki_call *, int tag, uint64_t count, uint64_t reduction,
                      uint32_t algorithm, hki_signature *);
/* Returns the `count` of a collective's signature. */
static inline uint64_t hki_signature_count(const hki_call *c)
{
    if (!hki_op_has_counts(c->op)) return c->count;
    /* Of counts that are each rank's own, the lengths of messages are compared instead. */
    const size_t *agreed = hki_agreed_counts(c);
    return agreed ? hki_hash_bytes(7, agreed, c->ranks * sizeof *agreed) : 0;
}
/* 64 bits over everything that must agree, without the sequence. */
uint64_t hki_signature_fingerprint(uint64_t uid, const hki_signature *);
/* The part of it that does not depend on the count, which hki_mix adds. */
uint64_t hki_signature_seed(uint64_t uid, const hki_signature *);

/* The history of a rank: one word over the fingerprints of all its calls so far, 0 before the
 * first. They are well mixed, so a polynomial of them will do: it differs wherever one of them
 * does, and, as the factor minus 1 is twice an odd number, where two have changed places. */
static inline uint64_t hki_history_after(uint64_t history, uint64_t fingerprint)
{
    return (history + fingerprint) * 0xd1342543de82ef97u;
}
/* The way back: the history before the last call. */
static inline uint64_t hki_history_before(uint64_t history, uint64_t fingerprint)
{
    return history * 0x090d4586b80e8027u /* the inverse of the factor */ - fingerprint;
}

#endif

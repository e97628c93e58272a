/* SPDX-License-Identifier: Apache-2.0
 *
 * What very many ranks do for one call, in little memory.
 *
 * Plans of different ranks are mostly one plan whose peers are moved: by the rank, by the bits of
 * the rank, or by the host, while the place on the host stays. Then one schedule is enough for all
 * ranks, or one for each place on a host. Schedules are made from the plans that the algorithm
 * writes, and the plans of eight other ranks confirm the rule. Up to HKI_SCHEDULES_OWN ranks may
 * have a schedule each. */
#ifndef HKI_SCHEDULE_H
#define HKI_SCHEDULE_H

#include "algo/algo.h"

enum {
    HKI_SCHEDULES_OWN = 1024,        /* ranks */
    HKI_SCHEDULES_ACTIONS = 1 << 25, /* of all schedules: 384 MiB */
    HKI_SCHEDULES_PEERS = 1 << 27    /* of all schedules, for a moment: 512 MiB */
};

typedef enum hki_action_kind {
    HKI_ACTION_SEND,   /* a message */
    HKI_ACTION_REPEAT, /* the message of the action before, to one more peer */
    HKI_ACTION_RECV,   /* a message is read and stored */
    HKI_ACTION_REDUCE, /* a message is read and reduced */
    HKI_ACTION_WORK    /* memory of this rank is copied or reduced */
} hki_action_kind;

typedef struct hki_action {
    uint32_t kind : 3, peer : 29; /* peer: relative, see hki_schedules_peer */
    float bytes;
    union {
        uint32_t reading; /* SEND, REPEAT: which of the peer's readings, counted from 0, gets it */
        float reduced;    /* the others: bytes of all operands that are reduced then */
    };
} hki_action;

static inline bool hki_action_reads(const hki_action *a)
{
    return a->kind == HKI_ACTION_RECV || a->kind == HKI_ACTION_REDUCE;
}
static inline bool hki_action_sends(const hki_action *a)
{
    return a->kind == HKI_ACTION_SEND || a->kind == HKI_ACTION_REPEAT;
}

typedef struct hki_schedule {
    hki_action *actions;
    uint32_t n, readings;
} hki_schedule;

typedef struct hki_schedules {
    uint32_t ranks;
    uint32_t n;        /* 1, the ranks of a host, or all ranks: rank r has schedule r mod n */
    bool by_bits;      /* peers are moved by the bits of the rank; n is 1 */
    uint32_t readings; /* of the schedule with most */
    uint32_t span;     /* most blocks in a message */
    uint32_t stages, blocks; /* for hki_pipeline_of */
    size_t block;      /* bytes of the longest block */
    hki_schedule *of;
} hki_schedules;

/* Writes the schedules of a call, whose `rank` does not matter. Its layout has hosts of
 * equally many consecutive ranks. If the status is not HK_OK, *why is a static text and there is
 * nothing to free. HK_UNSUPPORTED: the schedules would be too many or too long. */
hk_status hki_schedules_write(hki_schedules *, const hki_algo *, const hki_call *,
                              const char **why);
void hki_schedules_free(hki_schedules *);

/* The peer of an action of `rank`. */
static inline uint32_t hki_schedules_peer(const hki_schedules *s, uint32_t rank, uint32_t relative)
{
    if (s->by_bits) return rank ^ relative;
    const uint32_t peer = rank - rank % s->n + relative;
    return peer < s->ranks ? peer : peer - s->ranks;
}

#endif

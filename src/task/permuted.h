/* SPDX-License-Identifier: Apache-2.0
 *
 * A collective whose buffer has its elements in another order (hk_tool_options.permutation). If all
 * ranks have the same order, it runs on that buffer. Otherwise it runs on a packed copy.
 *
 * Ranks of one host find this out without a message, so a rank with a plain buffer does nothing.
 * Each shows its oldest undecided call in its status block (hki_bulletin) before it shows that it
 * has entered that call. So a peer that has entered a call, and shows neither it nor an earlier
 * one, has a plain buffer or has decided. The result does not depend on who decides first.
 *
 * The engine's lock is held.
 *
 * PyTorch passes permuted tensors from 2 KiB. It copies them for reduce and broadcast below 64
 * KiB under the name "hocket", and with more than two ranks in Gloo's place. */
#ifndef HKI_PERMUTED_H
#define HKI_PERMUTED_H

#include "task/request.h"

#include <hocket/unstable/layouts.h>

typedef struct hki_permuted {
    hk_tool_strides strides;
    hk_request *next; /* undecided */
    uint32_t peer;    /* those before it have the same order */
    bool is_waiting;  /* only `peer` keeps it from starting */
    bool is_undecided, needs_copy, is_packed;
    void *copy;
} hki_permuted;

/* The undecided calls of a communicator, oldest first. */
typedef struct hki_undecided {
    hk_request *first, *last;
} hki_undecided;

/* Makes a new collective a permuted one. `has_model`: it must give the bits that a group on other
 * hosts does (hki_call_model). Returns false without memory. */
bool hki_permuted_attach(hk_request *, const hk_tool_strides *, bool has_model);
/* Call it once the task has its number, and before that is published. */
void hki_permuted_submit(hk_request *);
/* Returns whether a task may start, which nothing else keeps from it. May record a fault. */
bool hki_permuted_prepare(hk_request *);
/* Returns the buffer to run on, and packs it at the first call. */
void *hki_permuted_buffer(hk_request *);
/* Call it when a task ends or is refused. After success it unpacks the result. */
void hki_permuted_detach(hk_request *, hk_status);

static inline bool hki_permuted_is_waiting(const hk_request *t)
{
    return t->permuted && t->permuted->is_waiting;
}

#endif

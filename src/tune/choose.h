/* SPDX-License-Identifier: Apache-2.0
 *
 * Chooses the algorithm of a call: the forced one, the one that was measured to be the fastest, or
 * that of the first rule in a table that fits. It reads only what is equal on all ranks, so all
 * ranks choose the same.
 *
 * The rules for many local ranks group them by NUMA node and L3 cache. Oversubscribed jobs, strict
 * determinism, reduce and the scans ignore these groups. */
#ifndef HKI_CHOOSE_H
#define HKI_CHOOSE_H

#include "tune/tuned.h"
#include "tune/wish.h"

/* Whether all ranks of a communicator are local, that is, share memory. Oversubscribed: some host
 * has more ranks than CPUs. */
typedef enum hki_where {
    HKI_LOCAL = 1,
    HKI_LOCAL_OVERSUBSCRIBED = 2,
    HKI_REMOTE = 4,
    HKI_REMOTE_OVERSUBSCRIBED = 8
} hki_where;

hki_where hki_where_of(bool leaves_host, bool oversubscribed);
/* Bytes of the longest message there, if no setting says otherwise. */
size_t hki_usual_slot_bytes(hki_where);

/* The longest message of a call, at most slot_bytes, over links of so many MB/s; 0: not known. */
size_t hki_message_bytes(const hki_call *, uint32_t link, size_t slot_bytes);

/* Returns the value for the call's `reference` with which rates and round trips do not change its
 * bits. That is the choice without them, and for its model if it has one. NULL: neither matters. */
const hki_algo *hki_choose_reference(const hki_call *, hki_where, const hki_tuned *, hki_wish,
                                     bool strict);

/* tuned: what was measured on this machine; NULL: nothing. HK_UNSUPPORTED with the reason in error:
 * none of the algorithms that are wished can do the call; the message names one that can.
 * HK_NO_MEMORY: no other choice would be that of the other ranks. Then the algorithm is NULL. */
hk_status hki_choose(const hki_call *, hki_where, const hki_tuned *tuned, hki_wish, bool strict,
                     const hki_algo **, char error[160]);

/* Returns how many times more bytes the algorithm sends between detected sites than the call would
 * if they were declared. 0: there are no such sites, or the call is small. */
double hki_site_gain(const hki_algo *, const hki_call *, hki_wish, bool strict);

/* Returns the size by which hki_choose decides: that of the full vector. */
size_t hki_choice_bytes(const hki_call *);
typedef struct hki_size_range {
    size_t first, last;
} hki_size_range;
/* Returns sizes, among them the call's, for all of which hki_choose decides alike. */
hki_size_range hki_choice_range(const hki_call *, hki_where, const hki_tuned *tuned);

#endif

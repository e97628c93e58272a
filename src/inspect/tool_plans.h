/* SPDX-License-Identifier: Apache-2.0
 *
 * What the functions of hocket/unstable/plan.h that work with plans share. */
#ifndef HKI_TOOL_PLANS_H
#define HKI_TOOL_PLANS_H

#include "tune/predict.h"

#include <hocket/unstable/locality.h>

struct hk_tool_plans {
    uint32_t ranks, first; /* first: a rank whose plan is here */
    hki_plan *plans, **at; /* at[r]: rank r's; those not built are empty */
    hki_layout *layout;    /* of plans that were built; NULL: not known */
    char *hosts, *rates;   /* the layout as text */
    bool deadlock_free;    /* set by hk_tool_plans_check */
    hk_tool_uplinks uplinks;
};

/* Fills the call for which algorithms write plans, of up to `most` ranks. The caller adds the count
 * arrays of vector variants, and frees the layout, also on failure. Returns what is wrong with it,
 * or NULL. */
const char *hki_tool_call(const hk_tool_call *, uint32_t most, hki_call *, hki_layout **);

/* Tells the layout of a high latency, as the bootstrap of a job would. */
void hki_tool_set_latency(hki_layout *, double latency_us, double link_gb_per_s);

/* Derive the predictor's arguments from a tool's. */
hki_rates hki_tool_rates(const hk_tool_rates *, const hk_tool_uplinks *);
size_t hki_tool_message_bytes(const hki_call *, const hki_rates *);

#endif

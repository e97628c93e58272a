/* SPDX-License-Identifier: Apache-2.0
 *
 * The plans of all ranks of one call, without a communicator: built by an algorithm, or read from
 * text. A call's layout must outlive the plans that are built for it. */
#ifndef HKI_PLANS_H
#define HKI_PLANS_H

#include "plans/text.h"
#include "plan/check.h"
#include "tune/choose.h"
#include "tune/predict.h"

#define HKI_EVERY_RANK UINT32_MAX

typedef struct hki_plans {
    uint32_t ranks;
    bool deadlock_free; /* set by hki_plans_check */
    hki_plan **at;      /* at[r]: rank r's; those not built are empty */
    hki_plan plans[];
} hki_plans;

/* Returns whether the reduction is defined for the type. */
bool hki_can_reduce(hk_dtype, hk_redop);
/* Completes a call as all ranks make it, whose `count` is the length of every block for vector
 * variants. The algorithm may be NULL. Returns what is wrong with the call, or NULL. */
const char *hki_plans_prepare(const hki_algo *, hki_call *);
/* Builds the plan of one rank, which can only be printed, or those of HKI_EVERY_RANK. Returns NULL
 * and the reason in `error` if the algorithm cannot do the call. */
hki_plans *hki_plans_build(const hki_algo *, hki_call, uint32_t rank, char error[HK_TOOL_TEXT]);
/* Reads text (docs/internals/plan.md) that has one plan for each rank, in any order. */
hki_plans *hki_plans_read(const char *text, size_t len, char error[HK_TOOL_TEXT]);
/* Returns whether a file of plans may start with this text, which has many lines. */
int hki_plans_may_start(const char *text, size_t len, char error[HK_TOOL_TEXT]);
void hki_plans_free(hki_plans *);

/* Returns the call that would build them, with their layout. */
hki_call hki_plans_call(const hki_plans *);
uint32_t hki_plans_steps(const hki_plans *); /* of the longest plan */
/* Works as hki_check, with the slots of the call. */
hk_status hki_plans_check(hki_plans *, hki_check_report *);
/* Returns whether the checker has something to prove of this call. */
bool hki_property_applies(hki_property, const hki_call *);

/* Uncompressed bytes that all ranks read from another host, and within hosts from another NUMA node
 * and from another L3 group. `l3` includes `numa`, and `hosts` includes `sites`. */
typedef struct hki_traffic {
    double hosts, numa, l3, sites;
} hki_traffic;
/* Adds a message from one rank to another. */
void hki_traffic_add(hki_traffic *, const hki_layout *, uint32_t from, uint32_t to, double bytes);
hki_traffic hki_plans_traffic(const hki_plans *);

/* ---- estimate.c: what a communicator with default settings would do. `cpus` are those of each
 * host; 0: one for each rank */

/* Tells the layout of a high latency, as the bootstrap of a job would. */
void hki_estimate_latency(hki_layout *, const hki_rates *);
const hki_algo *hki_estimate_choice(hki_call, uint32_t cpus); /* NULL: none can do the call */
/* More slots than HK_TOOL_USUAL_SLOTS make the messages shorter. */
uint32_t hki_estimate_slots(const hki_algo *, hki_call, uint32_t cpus);
/* Works as hki_predict. */
bool hki_estimate(const hki_plans *, const hki_rates *, hki_prediction *);

typedef enum hki_term {
    HKI_TERM_ALL,
    HKI_TERM_LATENCY,
    HKI_TERM_MESSAGE,
    HKI_TERM_COPY,
    HKI_TERM_REMOTE_LATENCY,
    HKI_TERM_LINK,
    HKI_TERM_REDUCE,
    HKI_TERMS
} hki_term;
/* Predicts the microseconds that the plans take if only `term` costs time. Scales the blocks to a
 * full vector of `bytes`, unless that is 0, and per-host link rates so that the fastest is that of
 * the rates. Returns -1 without memory, or unless the plans are known to be free of deadlocks. */
double hki_estimate_us(const hki_plans *, const hki_rates *, size_t bytes, hki_term);

#endif

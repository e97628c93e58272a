/* SPDX-License-Identifier: Apache-2.0
 * Predicted times by size and by cost term, for hocket's own tools. May change with any release. */
#ifndef HOCKET_ESTIMATE_H
#define HOCKET_ESTIMATE_H

#include <hocket/unstable/plan.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef enum hk_tool_term {
    HK_TERM_ALL,
    HK_TERM_LATENCY,
    HK_TERM_MESSAGE,
    HK_TERM_COPY,
    HK_TERM_REMOTE_LATENCY,
    HK_TERM_LINK,
    HK_TERM_REDUCE,
    HK_TERMS
} hk_tool_term;

/* Predicts the microseconds that the plans take on a default communicator if only `term` costs
 * time. Scales the blocks to a full vector of `bytes`, unless that is 0, and per-host link rates so
 * that the fastest is rates->link_gb_per_s. Returns -1 without memory, or unless
 * hk_tool_plans_check has found that the plans finish. */
HK_API double hk_tool_plans_estimate(const hk_tool_plans *plans, const hk_tool_rates *rates,
                                     size_t bytes, hk_tool_term term);

#ifdef __cplusplus
}
#endif
#endif

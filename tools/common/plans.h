/* SPDX-License-Identifier: Apache-2.0
 * Options, input and output of the commands that work on plans: explain, plan, show and sim. */
#ifndef HOCKET_TOOL_PLANS_H
#define HOCKET_TOOL_PLANS_H

#include "tool.h"

#include <hocket/unstable/estimate.h>
#include <hocket/unstable/locality.h>

#include <stdio.h>

enum { PLAN_LIST = 16 };

#define PLAN_HOSTS_HELP                                                                            \
    "instead of --ranks: how many ranks are on each host, such as 3+2+1, or the host of each "     \
    "rank, such as \"0 1 0 2 1 0\""

#define PLAN_PER_HOST_HELP "with --ranks: consecutive ranks on each host (all)"
#define PLAN_NUMA_HELP "consecutive ranks of a host on each NUMA node (all)"
#define PLAN_L3_HELP "consecutive ranks of a host that share an L3 cache (all of a NUMA node)"

/* The values of PLAN_SITE_OPTIONS. */
typedef struct plan_site_options {
    const char *text; /* NULL: not given */
    uint64_t uplink_bytes_per_s;
    double round_trip_us;
} plan_site_options;
extern plan_site_options plan_sites;

/* clang-format off */
#define PLAN_SITE_OPTIONS(group)                                                                   \
    {"sites", "SITES", group,                                                                      \
     "racks or zones, as HOCKET_SITE declares them: how many hosts are in each, such as 4+2, or "  \
     "4 for all; or the site of each host, such as \"0 1 0 1\". Append \"detected\" for a job "    \
     "without the variable", .text = &plan_sites.text},                                            \
    {"uplink-rate", "RATE", group, "rate of each site's uplink (as a host's link)",                \
     .bytes_per_s = &plan_sites.uplink_bytes_per_s},                                               \
    {"site-round-trip", "TIME", group, "round trip between sites, such as 400us or 4ms", \
     .microseconds = &plan_sites.round_trip_us}
/* clang-format on */

hk_tool_uplinks plan_uplinks(void);
/* Returns the hosts followed by --sites. The next call overwrites the text. */
const char *plan_with_sites(const char *hosts);
/* Adds --sites to the call's hosts. Ends the process if the site options do not fit them. */
void plan_place_sites(struct argp_state *, hk_tool_call *);
/* Prints a line about the uplinks between hosts with these rates. */
void plan_print_uplinks(const hk_tool_rates *);

/* The predictor's options. The child's input is a hk_tool_rates, which it initializes. */
extern const struct argp_child plan_rate_options[];

/* Parse up to PLAN_LIST comma-separated values, splitting `text` in place. Return how many. */
size_t plan_rank_list(struct argp_state *, char *text, long low, long high, uint32_t *ranks);
size_t plan_size_list(struct argp_state *, char *text, size_t *bytes);

/* Elements of a call whose full vector has so many bytes, as in `hocket perf`. */
size_t plan_count(const hk_tool_op *, hk_dtype, uint32_t ranks, size_t bytes);

/* 1234567 us as "1.23 s"; a negative time as "-". */
const char *plan_time_text(double us, char text[32]);
/* Print a table of the bytes that cross each boundary. */
void plan_print_traffic_header(bool has_sites);
void plan_print_traffic(const char *name, const hk_tool_traffic *, bool has_sites);
/* How many ranks the value of --hosts has. */
uint32_t plan_hosts(struct argp_state *, const char *text);
/* Writes the call's hosts for `per_host` ranks on every host, in blocks or round-robin. Returns
 * false and an empty text unless `ranks` is a multiple of `per_host`, and at most 4096. */
#define PLAN_HOSTS_TEXT (5 * 4096 + 1) /* a space and 4 digits per rank */
bool plan_uniform_hosts(uint32_t ranks, uint32_t per_host, bool round_robin,
                        char text[PLAN_HOSTS_TEXT]);
typedef struct plan_placement {
    uint32_t per_host; /* --ranks-per-host; 0: not given */
    bool round_robin;
    bool any_ranks; /* the ranks need not be a multiple of per_host */
} plan_placement;
/* Points the call's hosts to a static text, unless per_host is 0. */
void plan_place(struct argp_state *, hk_tool_call *, plan_placement);
/* Plans of all ranks from a file, or - for standard input. Ends the process if there are none. */
hk_tool_plans *plan_read(const char *path);
/* Builds and checks the plans of all ranks, for hosts with so many CPUs (0: one for each rank).
 * Returns NULL if the algorithm cannot do the call. */
hk_tool_plans *plan_build_checked(const hk_tool_call *, int cpus, hk_tool_cost *measured);
void plan_write(const hk_tool_plans *, uint32_t rank, size_t chunk, unsigned depth, FILE *to);

#endif

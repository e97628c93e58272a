/* SPDX-License-Identifier: Apache-2.0
 * Options, input and output of the commands that work on plans: explain, plan, show and sim. */
#ifndef HOCKET_TOOL_PLANS_H
#define HOCKET_TOOL_PLANS_H

#include "plans/plans.h"
#include "tool.h"

#include <stdio.h>

enum { PLAN_LIST = 16 };

#define PLAN_PER_HOST_HELP "with --ranks: consecutive ranks on each host (all)"
#define PLAN_NUMA_HELP "consecutive ranks of a host on each NUMA node (all)"
#define PLAN_L3_HELP "consecutive ranks of a host that share an L3 cache (all of a NUMA node)"

/* The values of the options that these commands share. */
typedef struct plan_shared {
    hki_call call;
    hki_rates rates;
    const char *hosts, *links, *sites;   /* in the syntax of plan/layout.h; NULL: not given */
    uint32_t per_host, per_numa, per_l3; /* ranks; 0: not given */
    bool round_robin;
    uint64_t uplink_bytes_per_s;
    double site_round_trip_us;
} plan_shared;
extern plan_shared plan_given;

/* clang-format off */
#define PLAN_HOSTS_OPTION(take)                                                                    \
    {"hosts", "HOSTS", 1,                                                                          \
     "instead of --ranks: how many ranks are on each host, such as 3+2+1, or the host of each "    \
     "rank, such as \"0 1 0 2 1 0\"", .parse = (take)}
#define PLAN_SITE_OPTIONS(group)                                                                   \
    {"sites", "SITES", group,                                                                      \
     "racks or zones, as HOCKET_SITE declares them: how many hosts are in each, such as 4+2, or "  \
     "4 for all; or the site of each host, such as \"0 1 0 1\". Append \"detected\" for a job "    \
     "without the variable", .text = &plan_given.sites},                                           \
    {"uplink-rate", "RATE", group, "rate of each site's uplink (as a host's link)",                \
     .bytes_per_s = &plan_given.uplink_bytes_per_s},                                               \
    {"site-round-trip", "TIME", group, "round trip between sites, such as 400us or 4ms", \
     .microseconds = &plan_given.site_round_trip_us}
#define PLAN_RATE_OPTIONS                                                                          \
    {.group = 4, .doc = "Estimated time:"},                                                        \
    {"alpha", "US", 4, "latency within a host, in microseconds (0.1)",                             \
     .ns = &plan_given.rates.near.latency_ns},                                                     \
    {"issue", "US", 4, "CPU time for a message, both ends together (0.2; between hosts 20)",       \
     .parse = plan_take_issue},                                                                    \
    {"beta", "GB/S", 4, "copy bandwidth of a rank (10; between hosts 3.3)",                        \
     .parse = plan_take_beta},                                                                     \
    {"remote-alpha", "US", 4, "latency between hosts (20)",                                        \
     .ns = &plan_given.rates.far.latency_ns},                                                      \
    {"link-rate", "RATE", 4, "rate of each host's link, such as 10gbit (about 1gbit)",             \
     .parse = plan_take_link_rate},                                                                \
    {"remote-beta", "GB/S", 4, "older form of --link-rate", .byte_ps = &plan_given.rates.link_ps}
/* clang-format on */

void plan_take_issue(struct argp_state *, char *text);
void plan_take_beta(struct argp_state *, char *text);
void plan_take_link_rate(struct argp_state *, char *text);
/* Parses the command line into plan_given, whose rates are complete afterwards. */
void plan_parse(tool_syntax *, int argc, char **argv, unsigned flags);
static inline double plan_gb_per_s(uint32_t byte_ps) { return 1e3 / (double)hki_max(byte_ps, 1); }
void plan_print_uplinks(void);

/* Sets the hosts, and the number of ranks. */
void plan_take_hosts(struct argp_state *, char *text);
/* Derives the hosts from --ranks-per-host, if that is given. */
void plan_place(struct argp_state *);
/* Returns the layout of the hosts, sites and links, and gives it to the call. It stays until the
 * next call. NULL: no hosts are given. Ends the process if the options do not fit each other. */
hki_layout *plan_layout(struct argp_state *);

/* Parse up to PLAN_LIST comma-separated values, splitting `text` in place. Return how many. */
size_t plan_rank_list(struct argp_state *, char *text, long low, long high, uint32_t *ranks);
size_t plan_size_list(struct argp_state *, char *text, size_t *bytes);

/* Elements of a call whose full vector has so many bytes, as in `hocket perf`. */
size_t plan_count(const hki_call *, size_t bytes);

/* 1234567 us as "1.23 s"; a negative time as "-". */
const char *plan_time_text(double us, char text[32]);
/* Print a table of the bytes that cross each boundary. */
void plan_print_traffic_header(bool has_sites);
void plan_print_traffic(const char *name, const hki_traffic *, bool has_sites);
/* Plans of all ranks from a file, or - for standard input. Ends the process if there are none. */
hki_plans *plan_read(const char *path);
/* Builds and checks the plans of all ranks. Returns NULL if the algorithm cannot do the call. */
hki_plans *plan_build_checked(const hki_algo *, hki_call, hki_check_report *);
/* If chunk is not 0, the text says into how many chunks of that many elements the data is divided.
 */
void plan_write(const hki_plan *, size_t chunk, unsigned depth);

#endif

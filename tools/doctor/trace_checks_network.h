/* SPDX-License-Identifier: Apache-2.0
 *
 * The cost of a collective: latency + traffic / bandwidth, both fitted to a trace. *Traffic* is the
 * bytes that the busiest host sends to other hosts, or on one host those of the busiest rank. It
 * comes from the plans of the algorithm. If uplinks limit the job, it is the bytes that the busiest
 * site sends to other sites. */
#ifndef HOCKET_TRACE_CHECKS_NETWORK_H
#define HOCKET_TRACE_CHECKS_NETWORK_H

#include "doctor/trace_checks_sites.h"
#include "doctor/trace_checks_steps.h"

#define TRACE_PLANNED_RANKS 256 /* plans of more ranks take too long to check */
#define TRACE_ROUTES 128

typedef enum trace_algorithm {
    TRACE_RECORDED,
    TRACE_DEFAULT, /* hocket chooses it */
    TRACE_DECLARED /* the same, with HOCKET_SITE set */
} trace_algorithm;

/* How one kind of collective is sent. */
typedef struct trace_route {
    hk_tool_event like; /* its operation, type and algorithm, and its size within 2x */
    const char *wire;   /* a codec to use instead; NULL: as recorded */
    trace_algorithm choice;
    char algorithm[40];
    double traffic; /* per byte of the collective, before encoding */
    double shrink;  /* encoded bytes per byte; 1: no codec */
    double rounds;
} trace_route;

typedef struct trace_network {
    uint32_t ranks, hosts, sites;   /* sites: 0 if the trace has none */
    char *layout, *declared_layout; /* as text, as recorded and with HOCKET_SITE */
    bool is_uplink_bound;
    bool layout_recorded; /* otherwise each machine counts as a host */
    bool unequal_links;
    double latency_ns, byte_ns;
    double lossless_shrink;           /* what lossless compression left of each recorded byte */
    trace_route routes[TRACE_ROUTES]; /* a cache */
    size_t nroutes;
} trace_network;

/* A link rate in the options overrides the recorded one. Release the result with
 * trace_network_free. */
void trace_network_fit(const trace_job *, const trace_steps *, const trace_options *,
                       const trace_sites *, trace_network *);
void trace_network_free(trace_network *);
/* The result is valid until the next call. */
const trace_route *trace_network_route(trace_network *, const hk_tool_event *, trace_algorithm,
                                       const char *wire);
/* Return the duration of a collective, and the CPU time that it takes from a rank. */
double trace_network_ns(const trace_network *, const trace_route *, double bytes);
double trace_network_cpu_ns(const trace_network *, const trace_route *, double bytes);
/* Returns the codec that an operation used, or NULL. */
const char *trace_codec(const hk_tool_event *);

#endif

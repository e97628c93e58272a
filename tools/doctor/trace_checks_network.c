/* SPDX-License-Identifier: Apache-2.0
 *
 * The cost of a collective: latency + traffic / bandwidth, both fitted to a trace. *Traffic* is the
 * bytes that the busiest host sends to other hosts, or on one host those of the busiest rank. It
 * comes from the plans of the algorithm. If uplinks limit the job, it is the bytes that the busiest
 * site sends to other sites. */
#include "doctor/trace_checks.h"

#include "plans/plans.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#define CODEC_SEPARATOR " as "
#define PLANNED_BYTES (1u << 28)
#define SMALL_BYTES 1024       /* up to which a collective takes only latency */
#define CODEC_BYTES (64 << 10) /* HOCKET_WIRE leaves smaller collectives alone */
/* CPU time of a rank: to encode and decode a byte, to send and receive one over TCP, to reduce and
 * copy one, and at most for a call with its thread switches. */
#define CODING_NS 0.5
#define SOCKET_NS 0.6
#define MEMORY_NS 0.3
#define CALL_CPU_NS 150e3
/* Within a host a byte takes only CPU time, but more than this is a scheduling delay. */
#define SHARED_MEMORY_NS 2.0
#define UPLINK_BOUND 0.5 /* of its link's rate: below that, a host waits for its site's uplink */

const char *trace_codec(const hk_tool_event *e)
{
    const char *separator = strstr(e->name, CODEC_SEPARATOR);
    return separator ? separator + strlen(CODEC_SEPARATOR) : NULL;
}

/* ---- Hosts */

/* Completes the layouts, whose hosts end at `end`. */
static void add_sites(const trace_sites *sites, const uint32_t *site_of_host, char *end,
                      trace_network *net)
{
    const bool has_sites = sites->n && net->hosts > 1;
    if (has_sites) end = stpcpy(end, " sites");
    for (uint32_t host = 0; has_sites && host < net->hosts; host++) {
        uint32_t first = 0;
        while (site_of_host[first] != site_of_host[host])
            first++;
        net->sites += first == host;
        end += snprintf(end, 10, " %u", first);
    }
    net->declared_layout = tool_alloc(strlen(net->layout) + 1);
    stpcpy(net->declared_layout, net->layout);
    if (has_sites && !sites->are_declared) stpcpy(end, " detected");
}

static void find_hosts(const trace_job *job, const trace_use *uses, const trace_sites *sites,
                       trace_network *net)
{
    uint32_t *site_of_host = tool_alloc(net->ranks * sizeof *site_of_host);
    uint64_t *keys = tool_alloc(net->ranks * sizeof *keys);
    char *end = net->layout = tool_alloc(16 * (size_t)net->ranks + sizeof " sites detected");
    net->layout_recorded = job->files[uses->file].head.host_id;
    for (uint32_t rank = 0; rank < net->ranks; rank++) {
        const hk_tool_trace *head = &job->files[uses[rank].file].head;
        uint32_t host = 0;
        keys[net->hosts] = net->layout_recorded ? head->host_id : head->clock;
        while (keys[host] != keys[net->hosts])
            host++;
        site_of_host[host] = sites->of[job->files[uses[rank].file].owner];
        net->hosts += host == net->hosts;
        end += snprintf(end, 9, "%s%u", rank ? " " : "", host);
    }
    add_sites(sites, site_of_host, end, net);
    free(site_of_host);
    free(keys);
}

/* Returns the bytes per second of the slowest host's link, or 0. */
static double recorded_link(const trace_job *job, const trace_use *uses, trace_network *net)
{
    double slowest = INFINITY, fastest = 0;
    for (uint32_t rank = 0; rank < net->ranks; rank++) {
        const double rate = 1e6 * job->files[uses[rank].file].head.link_mb_per_s;
        slowest = fmin(slowest, rate);
        fastest = fmax(fastest, rate);
    }
    net->unequal_links = slowest > 0 && slowest < fastest / 2;
    return slowest;
}

static double recorded_lossless_shrink(const trace_job *job)
{
    double left = 0, saved = 0;
    for (uint32_t owner = 0; owner < job->nowners; owner++) {
        trace_figures f;
        trace_count_bytes(job, owner, &f);
        left += (double)f.link_bytes;
        saved += (double)f.saved_bytes;
    }
    return saved > 0 ? left / (left + saved) : 1;
}

/* ---- Routes */

/* Returns the elements that the busiest site sends to other sites. */
static uint64_t uplink_elements(const hki_plans *plans, const hki_layout *l)
{
    uint64_t most = 0;
    for (uint32_t site = 0; l->sites && site < l->sites->hosts; site++) {
        uint64_t elements = 0;
        for (uint32_t r = 0; r < plans->ranks; r++)
            if (l->sites->host[l->host[r]] == site)
                elements += hki_plan_sent_to_other_sites(plans->at[r]);
        most = hki_max(most, elements);
    }
    return most;
}

/* Returns false if there is no algorithm, or it cannot do the call. */
static bool measure_plans(const trace_network *net, const hki_algo *algo, const hki_call *call,
                          size_t elements, trace_route *route)
{
    hki_check_report cost;
    hki_plans *plans = algo ? hki_plans_build(algo, *call, HKI_EVERY_RANK, (char[HK_TOOL_TEXT]){0})
                            : NULL;
    const bool right = plans && !hki_plans_check(plans, &cost);
    if (right) {
        uint64_t sent = net->hosts > 1 ? cost.remote : cost.busiest;
        if (net->is_uplink_bound) sent = uplink_elements(plans, call->layout);
        route->traffic = (double)sent / (double)elements;
        route->rounds = (double)(net->hosts > 1 ? cost.remote_rounds : cost.rounds);
        snprintf(route->algorithm, sizeof route->algorithm, "%s", algo->name);
    }
    hki_plans_free(plans);
    return right;
}

static void plan_route(const trace_network *net, trace_route *route)
{
    const hk_tool_event *e = &route->like;
    const char *wire = route->wire ? route->wire : trace_codec(e), *why;
    const char *hosts = route->choice == TRACE_DECLARED ? net->declared_layout : net->layout;
    hki_call call = {.op = e->op,
                     .ranks = net->ranks,
                     .dtype = e->dtype,
                     .redop = HK_SUM,
                     .codec = wire ? hki_codec_find(wire) : NULL};
    const bool is_vector = hki_ops[call.op].in.is == HKI_VECTOR;
    const size_t blocks = is_vector ? 1 : net->ranks, size = hk_dtype_size(call.dtype);
    snprintf(route->algorithm, sizeof route->algorithm, "%.*s", (int)strcspn(e->name, " "),
             e->name);
    route->shrink = call.codec ? hki_codec_bits(call.codec) / (8 * (double)size) : 1;
    route->rounds = 2 * log2(net->ranks);
    route->traffic = is_vector ? 2 : 1; /* the bound for many hosts */
    hki_layout *layout;
    if (net->ranks > TRACE_PLANNED_RANKS || !hki_op_is_collective(call.op) ||
        hki_layout_read(hosts, strlen(hosts), &layout, &why))
        return;
    call.layout = layout;
    call.count = hki_max(hki_min(e->bytes, PLANNED_BYTES) / size / blocks, 1);
    const hki_algo *recorded = route->choice == TRACE_RECORDED
                                   ? hki_algo_find(call.op, route->algorithm)
                                   : NULL;
    if (!measure_plans(net, recorded, &call, call.count * blocks, route))
        measure_plans(net, hki_estimate_choice(call, 0), &call, call.count * blocks, route);
    hki_free(layout);
}

static bool alike(const hk_tool_event *a, const hk_tool_event *b)
{
    return (a->bytes ^ b->bytes) <= (a->bytes & b->bytes) && a->op == b->op &&
           a->dtype == b->dtype && !strcmp(a->name, b->name);
}

const trace_route *trace_network_route(trace_network *net, const hk_tool_event *e,
                                       trace_algorithm choice, const char *wire)
{
    if (e->bytes < CODEC_BYTES) wire = NULL;
    for (const trace_route *r = net->routes; r < net->routes + net->nroutes; r++)
        if (r->choice == choice && r->wire == wire && alike(&r->like, e)) return r;
    const bool full = net->nroutes == TRACE_ROUTES;
    trace_route *route = &net->routes[full ? TRACE_ROUTES - 1 : net->nroutes++];
    *route = (trace_route){.like = *e, .wire = wire, .choice = choice};
    plan_route(net, route);
    return route;
}

/* ---- Times */

/* It is not known whether another codec's output would compress further. */
static double link_bytes(const trace_network *net, const trace_route *route, double bytes)
{
    return bytes * route->traffic * route->shrink * (route->wire ? 1 : net->lossless_shrink);
}

static double coding_ns(const trace_network *net, const trace_route *route, double bytes)
{
    return route->shrink < 1 ? CODING_NS * bytes * route->traffic * net->hosts / net->ranks : 0;
}

double trace_network_ns(const trace_network *net, const trace_route *route, double bytes)
{
    const double link_ns = net->byte_ns * link_bytes(net, route, bytes);
    /* A codec does not shorten the copies and reductions within a host. */
    const double unchanged_ns = fmin(MEMORY_NS, net->byte_ns * route->traffic) * bytes;
    return net->latency_ns + link_ns + coding_ns(net, route, bytes) +
           (route->wire ? (1 - route->shrink) * unchanged_ns : 0);
}

double trace_network_cpu_ns(const trace_network *net, const trace_route *route, double bytes)
{
    const double all_ns = trace_network_ns(net, route, bytes);
    const double call_ns = fmin(net->latency_ns, CALL_CPU_NS);
    if (net->hosts == 1) return call_ns + fmin(all_ns - net->latency_ns, SHARED_MEMORY_NS * bytes);
    const double sent = bytes * route->traffic * route->shrink * net->hosts / net->ranks;
    return fmin(all_ns,
                call_ns + MEMORY_NS * bytes + SOCKET_NS * sent + coding_ns(net, route, bytes));
}

/* ---- The fit */

typedef struct trace_fit {
    double n, x, y, xx, xy; /* sums over collectives of x: traffic, and y: nanoseconds */
    double least_x, most_x, rounds;
    double small_ns; /* the lower quartile of small collectives; 0: there are too few */
} trace_fit;

/* Adds the collective that is `back` from the end of each step, with its median time. */
static void add_position(const trace_steps *s, size_t back, trace_network *net, trace_fit *fit,
                         double *times)
{
    double x = 0, rounds = 0;
    size_t n = 0;
    for (const trace_step *step = s->sample; step < s->sample + s->nsample; step++) {
        if (back >= step->n) continue;
        const trace_collective *c = &step->first[step->n - 1 - back];
        const double bytes = (double)c->uses->event->bytes;
        const trace_route *route = trace_network_route(net, c->uses->event, TRACE_RECORDED, NULL);
        x += link_bytes(net, route, bytes);
        rounds = route->rounds;
        times[n++] = c->transfer_ns;
    }
    if (2 * n <= s->nsample) return;
    qsort(times, n, sizeof *times, tool_ascending);
    x /= (double)n;
    *fit = (trace_fit){.n = fit->n + 1,
                       .x = fit->x + x,
                       .y = fit->y + times[n / 2],
                       .xx = fit->xx + x * x,
                       .xy = fit->xy + x * times[n / 2],
                       .least_x = fmin(fit->least_x, x),
                       .most_x = fmax(fit->most_x, x),
                       .rounds = fit->rounds + rounds};
}

static double small_collective_ns(const trace_steps *s)
{
    double *times = tool_alloc(s->ncollectives * sizeof *times);
    size_t n = 0;
    for (const trace_collective *c = s->collectives; c < s->collectives + s->ncollectives; c++)
        if (c->uses->event->bytes <= SMALL_BYTES && c->transfer_ns > 0) times[n++] = c->transfer_ns;
    qsort(times, n, sizeof *times, tool_ascending);
    const double quartile_ns = n >= 3 ? times[n / 4] : 0;
    free(times);
    return quartile_ns;
}

/* Least squares, if the sizes differ enough. Otherwise the latency is what the link rate leaves
 * unexplained, up to the time of small collectives, or else a plausible limit. Either way the
 * model gives the measured total. */
static void solve(const trace_fit *fit, double link, trace_network *net)
{
    static const hki_rates usual = HKI_RATES_USUAL;
    const hki_path *path = net->hosts > 1 ? &usual.far : &usual.near;
    const bool rate_known = net->hosts == 1 || link > 0;
    const double least_byte_ns = net->hosts > 1 && link > 0 ? 1e9 / link : path->copy_ps / 1e3;
    const double x = fit->x / fit->n, y = fit->y / fit->n, variance = fit->xx / fit->n - x * x;
    double latency_ns = (2.0 * path->message_ns + path->latency_ns) * fit->rounds / fit->n;
    if (rate_known) latency_ns *= 10;
    if (fit->small_ns > 0) latency_ns = fit->small_ns;
    if (fit->most_x > 2 * fit->least_x && variance > 0)
        latency_ns = y - x * (fit->xy / fit->n - x * y) / variance;
    if (net->hosts == 1) latency_ns = fmin(latency_ns, CALL_CPU_NS);
    net->latency_ns = fmax(0, fmin(latency_ns, y - x * least_byte_ns));
    net->byte_ns = x > 0 && y > 0 ? (y - net->latency_ns) / x : least_byte_ns;
}

static void fit_steps(const trace_steps *s, double link, trace_network *net)
{
    double *times = tool_alloc(s->nsample * sizeof *times);
    trace_fit fit = {.least_x = INFINITY};
    for (size_t back = 0; back < s->longest; back++)
        add_position(s, back, net, &fit, times);
    free(times);
    fit.small_ns = small_collective_ns(s);
    solve(&fit, link, net);
}

void trace_network_fit(const trace_job *job, const trace_steps *s, const trace_options *options,
                       const trace_sites *sites, trace_network *net)
{
    *net = (trace_network){.ranks = s->ranks, .lossless_shrink = recorded_lossless_shrink(job)};
    find_hosts(job, s->collectives->uses, sites, net);
    double link = recorded_link(job, s->collectives->uses, net);
    if (options->link) link = (double)options->link * net->ranks / net->hosts;
    if (options->host_link) link = (double)options->host_link;
    fit_steps(s, link, net);
    net->is_uplink_bound = net->sites > 1 && net->sites < net->hosts &&
                           net->ranks <= TRACE_PLANNED_RANKS &&
                           (link <= 0 || 1e9 / net->byte_ns < UPLINK_BOUND * link);
    if (!net->is_uplink_bound) return;
    net->nroutes = 0;
    fit_steps(s, link, net);
}

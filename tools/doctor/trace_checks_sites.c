/* SPDX-License-Identifier: Apache-2.0
 * The sites of a traced job, and the check of how its subgroups are placed on them.
 *
 * A job divides its ranks into *peer groups*, such as all tensor-parallel pairs: disjoint subgroups
 * of one size and similar traffic. They span sites needlessly if the sites have room for more of
 * them, without splitting a group that is within a site now and has comparable traffic. */
#include "doctor/trace_checks.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#define SIMILAR 2       /* the factor within which the bytes of two groups are comparable */
#define BUSY_SHARE 0.25 /* of the transfer time of all collectives */
#define WORTHWHILE 1.10
#define OVERSUBSCRIPTION 3 /* of a usual rack, assumed if the hosts' link rate is not known */
#define NAMED_RANKS 8

typedef struct trace_group {
    const trace_use *members; /* one of its collectives, by rank */
    uint32_t ranks;
    double bytes;       /* of its collectives */
    double transfer_ns; /* summed over its ranks */
    bool spans;
} trace_group;

typedef struct trace_placement {
    const trace_job *job;
    const trace_sites *sites;
    trace_group *groups; /* the subgroups, by falling bytes */
    size_t ngroups;
    double transfer_ns; /* also of the whole-job groups */
} trace_placement;

/* Sums over the peer groups of `first`. Bytes and time are those of the ranks that span sites. */
typedef struct trace_peers {
    const trace_group *first;
    uint32_t n, spanning, unavoidable;
    double bytes, transfer_ns;
} trace_peers;

static const hk_tool_event *site_event(const trace_file *f)
{
    for (const hk_tool_event *e = f->events; e < f->events + f->head.events; e++)
        if (e->kind == HK_EVENT_COUNTER && (!strcmp(e->name, HK_COUNTER_DECLARED_SITE) ||
                                            !strcmp(e->name, HK_COUNTER_DETECTED_SITE)))
            return e;
    return NULL;
}

/* Ids are comparable only within a communicator, so this takes one that has all ranks. */
trace_sites trace_sites_find(const trace_job *job)
{
    trace_sites sites = {.of = tool_alloc(job->nowners * sizeof *sites.of)};
    uint64_t *ids = tool_alloc((job->nfiles + 1) * sizeof *ids), uid = 0;
    size_t found = 0;
    for (const trace_file *f = job->files; f < job->files + job->nfiles; f++) {
        if (f->head.ranks < job->nowners || (found && f->head.uid != uid)) continue;
        const hk_tool_event *e = site_event(f);
        if (!e) continue;
        uint32_t site = 0;
        for (ids[sites.n] = e->bytes; ids[site] != e->bytes;)
            site++;
        sites.n += site == sites.n;
        sites.of[f->owner] = site;
        sites.are_declared = !strcmp(e->name, HK_COUNTER_DECLARED_SITE);
        uid = f->head.uid;
        found++;
    }
    free(ids);
    if (found != job->nowners) sites.n = 0;
    return sites;
}

static uint32_t owner_of(const trace_placement *p, const trace_group *g, uint32_t rank)
{
    return p->job->files[g->members[rank].file].owner;
}

static int by_falling_bytes(const void *a, const void *b)
{
    const trace_group *x = a, *y = b;
    if (x->bytes != y->bytes) return x->bytes < y->bytes ? 1 : -1;
    return x->members < y->members ? -1 : 1;
}

static void list_groups(trace_placement *p)
{
    const trace_job *job = p->job;
    trace_group *g = NULL;
    p->groups = tool_alloc(job->nfiles * sizeof *p->groups);
    for (size_t at = 0, n; (n = trace_instance(job, at)); at += n) {
        const trace_use *uses = &job->uses[at];
        const hk_tool_trace *head = &job->files[uses->file].head;
        if (n < 2 || n != head->ranks) continue;
        const uint64_t entry_ns = job->uses[trace_last(job, at, n)].event->begin_ns;
        double transfer_ns = 0;
        for (const trace_use *u = uses; u < uses + n; u++)
            transfer_ns += fmax(0, (double)u->event->end_ns - (double)entry_ns);
        p->transfer_ns += transfer_ns;
        if (n >= job->nowners) continue;
        if (!g || job->files[g->members->file].head.uid != head->uid) {
            g = &p->groups[p->ngroups++];
            *g = (trace_group){.members = uses, .ranks = head->ranks};
            for (uint32_t r = 1; r < n; r++)
                g->spans |= p->sites->of[owner_of(p, g, r)] != p->sites->of[owner_of(p, g, 0)];
        }
        g->bytes += (double)uses->event->bytes;
        g->transfer_ns += transfer_ns;
    }
    qsort(p->groups, p->ngroups, sizeof *p->groups, by_falling_bytes);
}

static bool has_owner(const trace_placement *p, const trace_group *g, uint32_t owner)
{
    for (uint32_t r = 0; r < g->ranks; r++)
        if (owner_of(p, g, r) == owner) return true;
    return false;
}

/* Returns how many groups like `g` the sites have room for. Each comes with the busy groups that
 * its ranks have within their site. */
static uint32_t count_places(const trace_placement *p, const trace_group *g)
{
    double together = 1, places = 0;
    for (const trace_group *o = p->groups; o < p->groups + p->ngroups; o++)
        if (!o->spans && SIMILAR * o->bytes > g->bytes && has_owner(p, o, owner_of(p, g, 0)))
            together = fmin(together * o->ranks, (double)p->job->nowners);
    uint32_t *ranks = tool_alloc(p->sites->n * sizeof *ranks);
    for (size_t owner = 0; owner < p->job->nowners; owner++)
        ranks[p->sites->of[owner]]++;
    for (uint32_t site = 0; site < p->sites->n; site++)
        places += floor(ranks[site] / (together * g->ranks)) * together;
    free(ranks);
    return (uint32_t)places;
}

/* Marks the peer groups in `is_counted`. */
static trace_peers find_peers(const trace_placement *p, const trace_group *first, bool *is_counted)
{
    trace_peers peers = {.first = first};
    bool *is_taken = tool_alloc(p->job->nowners);
    for (size_t i = 0; i <= p->ngroups; i++) {
        const trace_group *g = i ? &p->groups[i - 1] : first;
        bool is_peer = g->ranks == first->ranks && SIMILAR * g->bytes >= first->bytes &&
                       g->bytes <= SIMILAR * first->bytes;
        for (uint32_t r = 0; is_peer && r < g->ranks; r++)
            is_peer = !is_taken[owner_of(p, g, r)];
        if (!is_peer) continue;
        for (uint32_t r = 0; r < g->ranks; r++)
            is_taken[owner_of(p, g, r)] = true;
        is_counted[g - p->groups] = true;
        peers.n++;
        peers.spanning += g->spans;
        peers.bytes += g->spans ? g->bytes * g->ranks : 0;
        peers.transfer_ns += g->spans ? g->transfer_ns : 0;
    }
    free(is_taken);
    const uint32_t places = count_places(p, first);
    peers.unavoidable = peers.n > places ? peers.n - places : 0;
    return peers;
}

/* Returns the peer groups with the most bytes that are busy, and span sites needlessly. */
static trace_peers find_misplaced(const trace_placement *p)
{
    bool *is_counted = tool_alloc(p->ngroups);
    trace_peers found = {0};
    for (size_t i = 0; i < p->ngroups && !found.first; i++) {
        if (!p->groups[i].spans || is_counted[i]) continue;
        const trace_peers peers = find_peers(p, &p->groups[i], is_counted);
        if (peers.spanning > peers.unavoidable && peers.transfer_ns > BUSY_SHARE * p->transfer_ns)
            found = peers;
    }
    free(is_counted);
    return found;
}

/* The link probe of a group with one host in each site has measured the uplinks. */
static bool has_probed_hosts(const trace_placement *p, const trace_group *g)
{
    for (uint32_t r = 1; r < g->ranks; r++)
        if (p->sites->of[owner_of(p, g, r)] == p->sites->of[owner_of(p, g, 0)] &&
            p->job->files[g->members[r].file].head.host_id != 1)
            return true;
    return false;
}

/* Returns the bytes per second that a rank has of its host's link, or 0 if that is not known. */
static double rank_rate(const trace_placement *p, const trace_options *options,
                        const trace_group *g)
{
    if (options->link && !options->host_link) return (double)options->link;
    const hk_tool_trace *head = &p->job->files[g->members->file].head;
    double rate = (double)options->host_link, ranks = 0;
    if (!options->host_link && has_probed_hosts(p, g)) rate = 1e6 * head->link_mb_per_s;
    for (size_t i = 0; i < p->job->nowners; i++)
        ranks += !strcmp(p->job->owners[i].host, head->host);
    return rate / fmax(1, ranks);
}

/* The groups would run at the rate of the hosts' links, and the lighter ones that they displace at
 * that of the uplinks. Only time for which the program is blocked counts. */
static double speedup_of(const trace_placement *p, const trace_peers *peers,
                         const trace_figures *total, const trace_options *options)
{
    const trace_group *g = peers->first;
    double displaced = 0;
    for (const trace_group *o = p->groups; o < p->groups + p->ngroups; o++)
        if (!o->spans && SIMILAR * o->bytes <= g->bytes && has_owner(p, o, owner_of(p, g, 0)))
            displaced += o->bytes / g->bytes;
    const double rate = rank_rate(p, options, g);
    const double local_ns = rate > 0 ? 2e9 * peers->bytes * (g->ranks - 1) / g->ranks / rate
                                     : peers->transfer_ns / OVERSUBSCRIPTION;
    const double exposed = fmin(1, (double)total->exposed_ns / fmax(1, p->transfer_ns));
    const double saved_ns = fmax(0, peers->transfer_ns - local_ns) * fmax(0, 1 - displaced) *
                            exposed * (peers->spanning - peers->unavoidable) / peers->spanning;
    return 1 / (1 - fmin(0.99, saved_ns / fmax(1, (double)total->time_ns)));
}

static void report(const trace_placement *p, const trace_peers *peers, double speedup,
                   checklist *list)
{
    const trace_group *g = peers->first;
    char ranks[16 * NAMED_RANKS] = "";
    for (uint32_t r = 0; r < g->ranks && r < NAMED_RANKS; r++)
        snprintf(ranks + strlen(ranks), 16, "%s%u", r ? ", " : "",
                 p->job->owners[owner_of(p, g, r)].rank);
    checklist_item *item = checklist_add(list, "placement");
    checklist_set(
        item, CHECKLIST_PROBLEM,
        "the subgroup of ranks %s%s spans sites, as do %u of %u such groups, where %u would have "
        "to; they take %.0f %% of the communication time",
        ranks, g->ranks > NAMED_RANKS ? ", ..." : "", peers->spanning, peers->n, peers->unavoidable,
        100 * peers->transfer_ns / p->transfer_ns);
    checklist_remedy(item,
                     "put the %u ranks of each such group in one site, and let lighter groups span "
                     "the sites: number the hosts site by site (torchrun --node-rank), and make "
                     "this group the last dimension of the device mesh",
                     g->ranks);
    item->speedup = speedup;
}

double trace_check_placement(const trace_job *job, const trace_analysis *analysis,
                             const trace_options *options, const trace_sites *sites,
                             checklist *list)
{
    if (sites->n < 2) return 1;
    trace_placement p = {.job = job, .sites = sites};
    list_groups(&p);
    const trace_peers peers = find_misplaced(&p);
    double speedup = peers.first ? speedup_of(&p, &peers, &analysis->total, options) : 1;
    if (peers.first && speedup >= WORTHWHILE) {
        report(&p, &peers, speedup, list);
    } else if (p.ngroups) {
        speedup = 1;
        checklist_set(checklist_add(list, "placement"), CHECKLIST_OK,
                      "none of %zu subgroups gains much from another placement on the %u sites",
                      p.ngroups, sites->n);
    }
    free(p.groups);
    return speedup;
}

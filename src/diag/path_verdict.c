/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/path_verdict.h"

#include "base/wire.h"
#include "os/os.h"

#include <stdio.h>

#define MUCH_FASTER 8

void hki_path_set_names(hk_path_end *end, const char *host, const char *site)
{
    hki_put_text((uint8_t *)end->host, host, sizeof end->host);
    const size_t used = strlen(end->host) + 1;
    if (used + strlen(site) < sizeof end->host) memcpy(end->host + used, site, strlen(site) + 1);
}

static void sanitize_end(hk_path_end *end)
{
    char host[sizeof end->host], site[sizeof end->host];
    if (!(end->site & HK_PATH_HAS_SITE)) end->site = 0;
    end->host[sizeof end->host - 1] = 0;
    const char *name = end->site ? hk_path_site_name(end) : "";
    hki_get_text((const uint8_t *)end->host, host, sizeof host);
    hki_get_text((const uint8_t *)name, site, sizeof site);
    hki_path_set_names(end, host, site);
}

void hki_path_sanitize(hk_flight_path *p)
{
    sanitize_end(&p->from);
    sanitize_end(&p->to);
    if (p->fault >= HK_PATH_FAULTS) p->fault = HK_PATH_HEALTHY;
}

static bool touches(const hk_flight_path *p, const hk_path_end *end)
{
    return p->from.machine == end->machine || p->to.machine == end->machine;
}

static const char *rate_text(uint64_t bytes_per_s, char out[24])
{
    const double mbit = (double)bytes_per_s * 8e-6;
    snprintf(out, 24, mbit < 999.5 ? "%.3g Mbit/s" : "%.3g Gbit/s",
             mbit < 999.5 ? mbit : mbit / 1000);
    return out;
}

static void append_evidence(hki_writer *out, const hk_flight_path *p, bool is_past)
{
    const char *is = is_past ? "was" : "is", *from = p->from.host, *to = p->to.host;
    if (p->fault == HK_PATH_SLOW)
        hki_append(out, " %s slow: %s from %s to %s instead of %s, with a round trip of %.1f ms",
                   is, rate_text(p->delivery_rate, (char[24]){0}), from, to,
                   rate_text(p->expected_rate, (char[24]){0}), p->rtt_us / 1e3);
    else if (p->fault == HK_PATH_LOSSY)
        hki_append(out, " %s lossy: %s retransmitted %.1f %% of its packets to %s", is, from,
                   p->loss_ppm / 1e4, to);
    else if (p->fault == HK_PATH_MTU)
        hki_append(out, " %s large packets, as with a wrong MTU: %s got only small ones from %s",
                   is_past ? "dropped" : "drops", to, from);
    else
        hki_append(out, " %s silent: %s acknowledged no packet from %s", is, to, from);
}

static void append_remedy(hki_writer *out, const hk_flight_path *p, bool is_uplink)
{
    char address[64];
    hki_address_unpack(p->address, address);
    const char *to = *address ? address : p->to.host, *from = p->from.host;
    const int header_bytes = strchr(address, ':') ? 48 : 28; /* IP and ICMP */
    if (p->fault == HK_PATH_SLOW)
        hki_append(out, "To confirm, run `iperf3 -s` on %s and `iperf3 -c %s` on %s. %s",
                   p->to.host, to, from,
                   is_uplink ? "A site's hosts share its uplink: look for other traffic, set "
                               "HOCKET_SITE if it is unset, or keep busy groups within a site"
                             : "Look for other traffic, shaping (`tc qdisc`) and the negotiated "
                               "speed (`ethtool`)");
    else if (p->fault == HK_PATH_LOSSY)
        hki_append(out,
                   "To confirm, run `ping -c 300 -i 0.2 -s 1200 %s` on %s. Look for errors and "
                   "drops in `ip -s link` and on the switches",
                   to, from);
    else if (p->fault == HK_PATH_MTU)
        hki_append(out,
                   "To confirm, run `ping -c 3 -M do -s %d %s` on %s. Lower the hosts' MTU to that "
                   "of the path, or set the sysctl net.ipv4.tcp_mtu_probing=1",
                   p->mtu - header_bytes, to, from);
    else
        hki_append(out,
                   "To confirm, run `ping -c 3 %s` on %s. Check that both hosts are up, and the "
                   "cables and firewalls between them",
                   to, from);
}

static bool crosses_uplink(const hk_flight_path *p)
{
    return p->from.site && p->to.site && p->from.site != p->to.site;
}

static bool is_blocked(const hk_flight_path *p) { return p->fault >= HK_PATH_MTU; }

/* No uplink explains a fault within a site, so that comes first. But a path that is much faster
 * than one between sites does not limit the job. */
static int priority(const hk_flight_path *p, uint64_t uplink_rate)
{
    if (crosses_uplink(p)) return 2 * is_blocked(p) * HK_PATH_FAULTS + p->fault;
    if (p->fault == HK_PATH_SLOW && p->delivery_rate / MUCH_FASTER > uplink_rate) return 0;
    return (2 * is_blocked(p) + 1) * HK_PATH_FAULTS + p->fault;
}

static const hk_flight_path *worst_path(const hk_flight_path *const *paths, size_t n)
{
    uint64_t uplink_rate = UINT64_MAX;
    for (size_t i = 0; i < n; i++)
        if (crosses_uplink(paths[i])) uplink_rate = hki_min(uplink_rate, paths[i]->delivery_rate);
    const hk_flight_path *worst = *paths;
    for (size_t i = 0; i < n; i++)
        if (priority(paths[i], uplink_rate) > priority(worst, uplink_rate)) worst = paths[i];
    return worst;
}

typedef enum path_scope { ALL_HOSTS, HOSTS_WITHIN_SITES, SITES } path_scope;

/* Returns whether all paths that are about as bad as the worst have that host or site as an end. */
static bool is_shared(const hk_flight_path *const *paths, size_t n, const hk_flight_path *worst,
                      const hk_path_end *end, path_scope scope)
{
    for (size_t i = 0; i < n; i++) {
        const hk_flight_path *p = paths[i];
        if (is_blocked(p) != is_blocked(worst)) continue;
        if (scope != ALL_HOSTS && crosses_uplink(p) != (scope == SITES)) continue;
        if (scope == SITES ? p->from.site != end->site && p->to.site != end->site
                           : !touches(p, end))
            return false;
    }
    return true;
}

static void append_link(hki_writer *out, const hk_path_verdict *v, bool is_host, bool with_ranks)
{
    if (is_host)
        hki_append(out, "The network link of %s", v->ends[0].host);
    else
        hki_append(out, "The network link between %s and %s", v->ends[0].host, v->ends[1].host);
    if (with_ranks)
        hki_append(out, is_host ? " (rank %u)" : " (ranks %u and %u)", v->ends[0].rank,
                   v->ends[1].rank);
}

static void append_uplink(hki_writer *out, const hk_path_verdict *v)
{
    hki_append(out, "The uplink %s", v->sites == 1 ? "of" : "between");
    for (uint32_t i = 0; i < v->sites; i++) {
        const char *name = hk_path_site_name(&v->ends[i]);
        hki_append(out, "%s %s %s", i ? " and" : "", *name ? "site" : "the site of",
                   *name ? name : v->ends[i].host);
    }
}

void hki_path_verdict_of(const hk_flight_path *const *paths, size_t n, int is_past,
                         hk_path_verdict *v)
{
    const hk_flight_path *worst = worst_path(paths, n);
    const bool is_uplink = crosses_uplink(worst);
    bool all_from = is_shared(paths, n, worst, &worst->from, is_uplink ? SITES : ALL_HOSTS);
    bool all_to = is_shared(paths, n, worst, &worst->to, is_uplink ? SITES : ALL_HOSTS);
    const bool has_others = !all_from && !all_to;
    if (has_others && !is_uplink) { /* an uplink may be slow as well */
        all_from = is_shared(paths, n, worst, &worst->from, HOSTS_WITHIN_SITES);
        all_to = is_shared(paths, n, worst, &worst->to, HOSTS_WITHIN_SITES);
    }
    const bool is_single = all_from != all_to;
    const bool is_ascending = is_uplink ? worst->from.site < worst->to.site
                                        : worst->from.rank < worst->to.rank;
    const bool from_first = is_single ? all_from : is_ascending;
    *v = (hk_path_verdict){.fault = worst->fault, .ends = {from_first ? worst->from : worst->to}};
    if (is_uplink || !is_single) v->ends[1] = from_first ? worst->to : worst->from;
    hki_writer summary = {v->summary, sizeof v->summary, 0};
    if (is_uplink) {
        v->sites = is_single ? 1 : 2;
        append_uplink(&summary, v);
    } else { /* cloned machines can share a name */
        append_link(&summary, v, is_single, !strcmp(worst->from.host, worst->to.host));
    }
    append_evidence(&summary, worst, is_past);
    if (has_others)
        hki_append(&summary, ". Other pairs of %s are affected too", is_uplink ? "sites" : "hosts");
    append_remedy(&(hki_writer){v->remedy, sizeof v->remedy, 0}, worst, is_uplink);
}

bool hki_path_verdict(const hki_recorder *r, hk_path_verdict *v)
{
    const hk_flight_path *faulty[HK_FLIGHT_PATHS];
    const uint64_t now_ns = hki_now_ns();
    size_t n = 0;
    for (size_t i = 0; r->record && i < HK_FLIGHT_PATHS; i++)
        if (hk_flight_path_is_faulty(&r->record->history.paths[i], now_ns))
            faulty[n++] = &r->record->history.paths[i];
    if (n) hki_path_verdict_of(faulty, n, false, v);
    return n;
}

bool hki_path_take_warning(hki_recorder *r)
{
    hk_path_verdict v;
    if (!hki_path_verdict(r, &v) || r->logged_faults >> v.fault & 1) return false;
    r->logged_faults |= 1U << v.fault;
    return true;
}

void hki_path_rearm_warning(hki_recorder *r)
{
    if (r->logged_faults && !hki_path_verdict(r, &(hk_path_verdict){0})) r->logged_faults = 0;
}

void hki_path_append(const hki_recorder *r, char *text, size_t capacity)
{
    hk_path_verdict v;
    if (hki_path_verdict(r, &v))
        hki_append(&(hki_writer){text, capacity, strlen(text)}, ". %s. %s", v.summary, v.remedy);
}

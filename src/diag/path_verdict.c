/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/path_verdict.h"

#include "base/wire.h"
#include "os/os.h"

#include <stdio.h>

void hki_path_sanitize(hk_flight_path *p)
{
    const hk_flight_path given = *p;
    hki_get_text((const uint8_t *)given.from.host, p->from.host, sizeof p->from.host);
    hki_get_text((const uint8_t *)given.to.host, p->to.host, sizeof p->to.host);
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

static void append_remedy(hki_writer *out, const hk_flight_path *p)
{
    char address[64];
    hki_address_unpack(p->address, address);
    const char *to = *address ? address : p->to.host, *from = p->from.host;
    const int header_bytes = strchr(address, ':') ? 48 : 28; /* IP and ICMP */
    if (p->fault == HK_PATH_SLOW)
        hki_append(out,
                   "To confirm, run `iperf3 -s` on %s and `iperf3 -c %s` on %s. Look for other "
                   "traffic, shaping (`tc qdisc`) and the negotiated speed (`ethtool`)",
                   p->to.host, to, from);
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

void hk_tool_path_verdict(const hk_flight_path *const *paths, size_t n, int is_past,
                          hk_path_verdict *v)
{
    const hk_flight_path *worst = *paths;
    for (size_t i = 0; i < n; i++)
        if (paths[i]->fault > worst->fault) worst = paths[i];
    bool all_from = true, all_to = true;
    for (size_t i = 0; i < n; i++) {
        if (worst->fault >= HK_PATH_MTU && paths[i]->fault < HK_PATH_MTU) continue;
        all_from &= touches(paths[i], &worst->from);
        all_to &= touches(paths[i], &worst->to);
    }
    const bool is_host = all_from != all_to;
    const bool from_first = is_host ? all_from : worst->from.rank < worst->to.rank;
    *v = (hk_path_verdict){.fault = worst->fault, .ends = {from_first ? worst->from : worst->to}};
    hki_writer summary = {v->summary, sizeof v->summary, 0};
    if (is_host) {
        hki_append(&summary, "The network link of %s", v->ends[0].host);
    } else {
        v->ends[1] = from_first ? worst->to : worst->from;
        hki_append(&summary, "The network link between %s and %s", v->ends[0].host,
                   v->ends[1].host);
    }
    if (!strcmp(worst->from.host, worst->to.host)) /* cloned machines can share a name */
        hki_append(&summary, is_host ? " (rank %u)" : " (ranks %u and %u)", v->ends[0].rank,
                   v->ends[1].rank);
    append_evidence(&summary, worst, is_past);
    if (!all_from && !all_to) hki_append(&summary, ". Other pairs of hosts are affected too");
    append_remedy(&(hki_writer){v->remedy, sizeof v->remedy, 0}, worst);
}

bool hki_path_verdict(const hki_recorder *r, hk_path_verdict *v)
{
    const hk_flight_path *faulty[HK_FLIGHT_PATHS];
    const uint64_t now_ns = hki_now_ns();
    size_t n = 0;
    for (size_t i = 0; r->record && i < HK_FLIGHT_PATHS; i++)
        if (hk_flight_path_is_faulty(&r->record->history.paths[i], now_ns))
            faulty[n++] = &r->record->history.paths[i];
    if (n) hk_tool_path_verdict(faulty, n, false, v);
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

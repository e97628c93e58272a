/* SPDX-License-Identifier: Apache-2.0
 * Checks what connects the hosts: reachability, link rates, sites, and unused networks and RDMA
 * ports.
 *
 * The bandwidth check leaves out RDMA links, and a host that is alone in its site. From a round
 * trip of 10 ms on, a low rate is no problem by itself: TCP may still be speeding up when the probe
 * ends. */
#include "doctor.h"

#include <string.h>

enum {
    FASTER = 2,              /* the factor from which a difference in rate is a problem */
    FASTER_THAN_PEER = 4,    /* the same between two measurements, which are both noisy */
    CPU_BOUND_MB_PER_S = 625 /* from here on, the one rank of a probe may be the limit */
};

/* ---- Reachability */

static bool lists(const doctor_result *result, uint32_t rank)
{
    for (uint32_t i = 0; i < result->unreachable && i < DOCTOR_NAMED; i++)
        if (result->unreachable_ranks[i] == rank) return true;
    return false;
}

static void report_pairs(const doctor_job *job, checklist_item *item)
{
    char pairs[CHECKLIST_TEXT - 64] = "";
    hki_writer out = {pairs, sizeof pairs, 0};
    uint32_t n = 0;
    for (uint32_t r = 0; r < job->self.ranks; r++)
        for (uint32_t i = 0; i < job->results[r].unreachable && i < DOCTOR_NAMED; i++) {
            const uint32_t peer = job->results[r].unreachable_ranks[i];
            if ((peer < r && lists(&job->results[peer], r)) || ++n > DOCTOR_NAMED) continue;
            hki_append(&out, "%s%s and %s", out.len ? "; " : "", doctor_rank_text(job, r).s,
                       doctor_rank_text(job, peer).s);
        }
    checklist_set(item, CHECKLIST_PROBLEM, "no data passes between %s%s", pairs,
                  n > DOCTOR_NAMED ? "; and more pairs" : "");
}

void doctor_check_reachability(const doctor_job *job, checklist_item *item)
{
    const hk_path_fault telling = doctor_failed(job, job->results) ? HK_PATH_MTU : HK_PATH_LOSSY;
    for (const doctor_result *r = job->results; r < job->results + job->self.ranks; r++) {
        if (r->network.fault != telling) continue;
        checklist_set(item, CHECKLIST_PROBLEM, "%s", r->network.summary);
        return checklist_remedy(item, "%s", r->network.remedy);
    }
    if (!doctor_failed(job, job->results)) {
        char latency[64] = "";
        if (job->round_trip_us)
            snprintf(latency, sizeof latency, "; the longest round trip is %.*f ms",
                     job->round_trip_us < 1000 ? 3 : 1, job->round_trip_us / 1e3);
        checklist_set(item, CHECKLIST_OK,
                      "%u rank%s on %u host%s connected and completed an all_reduce%s",
                      job->self.ranks, job->self.ranks > 1 ? "s" : "", job->nhosts,
                      job->nhosts > 1 ? "s" : "", latency);
        return;
    }
    const doctor_result *first = NULL;
    for (const doctor_result *r = job->results; r < job->results + job->self.ranks; r++)
        if (*r->error && (!first || r->failed_after_us < first->failed_after_us)) first = r;
    if (first)
        checklist_set(item, CHECKLIST_PROBLEM, "%s failed: %s",
                      doctor_rank_text(job, (uint32_t)(first - job->results)).s, first->error);
    else
        report_pairs(job, item);
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const char *peer = job->results[r].failed_dial;
        if (!*peer || (first && first != &job->results[r])) continue;
        checklist_remedy(item, "let rank %u connect to %s", r, peer);
        return;
    }
    const char *remedy = "let the hosts connect to each other's ephemeral TCP ports, or open a "
                         "range and set HOCKET_PORT_RANGE. Also check HOCKET_SOCKET_IFNAME, the "
                         "routes, and that all interfaces have the same MTU";
    if (job->facts->process.rdma)
        remedy = "run once without HOCKET_TRANSPORT=ib to rule out TCP, then check that the ports "
                 "that HOCKET_IB_HCA allows are on one fabric";
    if (first && !first->routes.shared_ranks)
        remedy = "no communicator can be created: correct this setting or limit, and give all "
                 "ranks the same HOCKET_ variables";
    checklist_remedy(item, "%s", remedy);
}

/* ---- Rates */

bool doctor_skip_unconnected(const doctor_job *job, checklist_item *item)
{
    if (job->nhosts > 1 && !doctor_failed(job, job->results)) return false;
    checklist_set(item, CHECKLIST_SKIPPED, "%s",
                  job->nhosts == 1 ? "the job has one host" : "the hosts are not connected");
    return true;
}

/* Skips the item unless the links were measured. */
static bool skip_unmeasured(const doctor_job *job, checklist_item *item)
{
    if (doctor_skip_unconnected(job, item)) return true;
    const char *why = NULL;
    if (job->facts->process.rdma)
        why = "RDMA links are not probed: see `hocket perf send_recv --matrix`";
    else if (!doctor_slowest_mb_per_s(job) && job->round_trip_us)
        why = "the probe gave no rate: measure with `hocket perf all_reduce -b 64M -e 64M`";
    else if (!doctor_slowest_mb_per_s(job))
        why = "no link was measured: hosts share a machine, or the probe failed";
    if (why) checklist_set(item, CHECKLIST_SKIPPED, "%s", why);
    return why != NULL;
}

static double nominal_of(const doctor_job *job, const doctor_host *host)
{
    const uint64_t given = job->facts[host->leader].given_link;
    const hki_subnet *used = doctor_used_network(job, host);
    if (given) return (double)given / 1e6;
    return used ? used->nominal_mb_per_s : 0;
}

/* Returns the most that all ranks of a host may achieve together over TCP. */
static double capacity_of(const doctor_job *job, const doctor_host *host)
{
    const double rate = host->mb_per_s, nominal = nominal_of(job, host);
    if (rate < CPU_BOUND_MB_PER_S) return rate;
    return nominal > rate && nominal < rate * host->ranks ? nominal : rate * host->ranks;
}

static doctor_text link_text(const doctor_job *job, const doctor_host *host)
{
    const hki_subnet *used = doctor_used_network(job, host);
    doctor_text text;
    snprintf(text.s, sizeof text.s, "%s of %.100s", used ? used->interface : "the link",
             doctor_rank_text(job, host->leader).s);
    return text;
}

static const char slow_link[] = "check the path for a slower hop, such as a rack's uplink "
                                "(HOCKET_SITE), for other traffic, packet loss "
                                "(`ip -s link`) and shaping (`tc qdisc`, HOCKET_PACE). "
                                "If the rate is what it should be, compress: "
                                "docs/guides/slow-networks.md";

/* Links are probed within each site. A host that is alone there has the rate of another. */
static bool is_probed(const doctor_job *job, const doctor_host *host)
{
    return !job->nsites || job->sites[host->site].hosts > 1;
}

/* Reports a host whose link is slower than that of another, by nominal or by measured rates. */
static bool report_slow_host(const doctor_job *job, bool nominal, checklist_item *item)
{
    const doctor_host *slowest = NULL, *fastest = NULL;
    double low = 0, high = 0;
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        const double rate = nominal ? nominal_of(job, host) : host->mb_per_s;
        if (!nominal && !is_probed(job, host)) continue;
        if (rate > 0 && (!slowest || rate < low)) {
            slowest = host;
            low = rate;
        }
        if (rate > high) {
            fastest = host;
            high = rate;
        }
    }
    if (!slowest || !fastest || high < (nominal ? FASTER : FASTER_THAN_PEER) * low) return false;
    checklist_set(item, CHECKLIST_PROBLEM, "%s %s %s, but %s %s", link_text(job, slowest).s,
                  nominal ? "has a nominal rate of" : "achieves", doctor_rate_text(low).s,
                  link_text(job, fastest).s, doctor_rate_text(high).s);
    checklist_remedy(item, "the slowest link paces the job: leave that host out, or %s",
                     nominal ? "check its cable and negotiated speed (`ethtool`)" : slow_link);
    return true;
}

bool doctor_nominal_rates_differ(const doctor_job *job)
{
    return report_slow_host(job, true, &(checklist_item){0});
}

void doctor_check_bandwidth(const doctor_job *job, checklist_item *item)
{
    if (skip_unmeasured(job, item) || report_slow_host(job, true, item)) return;
    const doctor_host *worst = NULL, *slowest = job->hosts;
    double share = 0;
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        const double nominal = nominal_of(job, host);
        if (!is_probed(job, host)) continue;
        if (host->mb_per_s < slowest->mb_per_s || !is_probed(job, slowest)) slowest = host;
        if (nominal <= 0 || (worst && capacity_of(job, host) / nominal >= share)) continue;
        worst = host;
        share = capacity_of(job, host) / nominal;
    }
    if (job->round_trip_us >= DOCTOR_LONG_ROUND_TRIP_US && share * FASTER < 1)
        return checklist_set(
            item, CHECKLIST_SKIPPED,
            "%s achieves at least %s. With this round trip, TCP may need longer than the "
            "probe to fill it",
            link_text(job, slowest).s, doctor_rate_text(slowest->mb_per_s).s);
    if (!worst) {
        if (report_slow_host(job, false, item)) return;
        checklist_set(
            item, CHECKLIST_SKIPPED,
            "%s achieves %s. It is virtual or states no speed: give --link-rate to compare",
            link_text(job, slowest).s, doctor_rate_text(slowest->mb_per_s).s);
        return;
    }
    const double nominal = nominal_of(job, worst);
    const bool low = share * FASTER < 1, cpu_bound = worst->mb_per_s >= CPU_BOUND_MB_PER_S;
    if (low && share * FASTER >= 1 - job->cpu_wait_percent / 100.0)
        return checklist_set(
            item, CHECKLIST_SKIPPED,
            "%s achieves %s, %.0f %% of the nominal %s, but a rank waited for a CPU %u %% "
            "of the time: repeat on idle hosts",
            link_text(job, worst).s, doctor_rate_text(worst->mb_per_s).s,
            100 * worst->mb_per_s / nominal, doctor_rate_text(nominal).s, job->cpu_wait_percent);
    checklist_set(item, low ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "%s achieves %s, %.0f %% of the nominal %s%s", link_text(job, worst).s,
                  doctor_rate_text(worst->mb_per_s).s, 100 * worst->mb_per_s / nominal,
                  doctor_rate_text(nominal).s,
                  cpu_bound && worst->ranks > 1 ? ", with one of its ranks" : "");
    if (low && doctor_encryption_limits(job))
        checklist_remedy(item, "encryption limits it: see the check `security`");
    else if (low)
        checklist_remedy(item, "%s%s",
                         cpu_bound ? "one rank's CPU may be the limit: start more ranks per host, "
                                     "or use RDMA, which is not encrypted. Otherwise "
                                   : "",
                         slow_link);
}

void doctor_check_network(const doctor_job *job, checklist_item *item)
{
    if (skip_unmeasured(job, item)) return;
    const hki_subnet *used = doctor_used_network(job, job->hosts);
    const uint32_t rate = doctor_slowest_mb_per_s(job);
    if (!used) return checklist_set(item, CHECKLIST_SKIPPED, "the interface in use is not known");
    if (!job->fastest)
        return checklist_set(
            item, CHECKLIST_OK, "the job uses %s (%s); %s", used->subnet, used->interface,
            job->other_networks ? "the other common subnets do not connect all hosts"
                                : "the hosts have no other subnet in common");
    const bool faster = job->fastest_mb_per_s >= (double)FASTER * rate;
    checklist_set(item, faster ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "the job uses %s (%s) at %s; %s (%s) achieves %s", used->subnet, used->interface,
                  doctor_rate_text(rate).s, job->fastest->subnet, job->fastest->interface,
                  doctor_rate_text(job->fastest_mb_per_s).s);
    if (faster)
        checklist_remedy(item, "set HOCKET_SOCKET_IFNAME=%s on all ranks", job->fastest->subnet);
}

void doctor_check_slow_start(const doctor_job *job, checklist_item *item)
{
    if (job->round_trip_us < DOCTOR_LONG_ROUND_TRIP_US)
        return checklist_set(item, CHECKLIST_SKIPPED, "no round trip of %d ms or more was measured",
                             DOCTOR_LONG_ROUND_TRIP_US / 1000);
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        if (!job->facts[host->leader].slow_start_after_idle) continue;
        checklist_set(
            item, CHECKLIST_PROBLEM,
            "on %s, TCP repeats its slow start after each pause of 0.2 s or more, which costs "
            "several round trips of %.1f ms",
            doctor_rank_text(job, host->leader).s, job->round_trip_us / 1e3);
        checklist_remedy(item, "run `sysctl net.ipv4.tcp_slow_start_after_idle=0` on all hosts");
        return;
    }
    checklist_set(item, CHECKLIST_OK,
                  "all hosts have slow start after a pause turned off, or default to BBR");
}

/* ---- Sites */

/* Appends "rack0 (a, b): uplink 96 Mbit/s, round trip 4.1 ms". */
static void describe_site(const doctor_job *job, uint32_t s, hki_writer *out)
{
    const doctor_site *site = &job->sites[s];
    uint32_t named = 0;
    if (*site->id.name)
        hki_append(out, "%s", site->id.name);
    else
        hki_append(out, "site %u", s);
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        if (host->site != s || named == DOCTOR_NAMED || (named && out->len > 80)) continue;
        hki_append(out, "%s%s", named++ ? ", " : " (", job->versions[host->leader].host);
    }
    if (named < site->hosts) hki_append(out, " and %u more", site->hosts - named);
    hki_append(out, ")");
    if (site->mb_per_s > 0)
        hki_append(out, ": uplink %s, round trip %.*f ms", doctor_rate_text(site->mb_per_s).s,
                   site->round_trip_us < 1000 ? 3 : 1, site->round_trip_us / 1e3);
}

void doctor_check_sites(const doctor_job *job, checklist_item *item)
{
    if (!job->nsites && doctor_skip_unconnected(job, item)) return;
    if (!job->nsites)
        return checklist_set(item, CHECKLIST_SKIPPED,
                             "the hosts are all in one site, or each in its own");
    enum { ENDING_BYTES = 128 };
    const bool is_declared = job->sites->id.is_declared;
    hki_writer out = {item->measured, sizeof item->measured, 0};
    hki_append(&out, "%u %s", job->nsites, is_declared ? "declared" : "detected");
    uint32_t listed = 0, slowest = 0;
    for (uint32_t s = 0; s < job->nsites; s++) {
        char text[CHECKLIST_TEXT] = "";
        describe_site(job, s, &(hki_writer){text, sizeof text, 0});
        if (job->sites[s].mb_per_s < job->sites[slowest].mb_per_s) slowest = s;
        if (listed == s && out.len + strlen(text) + ENDING_BYTES < CHECKLIST_TEXT)
            hki_append(&out, "%s %s", listed++ ? ";" : ":", text);
    }
    if (listed < job->nsites) hki_append(&out, "; and %u more", job->nsites - listed);
    if (job->sites[slowest].mb_per_s <= 0) {
        hki_append(&out, "; not all uplinks were measured");
    } else if (slowest >= listed) {
        hki_append(&out, "; the slowest uplink has %s",
                   doctor_rate_text(job->sites[slowest].mb_per_s).s);
        if (*job->sites[slowest].id.name) hki_append(&out, " (%s)", job->sites[slowest].id.name);
    }
    if (!is_declared)
        checklist_remedy(item, "set HOCKET_SITE on all ranks, to auto or to the name of each "
                               "host's site. Sums then cross each uplink once, and their bits "
                               "depend on the sites");
}

/* ---- RDMA */

static void check_selected_ports(const doctor_job *job, checklist_item *item)
{
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const doctor_rdma_port *used = &job->facts[r].selected_port;
        const doctor_rdma_port *fastest = &job->facts[r].fastest_port;
        if (!*used->name) {
            checklist_set(item, CHECKLIST_PROBLEM, "%s has no usable RDMA port",
                          doctor_rank_text(job, r).s);
            checklist_remedy(item, "`hocket info rdma` there says why; or unset HOCKET_TRANSPORT");
            return;
        }
        if (!used->mb_per_s || fastest->mb_per_s < (double)FASTER * used->mb_per_s) continue;
        checklist_set(item, CHECKLIST_PROBLEM, "%s uses %s at %s, but %s has %s",
                      doctor_rank_text(job, r).s, used->name, doctor_rate_text(used->mb_per_s).s,
                      fastest->name, doctor_rate_text(fastest->mb_per_s).s);
        checklist_remedy(item, "set HOCKET_IB_HCA==%s there, if all hosts are on that fabric",
                         fastest->name);
        return;
    }
    checklist_set(item, CHECKLIST_OK, "in use: rank 0 has %s at %s", job->facts->selected_port.name,
                  doctor_rate_text(job->facts->selected_port.mb_per_s).s);
}

void doctor_check_rdma(const doctor_job *job, checklist_item *item)
{
    if (job->facts->process.rdma) return check_selected_ports(job, item);
    if (skip_unmeasured(job, item)) return;
    uint32_t rank = 0; /* with the slowest port */
    double tcp = capacity_of(job, job->hosts);
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        if (job->facts[host->leader].fastest_port.mb_per_s < job->facts[rank].fastest_port.mb_per_s)
            rank = host->leader;
        if (capacity_of(job, host) < tcp) tcp = capacity_of(job, host);
    }
    const doctor_rdma_port *port = &job->facts[rank].fastest_port;
    if (!port->mb_per_s)
        return checklist_set(item, CHECKLIST_OK, "%s has no active RDMA adapter",
                             doctor_rank_text(job, rank).s);
    const bool is_private = !strcmp(job->self.security, "private");
    const bool faster = !is_private && port->mb_per_s >= FASTER * tcp;
    checklist_set(item, faster ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "every host has an unused RDMA port of at least %s (%s)%s; TCP achieves up to %s",
                  doctor_rate_text(port->mb_per_s).s, port->name,
                  is_private ? ", which cannot encrypt" : "", doctor_rate_text(tcp).s);
    if (faster)
        checklist_remedy(
            item,
            "set HOCKET_TRANSPORT=ib and `ulimit -l unlimited` on all ranks, "
            "and compare with `hocket perf all_reduce`%s",
            job->cipher ? ". RDMA gives up encryption, so use it only on a trusted network" : "");
}

/* ---- Threads */

enum {
    LIMITED_PERCENT = 75,
    LEAST_CPUS = 4, /* below which HOCKET_THREADS=auto gives one thread */
    MAX_THREADS = 16
};

void doctor_check_cpu_limit(const doctor_job *job, checklist_item *item)
{
    const doctor_thread_load *load = &job->busiest;
    if (!load->threads)
        return checklist_set(item, CHECKLIST_SKIPPED,
                             "no TCP link was measured that is fast enough to keep a core busy");
    const bool is_limited = load->busy_percent >= LIMITED_PERCENT;
    const bool has_cpus = load->cpus >= LEAST_CPUS && load->cpus / 2 >= load->threads &&
                          load->threads <= MAX_THREADS / 2;
    checklist_set(item, is_limited && has_cpus ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "%s sends %s in a large all_reduce, with %u thread%s at %u %% load: %s",
                  doctor_rank_text(job, load->rank).s, doctor_rate_text(load->mb_per_s).s,
                  load->threads, load->threads == 1 ? "" : "s", load->busy_percent,
                  is_limited ? "its CPU is the limit, not the link" : "its CPU is not the limit");
    if (is_limited && has_cpus)
        checklist_remedy(item, "set HOCKET_THREADS=%u: the rank has %u CPUs", 2 * load->threads,
                         load->cpus);
    else if (is_limited)
        checklist_remedy(item, "more threads need more CPUs per rank: it has %u", load->cpus);
}

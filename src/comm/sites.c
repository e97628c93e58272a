/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/sites.h"

#include "base/rank_set.h"
#include "bootstrap/launchers/launcher_env.h"
#include "diag/log.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>

enum { ADDRESS_BYTES = 160, RANKS_TEXT = 120 };

/* The name of a rank's site, or its address in Slurm's topology: the switches from the top down,
 * and then the node, separated by dots. */
typedef struct site_address {
    char text[ADDRESS_BYTES];
    uint8_t switches;
} site_address;

typedef struct host_site {
    char name[ADDRESS_BYTES];
    uint32_t host;
} host_site;

/* A node's name may have dots, so the pattern tells how many switches there are. */
static site_address slurm_address(void)
{
    const char *text = HKI_LAUNCHER_ENV("SLURM_TOPOLOGY_ADDR"),
               *pattern = HKI_LAUNCHER_ENV("SLURM_TOPOLOGY_ADDR_PATTERN");
    site_address a = {0};
    if (!text || !pattern || strlen(text) >= sizeof a.text) return a;
    snprintf(a.text, sizeof a.text, "%s", text);
    for (; (pattern = strchr(pattern, '.')) && (text = strchr(text, '.')); pattern++, text++)
        a.switches++;
    return text ? a : (site_address){0};
}

uint32_t hki_site_flags(const hki_settings *s)
{
    const uint32_t slurm = slurm_address().switches ? HKI_SITE_SLURM : 0;
    if (!*s->site) return slurm;
    if (hki_name_is(s->site, "auto")) return HKI_SITE_AUTO | slurm;
    if (hki_name_is(s->site, "off")) return HKI_SITE_OFF;
    if (hki_is_on(s->site)) return HKI_SITE_SWITCH | HKI_SITE_AUTO | slurm;
    return hki_is_off(s->site) ? HKI_SITE_SWITCH | HKI_SITE_OFF : HKI_SITE_NAMED;
}

/* Racks may be numbered from 0. So a switch's value is a name, if another rank has another one. */
static void resolve_switches(hki_link_report *all, uint32_t ranks)
{
    uint32_t any = 0;
    for (uint32_t r = 0; r < ranks; r++)
        if (all[r].flags & (HKI_SITE_SWITCH | HKI_SITE_NAMED)) any |= all[r].flags;
    if (!(any & HKI_SITE_NAMED) && !((any & HKI_SITE_AUTO) && (any & HKI_SITE_OFF))) return;
    for (uint32_t r = 0; r < ranks; r++)
        if (all[r].flags & HKI_SITE_SWITCH)
            all[r].flags = (all[r].flags & ~(HKI_SITE_AUTO | HKI_SITE_OFF)) | HKI_SITE_NAMED;
}

static void list_ranks(const hki_link_report *all, uint32_t ranks, uint32_t flag, bool has_flag,
                       char text[RANKS_TEXT])
{
    hki_rank_set set = {0};
    for (uint32_t r = 0; r < ranks; r++)
        if (has_flag == ((all[r].flags & flag) != 0)) hki_rank_set_add(&set, r);
    hki_writer out = {text, RANKS_TEXT, 0};
    hki_append(&out, "rank%s ", set.count > 1 ? "s" : "");
    hki_rank_set_text(&set, &out);
}

static hk_status reject_mixed(const hki_link_report *all, uint32_t ranks, uint32_t flag,
                              char text[HKI_LINKS_TEXT])
{
    char with[RANKS_TEXT], without[RANKS_TEXT];
    list_ranks(all, ranks, flag, true, with);
    list_ranks(all, ranks, flag, false, without);
    snprintf(text, HKI_LINKS_TEXT,
             "HOCKET_SITE is %s on %s, but not on %s: name a site on all ranks, set auto on all, "
             "or unset it on all",
             flag == HKI_SITE_AUTO ? "auto" : "a site's name", with, without);
    return HK_BOOT;
}

static int by_name(const void *a, const void *b)
{
    const host_site *x = a, *y = b;
    const int order = strverscmp(x->name, y->name);
    return order ? order : (x->host > y->host) - (x->host < y->host);
}

/* Sorts the hosts by the first `levels` parts of their addresses. Returns how many names differ. */
static uint32_t sort_hosts(const hki_layout *l, const site_address *address, uint32_t levels,
                           host_site *sorted)
{
    for (uint32_t h = 0; h < l->hosts; h++) {
        const char *text = address[hki_layout_first_rank(l, h)].text;
        int n = 0;
        for (uint32_t dots = 0; text[n] && (dots += text[n] == '.') < levels;)
            n++;
        snprintf(sorted[h].name, ADDRESS_BYTES, "%.*s", n, text);
        sorted[h].host = h;
    }
    qsort(sorted, l->hosts, sizeof *sorted, by_name);
    uint32_t names = 1;
    for (uint32_t i = 1; i < l->hosts; i++)
        names += strcmp(sorted[i].name, sorted[i - 1].name) != 0;
    return names;
}

/* Slurm's sites are in the order of their addresses, so that a ring crosses the higher switches
 * least often. Others are in rank order, so that no bit depends on their names. */
static void assign(hk_comm *comm, const host_site *sorted, bool in_sorted_order)
{
    const hki_layout *l = comm->layout;
    for (uint32_t i = 0, first = 0; i < l->hosts; i++) {
        if (strcmp(sorted[i].name, sorted[first].name) != 0) first = i;
        const char *name = sorted[i].name;
        name += strlen(name) - hki_min(strlen(name), HKI_SITE_BYTES - 1); /* the lowest levels */
        for (uint32_t m = l->first[sorted[i].host]; m < l->first[sorted[i].host + 1]; m++) {
            hki_peer *p = comm->routes.peers[l->member[m]];
            p->site = in_sorted_order ? first : sorted[first].host;
            snprintf(p->site_name, sizeof p->site_name, "%.63s", name);
        }
    }
}

/* A launcher that copies its environment gives all machines the address of one node. */
static bool is_copied(const hk_comm *comm, const host_site *sorted)
{
    const hki_layout *l = comm->layout;
    for (uint32_t i = 1; i < l->hosts; i++)
        if (!strcmp(sorted[i].name, sorted[i - 1].name) &&
            comm->routes.peers[hki_layout_first_rank(l, sorted[i].host)]->machine !=
                comm->routes.peers[hki_layout_first_rank(l, sorted[i - 1].host)]->machine)
            return true;
    return false;
}

static bool is_one_site(const hk_comm *comm)
{
    for (uint32_t r = 1; r < comm->layout->ranks; r++)
        if (comm->routes.peers[r]->site != comm->routes.peers[0]->site) return false;
    return true;
}

/* Takes the lowest level that puts several hosts together. If it puts all together, round trips may
 * still tell them apart. */
static void assign_by_topology(hk_comm *comm, const site_address *address, host_site *sorted)
{
    const hki_layout *l = comm->layout;
    uint32_t levels = UINT8_MAX, sites = l->hosts;
    for (uint32_t r = 0; r < l->ranks; r++)
        levels = (uint32_t)hki_min(levels, address[r].switches);
    sort_hosts(l, address, UINT32_MAX, sorted);
    if (is_copied(comm, sorted)) return;
    while (levels && (sites = sort_hosts(l, address, levels, sorted)) == l->hosts)
        levels--;
    if (sites > 1 || is_one_site(comm) || !comm->peer_block->hop_ns) assign(comm, sorted, true);
}

static hk_status assign_by_name(hk_comm *comm, const site_address *address, host_site *sorted,
                                char text[HKI_LINKS_TEXT])
{
    const hki_layout *l = comm->layout;
    for (uint32_t r = 0; r < l->ranks; r++) {
        const uint32_t first = hki_layout_first_rank(l, l->host[r]);
        if (!strcmp(address[r].text, address[first].text)) continue;
        snprintf(text, HKI_LINKS_TEXT,
                 "ranks %u and %u share a host, but HOCKET_SITE is '%.63s' and '%.63s': give all "
                 "ranks of a host the same name",
                 first, r, address[first].text, address[r].text);
        return HK_BOOT;
    }
    const hki_peer *own = comm->routes.peers[comm->routes.shape.rank];
    if (sort_hosts(l, address, UINT32_MAX, sorted) == 1 && own->latency_ns &&
        !comm->routes.shape.rank)
        HKI_LOG(
            WARN, INIT, 0,
            "HOCKET_SITE is '%s' on all hosts, but some are %.1f ms apart. Nothing is compressed "
            "within a site: give each site its own name, or set auto",
            comm->settings.site, own->latency_ns / 5e5);
    assign(comm, sorted, false);
    return HK_OK;
}

static hk_status exchange_addresses(hk_comm *comm, hki_handshake *h, bool is_named,
                                    char text[HKI_LINKS_TEXT])
{
    site_address own = is_named ? (site_address){0} : slurm_address();
    for (size_t i = 0; is_named && comm->settings.site[i]; i++) {
        const char c = comm->settings.site[i];
        own.text[i] = isascii(c) && isupper(c) ? (char)(c - 'A' + 'a') : c;
    }
    site_address *all = hki_alloc(h->ranks * sizeof *all);
    host_site *sorted = all ? hki_alloc(comm->layout->hosts * sizeof *sorted) : NULL;
    hk_status status = sorted ? hki_peers_all_gather(h, &own, all, sizeof own, text)
                              : hki_no_memory(text);
    for (uint32_t r = 0; !status && r < h->ranks; r++)
        all[r].text[ADDRESS_BYTES - 1] = 0;
    hki_lock_take(&comm->engine->lock); /* the progress thread reads the peers */
    if (!status && is_named) status = assign_by_name(comm, all, sorted, text);
    if (!status && !is_named) assign_by_topology(comm, all, sorted);
    hki_lock_give(&comm->engine->lock);
    hki_free(all);
    hki_free(sorted);
    return status;
}

hk_status hki_sites_find(hk_comm *comm, hki_handshake *h, hki_link_report *all,
                         char text[HKI_LINKS_TEXT])
{
    resolve_switches(all, h->ranks);
    uint32_t any = 0, each = UINT32_MAX;
    for (uint32_t r = 0; r < h->ranks; r++) {
        any |= all[r].flags;
        each &= all[r].flags;
    }
    if (any & ~each & HKI_SITE_NAMED) return reject_mixed(all, h->ranks, HKI_SITE_NAMED, text);
    if (any & ~each & HKI_SITE_AUTO) return reject_mixed(all, h->ranks, HKI_SITE_AUTO, text);
    const bool is_declared = each & (HKI_SITE_NAMED | HKI_SITE_AUTO), is_off = any & HKI_SITE_OFF;
    hki_lock_take(&comm->engine->lock);
    /* Without round trips, only a name tells that two hosts are close to each other. */
    for (uint32_t r = 0; (is_off || !comm->peer_block->hop_ns) && r < h->ranks; r++) {
        comm->routes.peers[r]->site = comm->layout->host[r];
        comm->routes.peers[r]->site_name[0] = 0;
    }
    hki_lock_give(&comm->engine->lock);
    const bool has_topology = (each & HKI_SITE_SLURM) && !is_off &&
                              comm->layout->hosts > (is_declared ? 1 : 2);
    const hk_status status = (each & HKI_SITE_NAMED) || has_topology
                                 ? exchange_addresses(comm, h, each & HKI_SITE_NAMED, text)
                                 : HK_OK;
    /* Equal round trips do not show that there is no uplink, so codecs still apply then. */
    comm->peer_block->declares_sites = is_declared &&
                                       (*comm->routes.peers[0]->site_name || !is_one_site(comm));
    return status;
}

uint32_t hki_site_of(hk_comm *comm, int rank, hki_site *site)
{
    const hki_layout *l = comm->layout;
    if (!l->sites || (uint32_t)rank >= l->ranks) return 0;
    *site = (hki_site){l->sites->host[l->host[rank]], l->declares_sites, ""};
    snprintf(site->name, sizeof site->name, "%s", comm->routes.peers[rank]->site_name);
    return l->sites->hosts;
}

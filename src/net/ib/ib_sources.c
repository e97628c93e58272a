/* SPDX-License-Identifier: Apache-2.0
 * Lists the ports, GIDs and partitions that the settings allow, or says why there is none. */
#include "net/ib/ib_sources.h"

#include "base/wire.h"
#include "os/network.h"
#include "os/os.h"

#include <stdlib.h>

typedef struct source_search {
    const hki_ib_filters *filters;
    hki_ib_sources *found;
    hki_network interfaces[256]; /* of this network namespace */
    size_t n_interfaces;
    bool own_only; /* a routable GID belongs to one of them */
    char *error;   /* why the last port would have no source */
} source_search;

static const char *unless_automatic(const char *name)
{
    const char *given = hki_env_text(name, NULL);
    return hki_name_is(given, "auto") || hki_name_is(given, "default") || !strcmp(given, "-1")
               ? NULL
               : given;
}

bool hki_ib_filters_read(hki_ib_filters *f, char error[160])
{
    *f = (hki_ib_filters){.hca = hki_env("HOCKET_IB_HCA"),
                          .gid_index = unless_automatic("HOCKET_IB_GID_INDEX"),
                          .addr_range = hki_env("HOCKET_IB_ADDR_RANGE"),
                          .pkey = unless_automatic("HOCKET_IB_PKEY")};
    if (!f->hca || hki_ib_filter_valid(f->hca)) return true;
    return hki_reject(error, 160,
                      "HOCKET_IB_HCA='%.30s' is invalid: write [^][=]NAME[:PORT],... such as "
                      "mlx5_0:1,mlx5_1",
                      f->hca);
}

/* ---- RoCE: one source for each GID */

uint8_t hki_ib_gid_flags(const hki_ib_gid *entry)
{
    static const uint8_t ipv4_prefix[12] = {[10] = 0xff, [11] = 0xff};
    const uint8_t *raw = entry->gid.raw;
    const bool ipv4 = !memcmp(raw, ipv4_prefix, sizeof ipv4_prefix);
    const bool link_local = ipv4 ? raw[12] == 169 && raw[13] == 254
                                 : raw[0] == 0xfe && (raw[1] & 0xc0) == 0x80;
    return (uint8_t)(HKI_IB_ROCE_V2 * entry->roce_v2 + HKI_IB_IPV4 * ipv4 +
                     HKI_IB_LINK_LOCAL * link_local);
}

static const hki_network *interface_of(const source_search *search, const hki_ib_source *s)
{
    for (size_t i = 0; i < search->n_interfaces; i++)
        if (!memcmp(search->interfaces[i].address, s->gid.gid.raw, sizeof s->gid.gid))
            return &search->interfaces[i];
    return NULL;
}

/* Containers that share a port see each other's GIDs. */
static void drop_foreign_gids(source_search *search)
{
    hki_ib_sources *list = search->found;
    size_t kept = 0;
    for (size_t i = 0; i < list->n; i++)
        if (!hki_ib_is_roce(&list->at[i].port) || interface_of(search, &list->at[i]))
            list->at[kept++] = list->at[i];
    list->n = kept;
    search->own_only = true;
}

static bool allows_gid(const hki_ib_filters *f, const hki_ib_source *s)
{
    if (f->addr_range && !hki_interface_passes(f->addr_range, "", s->gid.gid.raw)) return false;
    return !f->gid_index ||
           hki_parse_integer(f->gid_index, s->gid_index, s->gid_index, &(uint64_t){0});
}

static void add_gids(source_search *search, hki_ibv_context *context, hki_ib_source s)
{
    for (int i = 0; i < hki_ib_gid_count(&s.port); i++) {
        s.gid_index = (uint8_t)i;
        if (!hki_ib_read_gid(context, &s.port, i, &s.gid) || !allows_gid(search->filters, &s))
            continue;
        const hki_network *own = interface_of(search, &s);
        memcpy(s.network.address, s.gid.gid.raw, sizeof s.network.address);
        s.network.flags = hki_ib_gid_flags(&s.gid);
        /* Without an interface, assume the usual /24 or /64. */
        s.network.prefix_bits = s.network.flags & HKI_IB_IPV4 ? 120 : 64;
        if (own && own->bits) s.network.prefix_bits = (uint8_t)own->bits;
        if (own && !(s.network.flags & HKI_IB_LINK_LOCAL)) drop_foreign_gids(search);
        if (own || !search->own_only) hki_ib_sources_add(search->found, &s);
    }
}

/* ---- InfiniBand: one source for each partition */

/* Returns the key that "0x8012" names, as that of a full member; 0 for any other text. */
static uint16_t parse_key(const char *text)
{
    if (!text || strncasecmp(text, "0x", 2) != 0) return 0;
    char *end;
    const unsigned long key = strtoul(text, &end, 16);
    return *end || key > UINT16_MAX ? 0 : (uint16_t)(key | HKI_IB_FULL_MEMBER);
}

static void add_partitions(source_search *search, hki_ibv_context *context, hki_ib_source s)
{
    const char *given = search->filters->pkey;
    const uint16_t wanted = parse_key(given);
    const int end = given && !wanted ? s.pkey_index + 1 : s.port.attr.pkey_tbl_len;
    if (!hki_ib_read_gid(context, &s.port, 0, &s.gid)) return;
    memcpy(s.network.address, s.gid.gid.raw, 8);
    hki_put16(s.network.address + 8, s.port.attr.sm_lid);
    s.network.prefix_bits = 80;
    s.network.flags = HKI_IB_INFINIBAND;
    for (; s.pkey_index < end; s.pkey_index++) {
        s.network.pkey = hki_ib_read_pkey(context, &s.port, s.pkey_index);
        if (s.network.pkey && (!wanted || wanted == (s.network.pkey | HKI_IB_FULL_MEMBER)))
            hki_ib_sources_add(search->found, &s);
    }
    hki_reject(
        search->error, 160,
        "HOCKET_IB_PKEY=%.12s selects no partition of %s: see its pkeys in /sys/class/infiniband",
        given ? given : "auto", s.port.name);
}

/* ---- All ports */

static void add_port(source_search *search, const hki_ib_port *port)
{
    const char *pkey = search->filters->pkey;
    const uint64_t last = hki_max(port->attr.pkey_tbl_len, 1) - 1;
    uint64_t index = 0;
    if (pkey && !parse_key(pkey) && !hki_parse_integer(pkey, 0, last, &index)) {
        hki_reject(search->error, 160,
                   "HOCKET_IB_PKEY=%.12s is no partition key index of %s: use 0 to %d, or a key "
                   "such as 0x8012",
                   pkey, port->name, (int)last);
        return;
    }
    if (parse_key(pkey) && hki_ib_is_roce(port)) {
        if (!*search->error)
            hki_reject(search->error, 160, "%s is RoCE, without partitions: unset HOCKET_IB_PKEY",
                       port->name);
        return;
    }
    hki_ibv_context *context = hki_ib_open_port(port);
    if (!context) {
        hki_reject(search->error, 160, "cannot open %s: %s", port->name, strerror(errno));
        return;
    }
    const hki_ib_source source = {.port = *port,
                                  .network.mb_per_s = port->mb_per_s,
                                  .pkey_index = (uint16_t)index};
    (hki_ib_is_roce(port) ? add_gids : add_partitions)(search, context, source);
    hki_verbs_load()->close_device(context);
    if (!*search->error)
        hki_reject(search->error, 160, "%s has no GID: give its network interface an IP address",
                   port->name);
}

static void explain_no_port(const hki_ib_port *ports, size_t n, const char *filter, char error[160])
{
    char names[48] = "";
    hki_writer list = {names, sizeof names, 0};
    bool selects = false;
    for (size_t i = 0; i < n; i++)
        selects |= hki_ib_filter_selects(filter, &ports[i]);
    for (size_t i = 0; i < n; i++)
        if (!selects || hki_ib_filter_selects(filter, &ports[i]))
            hki_append(&list, "%s%s", list.len ? ", " : "", ports[i].name);
    if (list.len >= sizeof names) memcpy(names + sizeof names - 4, "...", 4);
    if (selects)
        hki_reject(error, 160, "no active port among %s: check the link and the subnet manager",
                   names);
    else
        hki_reject(error, 160, "HOCKET_IB_HCA=%.24s selects no port: name one of %s", filter,
                   names);
}

static bool search_ports(const hki_ib_port *ports, size_t n, const hki_ib_filters *filters,
                         hki_ib_sources *out, char error[160])
{
    source_search search = {.filters = filters, .found = out, .error = error};
    search.n_interfaces = hki_networks(search.interfaces, HKI_COUNT(search.interfaces));
    out->n = 0;
    *error = 0;
    for (const hki_ib_port *port = ports; port < ports + n; port++)
        if (port->attr.state == HKI_IBV_PORT_ACTIVE && hki_ib_filter_selects(filters->hca, port))
            add_port(&search, port);
    if (!*error) explain_no_port(ports, n, filters->hca, error);
    return out->n;
}

bool hki_ib_list_sources(const hki_ib_port *ports, size_t n, const hki_ib_filters *f,
                         hki_ib_sources *out, char error[160])
{
    if (search_ports(ports, n, f, out, error)) return true;
    /* Finds the setting that excludes all GIDs, and the best GID without it. */
    char text[160];
    hki_ib_filters fewer = *f;
    const hki_ib_source *best = out->at;
    fewer.gid_index = NULL;
    if (f->gid_index && search_ports(ports, n, &fewer, out, text)) {
        hki_address_unpack(best->gid.gid.raw, text);
        return hki_reject(error, 160,
                          "HOCKET_IB_GID_INDEX=%.12s is no GID of %s: unset it, or use %d (%s)",
                          f->gid_index, best->port.name, best->gid_index, text);
    }
    fewer.addr_range = NULL;
    if (!f->addr_range || !search_ports(ports, n, &fewer, out, text)) return false;
    hki_address_unpack(best->gid.gid.raw, text);
    return hki_reject(error, 160,
                      "HOCKET_IB_ADDR_RANGE=%.24s has no GID of %s: give the subnet of %s",
                      f->addr_range, best->port.name, text);
}

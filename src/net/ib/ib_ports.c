/* SPDX-License-Identifier: Apache-2.0
 * Lists RDMA ports through libibverbs and sysfs, and selects among them. */
#include "net/ib/ib_ports.h"

#include "os/numa.h"
#include "os/os.h"

#include <stdlib.h>

enum { PATH_BYTES = 320 };

/* ---- Listing */

static void read_sysfs(hki_ib_port *port)
{
    char path[PATH_BYTES];
    hki_cpu_set cpus;
    /* "2.5 Gb/sec (1X SDR)". Unlike %f, this does not depend on the locale. */
    unsigned gbit = 0, tenths = 0;
    snprintf(path, sizeof path, "%s/ports/%u/rate", port->sysfs, port->number);
    hki_file_scan(path, "%5u.%1u", &gbit, &tenths);
    port->mb_per_s = (10 * gbit + tenths) * 100 / 8;
    snprintf(path, sizeof path, "%s/device/numa_node", port->sysfs);
    if (hki_file_scan(path, "%d", &port->numa_node) != 1) port->numa_node = -1;
    hki_cpu_set_allowed(&cpus);
    port->distance = hki_numa_distance(HKI_NUMA_FOLDER, port->numa_node, &cpus);
}

/* Appends a device's ports, and returns 0 or an errno value. */
static int list_device(const hki_verbs *verbs, hki_ibv_device *device, hki_ib_port *ports,
                       size_t *n)
{
    hki_ibv_context *context = verbs->open_device(device);
    if (!context) return errno ? errno : EIO;
    hki_ibv_device_attr attr = {0};
    const int error = verbs->query_device(context, &attr);
    for (unsigned k = 1; !error && k <= attr.phys_port_cnt && *n < HKI_IB_MAX_PORTS; k++) {
        hki_ib_port *port = &ports[*n];
        *port = (hki_ib_port){.number = (uint8_t)k};
        if (verbs->query_port(context, port->number, &port->attr)) continue;
        snprintf(port->device, sizeof port->device, "%s", device->name);
        snprintf(port->sysfs, sizeof port->sysfs, "%s", device->ibdev_path);
        snprintf(port->name, sizeof port->name, "%.24s:%u", device->name, port->number);
        read_sysfs(port);
        ++*n;
    }
    verbs->close_device(context);
    return error;
}

static int compare_ports(const void *a, const void *b)
{
    const hki_ib_port *x = a, *y = b;
    const int order = strverscmp(x->device, y->device);
    return order ? order : x->number - y->number;
}

size_t hki_ib_list_ports(hki_ib_port ports[HKI_IB_MAX_PORTS], char error[160])
{
    const hki_verbs *verbs = hki_verbs_load();
    if (!verbs) {
        const char *given = hki_env("HOCKET_LIBIBVERBS");
        if (given && !hki_is_on(given))
            return hki_reject(error, 160, "no libibverbs with HOCKET_LIBIBVERBS=%.50s: unset it",
                              given);
        return hki_reject(error, 160,
                          "no libibverbs, so no device: install rdma-core (Debian and Ubuntu: "
                          "libibverbs1 and ibverbs-providers)");
    }
    size_t n = 0;
    hki_reject(error, 160,
               "no InfiniBand or RoCE device: see `ibv_devinfo`. A container needs "
               "/dev/infiniband and ibverbs-providers");
    hki_ibv_device **devices = verbs->get_device_list(NULL);
    for (size_t i = 0; devices && devices[i]; i++) {
        /* iWARP needs a connection manager, and EFA has no reliable connections. */
        if (devices[i]->transport_type != HKI_IBV_TRANSPORT_IB) continue;
        const int failure = list_device(verbs, devices[i], ports, &n);
        if (failure)
            hki_reject(error, 160, "cannot open %.24s (%s): check the access to /dev/infiniband",
                       devices[i]->name, strerror(failure));
    }
    if (devices) verbs->free_device_list(devices);
    qsort(ports, n, sizeof *ports, compare_ports);
    return n;
}

/* ---- HOCKET_IB_HCA: [^][=]NAME[:PORT],... */

typedef struct filter_entry {
    const char *name;
    size_t length;
    uint64_t port; /* 0: any */
} filter_entry;

/* Parses the entry at *text, and moves it to the next one or to NULL. */
static bool parse_entry(const char **text, filter_entry *entry)
{
    size_t length = strcspn(*text, ",");
    const char *item = *text;
    *text = item[length] ? item + length + 1 : NULL;
    item = hki_trim(item, &length);
    const char *colon = memchr(item, ':', length);
    *entry = (filter_entry){item, colon ? (size_t)(colon - item) : length, 0};
    if (!entry->length || strcspn(item, "^= \t") < entry->length) return false;
    if (!colon) return true;
    char number[8];
    const int digits = (int)(length - entry->length - 1);
    snprintf(number, sizeof number, "%.*s", digits, colon + 1);
    return digits < (int)sizeof number && hki_parse_integer(number, 1, 255, &entry->port);
}

static bool skip_prefix(const char **text, char prefix)
{
    const bool found = **text == prefix;
    *text += found;
    return found;
}

bool hki_ib_filter_valid(const char *filter)
{
    filter_entry entry;
    skip_prefix(&filter, '^');
    skip_prefix(&filter, '=');
    while (filter)
        if (!parse_entry(&filter, &entry)) return false;
    return true;
}

bool hki_ib_filter_read(const char **filter, char error[160])
{
    *filter = hki_env("HOCKET_IB_HCA");
    if (!*filter || hki_ib_filter_valid(*filter)) return true;
    return hki_reject(error, 160,
                      "HOCKET_IB_HCA='%.30s' is invalid: write [^][=]NAME[:PORT],... such as "
                      "mlx5_0:1,mlx5_1",
                      *filter);
}

bool hki_ib_filter_selects(const char *filter, const hki_ib_port *port)
{
    if (!filter) return true;
    const bool excludes = skip_prefix(&filter, '^');
    const bool exact = skip_prefix(&filter, '=');
    for (filter_entry e; filter && parse_entry(&filter, &e);)
        if (!strncmp(port->device, e.name, e.length) && !(exact && port->device[e.length]) &&
            (!e.port || e.port == port->number))
            return !excludes;
    return excludes;
}

/* ---- Selection */

/* Returns 0 for a port that cannot be used, and more for better ones. */
static uint64_t preference(const hki_ib_port *port, const char *filter)
{
    if (port->attr.state != HKI_IBV_PORT_ACTIVE || !hki_ib_filter_selects(filter, port)) return 0;
    const uint64_t link_layer = hki_ib_is_roce(port) ? 1 : 2;
    return link_layer << 48 | (UINT16_MAX - hki_min(port->distance, UINT16_MAX)) << 32 |
           port->mb_per_s;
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

const hki_ib_port *hki_ib_select_port(const hki_ib_port *ports, size_t n, const char *filter,
                                      uint32_t rank, char error[160])
{
    const hki_ib_port *equal[HKI_IB_MAX_PORTS];
    size_t equals = 0;
    uint64_t best = 1;
    HKI_ASSERT(n && n <= HKI_IB_MAX_PORTS);
    for (size_t i = 0; i < n; i++) {
        const uint64_t score = preference(&ports[i], filter);
        if (score > best) equals = 0;
        if (score < best) continue;
        best = score;
        equal[equals++] = &ports[i];
    }
    if (equals) return equal[rank % equals];
    explain_no_port(ports, n, filter, error);
    return NULL;
}

/* ---- GIDs */

bool hki_ib_gid_valid(const hki_ib_gid *entry)
{
    static const uint8_t none[8];
    /* Some drivers show an unused entry as fe80::. */
    const uint8_t *raw = entry->gid.raw;
    const bool no_prefix = !memcmp(raw + 2, none, 6) && (!raw[0] || raw[0] == 0xfe);
    return !no_prefix || memcmp(raw + 8, none, sizeof none) != 0;
}

size_t hki_ib_list_gids(hki_ibv_context *context, const hki_ib_port *port,
                        hki_ib_gid gids[HKI_IB_MAX_GIDS])
{
    const size_t n = hki_min((size_t)port->attr.gid_tbl_len, HKI_IB_MAX_GIDS);
    for (size_t i = 0; i < n; i++) {
        char path[PATH_BYTES];
        int version = 0;
        if (hki_verbs_load()->query_gid(context, port->number, (int)i, &gids[i].gid))
            gids[i].gid = (hki_ibv_gid){0};
        snprintf(path, sizeof path, "%s/ports/%u/gid_attrs/types/%zu", port->sysfs, port->number,
                 i);
        if (hki_ib_gid_valid(&gids[i])) hki_file_scan(path, "RoCE v%d", &version);
        gids[i].roce_v2 = version == 2;
    }
    return n;
}

static int gid_preference(const hki_ib_gid *entry)
{
    static const uint8_t ipv4_prefix[12] = {[10] = 0xff, [11] = 0xff};
    const uint8_t *raw = entry->gid.raw;
    const bool ipv4 = !memcmp(raw, ipv4_prefix, sizeof ipv4_prefix);
    const bool link_local = ipv4 ? raw[12] == 169 && raw[13] == 254
                                 : raw[0] == 0xfe && (raw[1] & 0xc0) == 0x80;
    return 4 * entry->roce_v2 + 2 * !link_local + ipv4;
}

int hki_ib_select_gid(const hki_ib_gid *gids, size_t n, bool roce)
{
    int best = -1;
    for (int i = 0; i < (int)n; i++)
        if (hki_ib_gid_valid(&gids[i]) &&
            (best < 0 || (roce && gid_preference(&gids[i]) > gid_preference(&gids[best]))))
            best = i;
    return best;
}

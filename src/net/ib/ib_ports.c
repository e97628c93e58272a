/* SPDX-License-Identifier: Apache-2.0
 * Lists RDMA ports through libibverbs and sysfs, and reads their tables. */
#include "net/ib/ib_ports.h"

#include "os/numa.h"
#include "os/os.h"

#include <endian.h>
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
static int list_device(const hki_verbs *verbs, hki_ibv_device *device, hki_ib_port **ports,
                       size_t *n)
{
    hki_ibv_context *context = verbs->open_device(device);
    if (!context) return errno ? errno : EIO;
    hki_ibv_device_attr attr = {0};
    int error = verbs->query_device(context, &attr);
    const size_t bytes = *n * sizeof **ports;
    hki_ib_port *grown = hki_grow(*ports, bytes, bytes + attr.phys_port_cnt * sizeof **ports);
    if (grown) *ports = grown;
    if (!grown && !error) error = ENOMEM;
    for (unsigned k = 1; !error && k <= attr.phys_port_cnt; k++) {
        hki_ib_port *port = *ports + *n;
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

static size_t list_devices(hki_ib_port **ports, char error[160])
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
        if (devices[i]->transport_type != HKI_IBV_TRANSPORT_IB) {
            hki_reject(error, 160, "%.24s is %s, not InfiniBand or RoCE: use HOCKET_TRANSPORT=auto",
                       devices[i]->name,
                       devices[i]->transport_type == HKI_IBV_TRANSPORT_IWARP
                           ? "an iWARP device"
                           : "a device such as EFA or usNIC");
            continue;
        }
        const int failure = list_device(verbs, devices[i], ports, &n);
        if (failure)
            hki_reject(error, 160, "cannot open %.24s (%s): check the access to /dev/infiniband",
                       devices[i]->name, strerror(failure));
    }
    if (devices) verbs->free_device_list(devices);
    return n;
}

hki_ib_port *hki_ib_list_ports(size_t *n, char error[160])
{
    hki_ib_port *ports = NULL;
    *n = list_devices(&ports, error);
    if (!ports || !*n) {
        hki_free(ports);
        return NULL;
    }
    qsort(ports, *n, sizeof *ports, compare_ports);
    return ports;
}

hki_ibv_context *hki_ib_open_port(const hki_ib_port *port)
{
    const hki_verbs *verbs = hki_verbs_load();
    hki_ibv_device **devices = verbs->get_device_list(NULL);
    hki_ibv_context *context = NULL;
    errno = ENODEV;
    for (size_t i = 0; devices && devices[i] && !context; i++)
        if (!strcmp(devices[i]->name, port->device)) context = verbs->open_device(devices[i]);
    const int code = errno;
    if (devices) verbs->free_device_list(devices);
    errno = code;
    return context;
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

/* ---- GIDs and partition keys */

static bool is_used(const hki_ib_gid *entry)
{
    static const uint8_t none[8];
    /* Some drivers show an unused entry as fe80::. */
    const uint8_t *raw = entry->gid.raw;
    const bool no_prefix = !memcmp(raw + 2, none, 6) && (!raw[0] || raw[0] == 0xfe);
    return !no_prefix || memcmp(raw + 8, none, sizeof none) != 0;
}

bool hki_ib_read_gid(hki_ibv_context *context, const hki_ib_port *port, int index, hki_ib_gid *out)
{
    if (hki_verbs_load()->query_gid(context, port->number, index, &out->gid) || !is_used(out))
        return false;
    char path[PATH_BYTES];
    int version = 0;
    snprintf(path, sizeof path, "%s/ports/%u/gid_attrs/types/%d", port->sysfs, port->number, index);
    if (hki_ib_is_roce(port)) hki_file_scan(path, "RoCE v%d", &version);
    out->roce_v2 = version == 2;
    return true;
}

uint16_t hki_ib_read_pkey(hki_ibv_context *context, const hki_ib_port *port, int index)
{
    uint16_t key;
    if (hki_verbs_load()->query_pkey(context, port->number, index, &key)) return 0;
    return be16toh(key) == HKI_IB_FULL_MEMBER ? 0 : be16toh(key);
}

int hki_ib_find_gid(hki_ibv_context *context, const hki_ib_port *port, const hki_ib_gid *wanted,
                    int hint)
{
    hki_ib_gid entry;
    for (int i = 0, n = hki_ib_gid_count(port); i < n; i++)
        if (hki_ib_read_gid(context, port, (hint + i) % n, &entry) &&
            entry.roce_v2 == wanted->roce_v2 &&
            !memcmp(entry.gid.raw, wanted->gid.raw, sizeof entry.gid))
            return (hint + i) % n;
    return -1;
}

int hki_ib_find_pkey(hki_ibv_context *context, const hki_ib_port *port, uint16_t key, int hint)
{
    for (int i = 0, n = port->attr.pkey_tbl_len; i < n; i++)
        if (hki_ib_read_pkey(context, port, (hint + i) % n) == key) return (hint + i) % n;
    return -1;
}

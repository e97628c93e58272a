/* SPDX-License-Identifier: Apache-2.0
 * Finds the CUDA driver among the libraries that the program has loaded, and asks it about
 * addresses. */
#include "device/device.h"

#include "os/library.h"
#include "os/os.h"

#include <link.h>

/* Of cuda.h: attributes of a pointer, and what they say. */
enum { CONTEXT = 1, MEMORY_TYPE = 2, IS_MANAGED = 8, DEVICE_ORDINAL = 9 };
enum { TYPE_HOST = 1, TYPE_DEVICE = 2 };
enum { NOT_INITIALIZED = 3, STUB_LIBRARY = 34 };

enum { NO_DRIVER, NOTHING_NEW, DRIVER };
typedef struct look {
    uint64_t before, now;
} look;

/* For dl_iterate_phdr, which goes on while this is 0. */
static int is_driver(struct dl_phdr_info *library, size_t size, void *arg)
{
    look *l = arg;
    if (library->dlpi_adds == l->before) return NOTHING_NEW;
    l->now = library->dlpi_adds;
    return strstr(library->dlpi_name, "/libcuda.so") ? DRIVER : NO_DRIVER;
}

void hki_device_find_driver(hki_device *d)
{
    if (d->get_attributes) return;
    look l = {.before = d->loads, .now = d->loads};
    const int found = dl_iterate_phdr(is_driver, &l);
    d->loads = l.now;
    if (found != DRIVER) return;
    /* It stays loaded from now on, as its functions are called from here. */
    const hki_function function = {&d->get_attributes, "cuPointerGetAttributes", false};
    if (!hki_library_attach("libcuda.so.1", &function, 1)) memset(d->host, 0, sizeof d->host);
}

typedef struct answer {
    unsigned type, managed;
    int device;
    void *context;
    int error;
    bool lasts; /* no driver that could own the address is loaded */
} answer;

/* Names no memory where there is no driver, the program has not initialized it, or it does not
 * know. */
static answer ask_driver(const hki_device *d, const void *at)
{
    answer a = {0};
    const int which[] = {MEMORY_TYPE, IS_MANAGED, DEVICE_ORDINAL, CONTEXT};
    void *values[] = {&a.type, &a.managed, &a.device, &a.context};
    if (!d->get_attributes) return (answer){.lasts = true};
    const int error = d->get_attributes(HKI_COUNT(which), which, values, (uintptr_t)at);
    if (error == NOT_INITIALIZED || error == STUB_LIBRARY)
        return (answer){.lasts = error == STUB_LIBRARY};
    return error ? (answer){.error = error} : a;
}

/* A program whose GPU has failed may still communicate from host memory. */
static bool is_unreadable(const void *at)
{
    hki_mapping mapping;
    return hki_mapping_at(-1, at, &mapping) && !mapping.readable;
}

hki_location hki_device_locate(hki_device *d, const void *at)
{
    const hki_location host = {.gpu = HKI_HOST};
    if (*hki_device_slot(d, at) == at) return host;
    hki_device_find_driver(d);
    const answer a = ask_driver(d, at);
    if (a.error) return (hki_location){.gpu = is_unreadable(at) ? 0 : HKI_HOST, .error = a.error};
    const bool pinned = a.type == TYPE_HOST && !a.managed;
    if (a.type != TYPE_DEVICE && !a.managed && !pinned) {
        if (a.lasts) *hki_device_slot(d, at) = at;
        return host;
    }
    return (hki_location){.gpu = a.device,
                          .managed = a.managed,
                          .pinned = pinned,
                          .context = a.context};
}

int hki_device_of(hki_device *d, const void *at)
{
    const hki_location where = hki_device_locate(d, at);
    return hki_is_device_memory(&where) ? where.gpu : HKI_HOST;
}

bool hki_device_pinned(hki_device *d, const void *at)
{
    hki_device_find_driver(d);
    const answer a = ask_driver(d, at);
    return a.type == TYPE_HOST && !a.managed;
}

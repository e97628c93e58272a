/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds out whether the memory at an address belongs to a GPU, where the CPU must not touch it.
 *
 * The driver is the program's: it is looked up among the loaded libraries, never loaded and never
 * initialized from here. A program may load it at any time. So it is looked for whenever a call
 * brings an address that is not remembered; calls that repeat their addresses do not pay for that.
 * Callers hold the lock that guards their hki_device.
 *
 * With a driver, no address is cached, since the program may pin it or a GPU may reuse it.
 * Pinned memory cannot be registered: the GPU would keep the old pages. Limit: an address that was
 * cached before the driver loaded stays cached until a call brings another one or names a stream.
 */
#ifndef HKI_DEVICE_H
#define HKI_DEVICE_H

#include "base/base.h"

#define HKI_HOST (-1) /* instead of a GPU's number */
#define HKI_HOST_ADDRESSES_LOG2 6

typedef struct hki_device {
    /* Known to be pageable, each where its hash says. Empty once a driver other than the stub is
     * found. */
    const void *host[1 << HKI_HOST_ADDRESSES_LOG2];
    uint64_t loads; /* how many libraries had been loaded when a driver was last looked for */
    /* The driver's cuPointerGetAttributes; NULL: none was found. */
    int (*get_attributes)(unsigned n, const int *which, void **values, uint64_t at);
} hki_device;

static inline const void **hki_device_slot(hki_device *d, const void *at)
{
    const uint64_t hash = (uintptr_t)at * 0x9e3779b97f4a7c15u;
    return &d->host[hash >> (64 - HKI_HOST_ADDRESSES_LOG2)];
}

typedef struct hki_location {
    int gpu; /* its ordinal, or HKI_HOST for memory that the driver does not know */
    bool managed, pinned;
    bool host_access; /* the call waits for its stream, and then uses it as host memory */
    void *context; /* NULL: it belongs to none */
    int error;     /* of the driver; `gpu` is then 0 if the CPU cannot read the memory */
} hki_location;

/* Looks for a driver that was loaded since, and empties the cache if there is one. */
void hki_device_find_driver(hki_device *);

hki_location hki_device_locate(hki_device *, const void *at);

/* Returns whether only a GPU can access that memory. */
static inline bool hki_is_device_memory(const hki_location *where)
{
    return where->gpu != HKI_HOST && !where->managed && !where->pinned;
}

/* Returns whether no stream can be using the memory at that address. */
static inline bool hki_device_is_pageable(hki_device *d, const void *at)
{
    return HKI_LIKELY(*hki_device_slot(d, at) == at) || hki_device_locate(d, at).gpu == HKI_HOST;
}

/* Returns HKI_HOST if the CPU may use the memory at that address, as it may managed memory.
 * Otherwise returns `gpu` of its location. */
int hki_device_of(hki_device *, const void *at);

/* Blocks until the legacy default stream is idle: that of the thread's context, or else of this
 * memory's. Returns false after an error, which `error` describes. It is in gpu.c. */
bool hki_device_synchronize(hki_location, char error[160]);

/* Is that host memory pinned, so that GPUs copy from and to its present pages? */
bool hki_device_pinned(hki_device *, const void *at);

#endif

/* SPDX-License-Identifier: Apache-2.0
 * The local devices, each of which is one rank, and the communicators of their groups. */
#ifndef HOCKET_XLA_DEVICES_H
#define HOCKET_XLA_DEVICES_H

#include <hocket/hocket.h>

#include <pthread.h>
#include <stdbool.h>

/* The device set of a module that release 0.4 has compiled. Its members are ranks, not ids. */
enum { SET_OF_RANKS = -1 };

typedef struct rank_entry {
    int device_id, process;
} rank_entry;

/* XLA does not order executions on different sets of devices, so they share no group. */
typedef struct group {
    struct group *next;
    hk_comm *comm;
    int device_set; /* a hash of the module's devices */
    int tag;        /* a hash of that and the members */
    bool is_serial; /* the set has several local devices, so XLA runs one module at a time */

    pthread_mutex_t lock; /* of the following; held while a collective runs */
    pthread_cond_t changed;
    uint32_t turn; /* the number of finished collectives */
    enum { UNCONNECTED, BY_ARRIVAL, BY_ANNOUNCEMENT, FAILED } state;
    struct received **received; /* on the first rank: each member's announcements */
    char mismatch[320];         /* the text of an error that the library has not seen */

    int size, *ranks, members[]; /* ranks in the world; device ids */
} group;

typedef struct device {
    pthread_rwlock_t in_use; /* calls are its readers */
    pthread_mutex_t lock;    /* for adding a group */
    hk_comm *world;          /* NULL: detached */
    const rank_entry *table; /* by rank, and so by device id */
    group *_Atomic groups;
} device;

/* Takes `world` over as the communicator of a device. `table` must outlive it. */
void hki_xla_attach(int device_id, hk_comm *world, const rank_entry *table);
/* Destroys the communicators of all devices, and aborts calls in progress. */
void hki_xla_detach(void);

device *device_of(int id);
/* Finds or creates the device's group. `lists` has each group's size, and then its members. */
hk_status device_group(device *, int device_set, const int *lists, size_t count, group **found);
/* Aborts the device's groups, and tells the other processes. Returns the first error of any device,
 * since later ones are its consequences. `g` may be NULL. */
const char *device_fail(const device *, const group *g, const char *call, hk_status);

static inline int index_of(const int *values, int size, int value)
{
    for (int i = 0; i < size; i++)
        if (values[i] == value) return i;
    return -1;
}

#endif

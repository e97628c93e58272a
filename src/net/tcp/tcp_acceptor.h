/* SPDX-License-Identifier: Apache-2.0
 *
 * The listening side of every connection: a bounded queue of those that have not identified
 * themselves, and the Noise responder. A pending connection causes no allocation, and expires after
 * 5 s. The owner polls the sockets, chooses the key from the hello, and provides the locking.
 *
 * No function blocks. */
#ifndef HKI_TCP_ACCEPTOR_H
#define HKI_TCP_ACCEPTOR_H

#include "secure/noise.h"

#define HKI_PENDING_US 5000000

typedef enum hki_reading { HKI_READ_MORE, HKI_READ_ALL, HKI_READ_GONE } hki_reading;

typedef struct hki_pending {
    struct hki_acceptor *acceptor;
    int fd; /* -1: the entry is free */
    uint64_t since_us;
    bool is_credible; /* evicted last; set by an authentic message 1, or by the owner */
    bool is_ignored, has_spare_fd; /* for the owner */
    size_t first_bytes, third_bytes;
    uint8_t first[HKI_NOISE_1], third[HKI_NOISE_3]; /* message 1 begins with the hello */
    hki_noise_keys *keys;                           /* in a mapping for keys */
} hki_pending;

/* Called when an entry is freed. It closes the socket, unless `keeps_fd` is set. */
typedef void hki_release_fn(hki_pending *, bool keeps_fd);

typedef struct hki_acceptor {
    void *owner;
    hki_release_fn *release;
    uint32_t n, capacity;
    uint32_t used; /* entries from here on are free, and have never been written */
    hki_noise_keys *keys;
    hki_pending pending[];
} hki_acceptor;

/* Returns NULL without memory. */
hki_acceptor *hki_acceptor_new(uint32_t capacity, hki_release_fn *, void *owner);
/* Releases all entries. The acceptor may be NULL. */
void hki_acceptor_free(hki_acceptor *);
/* Takes over a socket. If the queue is full, it evicts hki_acceptor_oldest. */
hki_pending *hki_acceptor_add(hki_acceptor *, int fd);
/* Returns the oldest entry that is not credible, or else the oldest, or NULL. */
hki_pending *hki_acceptor_oldest(hki_acceptor *);
void hki_acceptor_expire(hki_acceptor *, uint64_t now_us);
void hki_pending_remove(hki_pending *, bool keeps_fd);

/* Accepts up to 64 connections, and passes each to `take`. Returns the one for which that returns
 * false, or -errno. If no descriptor is left, `make_room` may free one; it may be NULL. */
int hki_accept_each(int listener, bool (*take)(void *owner, int fd), bool (*make_room)(void *owner),
                    void *owner);

/* Reads until `first` holds that many bytes. */
hki_reading hki_pending_read(hki_pending *, size_t bytes);
/* Verifies the complete message 1, sends message 2 and sets `keys`. Returns false on failure. */
bool hki_pending_answer(hki_pending *, const uint8_t key[HKI_KEY], uint8_t version);
/* Reads and verifies message 3, which shows that message 1 was not replayed. */
hki_reading hki_pending_confirm(hki_pending *);

#endif

/* SPDX-License-Identifier: Apache-2.0
 *
 * The files in HOCKET_JOIN_DIR, through which a process asks to join a running job.
 *   1. The process creates a request file, and holds a lock on it. The file has an address at
 *      which a member can connect back (bootstrap/connect_back.h), or zeros.
 *   2. One member writes an offer for each locked request, and then removes the request.
 *   3. The process reads the offer once its request is gone. Without a valid one it asks again.
 * A request is therefore answered at most once, and either side may die at any point.
 * Between hosts that share no folder, their launchers relay the files.
 *
 * A joining process that stalls delays the members once, by a few seconds. */
#ifndef HKI_JOIN_DIR_H
#define HKI_JOIN_DIR_H

#include "base/base.h"

/* Both numbers are in the names of the request and its offer. */
typedef struct hki_join_request {
    uint64_t machine, token;
    hk_id address; /* unchecked */
} hki_join_request;

/* It is written as it is. */
typedef struct hki_join_offer {
    uint32_t rank, ranks;
    hk_id id;
    uint64_t checksum;
} hki_join_offer;

/* Some other hosts of the job, as one of its ranks here last knew them. */
typedef struct hki_join_hosts {
    uint64_t n;
    uint8_t address[64][16];
} hki_join_hosts;

/* ---- What launchers send to each other, as it is */
#define HKI_FINGERPRINT_BYTES 64

typedef struct hki_join_header {
    uint64_t name;         /* a hash of HOCKET_JOB, or 0 */
    uint32_t nodes, ranks; /* with which the job has started */
    char fingerprint[HKI_FINGERPRINT_BYTES];
} hki_join_header;

typedef struct hki_join_entry {
    hki_join_request request;
    hki_join_offer offer; /* unchecked */
} hki_join_entry;

typedef struct hki_join_message {
    hki_join_header header;
    hki_join_hosts hosts;
    uint64_t n;
    hki_join_entry entries[64]; /* only `n` are sent */
} hki_join_message;

/* Returns false with text unless only this user can access the folder: an id is a secret. */
bool hki_join_dir_check(const char *dir, char error[160]);

/* ---- For the new process */
/* Creates a request. Returns its lock, or NULL with errno. */
void *hki_join_request_create(const char *dir, const hki_join_request *);
bool hki_join_request_pending(const char *dir, const hki_join_request *);
/* Removes the request and its offer, and releases the lock. */
void hki_join_request_close(const char *dir, const hki_join_request *, void *lock);
bool hki_join_offer_read(const char *dir, const hki_join_request *, hki_join_offer *);

/* ---- For members */
/* Returns up to `most` requests of living processes, and removes those of dead ones. */
uint32_t hki_join_requests_list(const char *dir, hki_join_request *, uint32_t most);
/* Returns 0 or -errno. */
int hki_join_offer_write(const char *dir, const hki_join_request *, hki_join_offer);
void hki_join_request_remove(const char *dir, const hki_join_request *);
void hki_join_offer_remove(const char *dir, const hki_join_request *);
void hki_join_hosts_write(const char *dir, const hki_join_hosts *);
hki_join_hosts hki_join_hosts_read(const char *dir);

/* ---- The formats */
bool hki_join_request_parse(const char *name, hki_join_request *);
uint64_t hki_join_offer_checksum(const hki_join_offer *);
bool hki_join_offer_is_valid(const hki_join_offer *);
size_t hki_join_message_bytes(uint64_t entries);
/* Checks a message of which `bytes` have been received. */
bool hki_join_message_is_valid(const hki_join_message *, size_t bytes);

#endif

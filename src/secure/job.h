/* SPDX-License-Identifier: Apache-2.0
 *
 * What the ranks of a job have agreed on when they met, and how they know each other by it on every
 * connection that they open later. Nobody else has the key. It is in a mapping of its own. */
#ifndef HKI_JOB_H
#define HKI_JOB_H

#include "secure/sodium.h"

typedef struct hki_job {
    struct hki_job *next;     /* of a process's end of a transport */
    bool here;                /* all ranks are on this machine */
    const hki_sodium *sodium; /* NULL: a host has none, and nobody proves anything */
    const hki_cipher *cipher; /* encrypts all that its ranks send by TCP; NULL: nothing does */
    uint64_t name;            /* of the key: 8 bytes of its hash */
    uint8_t key[HKI_KEY];
    uint8_t query_key[HKI_KEY]; /* derived from it; allows status queries only */
} hki_job;

/* sodium: NULL if any host has none. cipher: NULL for none. NULL without memory. */
hki_job *hki_job_new(const hki_sodium *, const hki_cipher *, const uint8_t key[HKI_KEY], bool here);
void hki_job_free(hki_job *); /* it may be NULL */

#endif

/* SPDX-License-Identifier: Apache-2.0
 *
 * What the ranks of a job have agreed on when they met, and how they know each other by it on every
 * connection that they open later. Nobody else has the key. It is in a mapping of its own. */
#ifndef HKI_JOB_H
#define HKI_JOB_H

#include "secure/libcrypto.h"

typedef struct hki_job {
    struct hki_job *next;     /* of a process's end of a transport */
    bool here;                /* all ranks are on this machine */
    hki_cipher cipher;        /* of all that its ranks send by TCP */
    uint64_t name;            /* of the key: 8 bytes of its hash; 0: nobody is authenticated */
    uint8_t key[HKI_KEY];
    uint8_t query_key[HKI_KEY]; /* derived from it; allows status queries only */
} hki_job;

/* Returns NULL without memory. */
hki_job *hki_job_new(const uint8_t key[HKI_KEY], bool here);
/* Makes its connections authenticate, and encrypt if there is a cipher. Needs libcrypto. */
void hki_job_secure(hki_job *, hki_cipher);
void hki_job_free(hki_job *); /* it may be NULL */

#endif

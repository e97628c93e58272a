/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/job.h"

#include "base/wire.h"
#include "os/os.h"

hki_job *hki_job_new(const hki_sodium *sodium, const hki_cipher *cipher, const uint8_t key[HKI_KEY],
                     bool here)
{
    uint8_t hash[HKI_KEY];
    hki_job *job = hki_map_keys(sizeof *job);
    if (!job) return NULL;
    job->here = here;
    job->sodium = sodium;
    job->cipher = cipher;
    memcpy(job->key, key, HKI_KEY);
    if (!sodium) return job;
    sodium->sha256(hash, key, HKI_KEY);
    job->name = hki_get64(hash) | 1; /* 0 is for those who prove nothing */
    static const uint8_t label[] = "hocket status query";
    sodium->hmac_sha256(job->query_key, label, sizeof label - 1, key);
    return job;
}

void hki_job_free(hki_job *job) { hki_unmap_keys(job, sizeof *job); }

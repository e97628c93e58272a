/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/job.h"

#include "base/wire.h"
#include "os/os.h"

hki_job *hki_job_new(const uint8_t key[HKI_KEY], bool here)
{
    hki_job *job = hki_map_keys(sizeof *job);
    if (!job) return NULL;
    job->here = here;
    memcpy(job->key, key, HKI_KEY);
    return job;
}

void hki_job_secure(hki_job *job, hki_cipher cipher)
{
    static const char label[] = "hocket status query";
    uint8_t hash[HKI_KEY];
    hki_sha256(hash, job->key, HKI_KEY);
    job->name = hki_get64(hash) | 1;
    job->cipher = cipher;
    hki_hmac_sha256(job->query_key, label, sizeof label - 1, job->key);
}

void hki_job_free(hki_job *job) { hki_unmap_keys(job, sizeof *job); }

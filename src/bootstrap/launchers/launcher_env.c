/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/launchers/launcher_env.h"

#include "base/value.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

const char *hki_launcher_env(const char *name, char value[HKI_LAUNCHER_VALUE_BYTES])
{
    const char *text = name ? getenv(name) : NULL;
    if (!text) return NULL;
    size_t length = strlen(text);
    text = hki_unquote(text, &length);
    if (length < HKI_LAUNCHER_VALUE_BYTES)
        snprintf(value, HKI_LAUNCHER_VALUE_BYTES, "%.*s", (int)length, text);
    else
        snprintf(value, HKI_LAUNCHER_VALUE_BYTES, "%.200s...%016" PRIx64, text,
                 hki_hash_bytes(0, text, length));
    return length ? value : NULL;
}

uint32_t hki_launcher_env_number(const char *name, uint32_t fallback)
{
    const char *text = HKI_LAUNCHER_ENV(name);
    uint64_t number = 0;
    return text && hki_parse_integer(text, 0, UINT32_MAX, &number) ? (uint32_t)number : fallback;
}

bool hki_launcher_env_job_is_generated(void)
{
    const char *job = HKI_LAUNCHER_ENV("HOCKET_JOB"), *launch = HKI_LAUNCHER_ENV("HOCKET_LAUNCH");
    return job && launch && strstr(job, launch) == job;
}

bool hki_launcher_env_in_slurm_step(void)
{
    const uint32_t max_normal_step = 0xfffffff0U;
    return hki_launcher_env_number("SLURM_STEP_ID", UINT32_MAX) <= max_normal_step;
}

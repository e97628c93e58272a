/* SPDX-License-Identifier: Apache-2.0
 * Keeps the message of the last error of a gradient bucket function, for each thread. */
#include "train/train.h"

#include "base/escape.h"
#include "device/device.h"

#include <stdarg.h>
#include <stdio.h>

static _Thread_local char sentence[HKI_SENTENCE];

HK_API const char *hk_buckets_last_error(void) { return sentence; }

hk_status hki_train_error(const hk_buckets *b, hk_status status, const char *format, ...)
{
    char raw[HKI_SENTENCE];
    va_list args;
    const int n = b ? snprintf(sentence, sizeof sentence, "rank %u: ", b->rank) : 0;
    va_start(args, format);
    vsnprintf(raw, sizeof raw, format, args);
    va_end(args);
    hki_escape(sentence + n, sizeof sentence - (size_t)n, raw);
    return status;
}

hk_status hki_train_failed(const hk_buckets *b, hk_status status, const char *during)
{
    return hki_train_error(NULL, status, "%s: %s", during, hk_last_error(b->comm));
}

hk_status hki_train_host_only(const hk_buckets *b, const char *call, const char *argument,
                              const void *at)
{
    hki_device device = {0};
    const int gpu = hki_device_of(&device, at);
    if (gpu == HKI_HOST) return HK_OK;
    return hki_train_error(b, HK_UNSUPPORTED,
                           "%s: %s is in the memory of GPU %d, but it must be in host memory", call,
                           argument, gpu);
}

hk_status hki_buckets_lock_idle(hk_buckets *b, const char *call)
{
    if (!b) return hki_train_error(NULL, HK_INVALID, "%s: b is NULL", call);
    pthread_mutex_lock(&b->lock);
    if (!b->marked && !b->finishing) return HK_OK;
    pthread_mutex_unlock(&b->lock);
    return hki_train_error(b, HK_INVALID,
                           "%s: in the middle of a step: call it after hk_buckets_finish", call);
}

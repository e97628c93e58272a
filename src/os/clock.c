/* SPDX-License-Identifier: Apache-2.0 */
#include "os/clock.h"

#include "os/os.h"

#include <stdatomic.h>
#include <time.h>

/* Threads store a reading at most this often, so that they rarely contend for its cache line. */
#define STORE_US 1000

static _Atomic uint64_t offset_us, last_us;

uint64_t hki_clock_ns(clockid_t which)
{
    struct timespec t;
    if (clock_gettime(which, &t)) return 0;
    return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

uint64_t hki_now_ns(void) { return hki_clock_ns(CLOCK_MONOTONIC); }
uint64_t hki_unix_ns(void) { return hki_clock_ns(CLOCK_REALTIME); }
uint64_t hki_thread_cpu_ns(void) { return hki_clock_ns(CLOCK_THREAD_CPUTIME_ID); }

uint64_t hki_cpu_ns_of(pthread_t thread)
{
    clockid_t clock;
    return pthread_getcpuclockid(thread, &clock) ? 0 : hki_clock_ns(clock);
}

uint64_t hki_now_us(void)
{
    for (;;) {
        uint64_t offset = atomic_load(&offset_us);
        const uint64_t monotonic = hki_now_ns() / 1000;
        uint64_t last = atomic_load(&last_us), now = monotonic - offset;
        if (HKI_UNLIKELY(last && now > last + HKI_CLOCK_STEP_US)) {
            now = last + HKI_CLOCK_STEP_US;
            if (!atomic_compare_exchange_strong(&offset_us, &offset, monotonic - now)) continue;
        } else if (HKI_UNLIKELY(offset != atomic_load(&offset_us))) {
            continue; /* another thread has just skipped a suspension */
        }
        if (now >= last + STORE_US) atomic_compare_exchange_strong(&last_us, &last, now);
        return now;
    }
}

uint64_t hki_clock_offset_us(void) { return atomic_load(&offset_us); }

void hki_clock_count_gap(void) { atomic_store(&last_us, 0); }

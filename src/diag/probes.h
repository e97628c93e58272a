/* SPDX-License-Identifier: Apache-2.0
 *
 * Reports operations and spans to external profilers: as NVTX ranges in the domain "hocket", and as
 * USDT probes of the provider "hocket". Both are optional at build time (cmake/probes.cmake).
 *
 * Call the hki_probe_ functions only if hki_probes_enabled(), and hki_probe_end exactly if
 * hki_probe_begin was called. Any thread may call them, with or without a lock. */
#ifndef HKI_PROBES_H
#define HKI_PROBES_H

#include "base/base.h"

/* Which profilers are attached. A tracer may change `usdt` at any time. */
typedef union hki_probe_consumers {
    struct {
        uint16_t usdt; /* the semaphore that all probes share; the notes point to offset 0 */
        uint16_t nvtx;
    };
    uint32_t any;
} hki_probe_consumers;
extern __attribute__((visibility("hidden"))) hki_probe_consumers hki_probes_attached;

typedef struct hki_probe_operation {
    uint64_t comm, seq, bytes;
    uint32_t rank, op, dtype;
    int32_t peer; /* root or peer; -1: none */
} hki_probe_operation;

/* Loads the NVTX tool, if the environment names one. Idempotent and thread-safe. */
void hki_probes_init(void);

static inline bool hki_probes_enabled(void)
{
    return HKI_UNLIKELY(__atomic_load_n(&hki_probes_attached.any, __ATOMIC_RELAXED) != 0);
}

/* Starts a range, which another thread may end. Returns its nonzero id. */
uint64_t hki_probe_begin(const hki_probe_operation *);
void hki_probe_end(const hki_probe_operation *, uint64_t range, hk_status);

/* Push and pop a range of the calling thread. NVTX never sees a pop without a push. */
void hki_probe_span_begin(uint64_t comm, uint32_t rank, const char *name);
void hki_probe_span_end(uint64_t comm, uint32_t rank);

#endif

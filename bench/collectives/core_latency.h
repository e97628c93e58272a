/* SPDX-License-Identifier: Apache-2.0
 * Measures the core-to-core latency between ranks 0 and 1, without the library under test. On a
 * virtual machine it changes whenever the hypervisor moves a CPU to another die. */
#ifndef BENCH_CORE_LATENCY_H
#define BENCH_CORE_LATENCY_H

#include <fcntl.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <unistd.h>

#include "harness.h"

enum { LATENCY_BATCHES = 5, LATENCY_ROUND_TRIPS = 100 };

static _Atomic unsigned *latency_counter; /* NULL: not measured */

/* Called by all ranks. Each must have a CPU of its own. */
static void core_latency_open(void)
{
    char name[64];
    snprintf(name, sizeof name, "/hocket-bench-%.0f", max_of_ranks(getpid()));
    const int fd = shm_open(name, O_RDWR | O_CREAT, 0600);
    require(fd >= 0 && !ftruncate(fd, PAGE_BYTES), "cannot create shared memory");
    latency_counter = mmap(NULL, PAGE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    require(latency_counter != MAP_FAILED, "cannot map shared memory");
    close(fd);
    max_of_ranks(0);
    if (rank == 0) shm_unlink(name);
}

/* Returns the round trip of a cache line on ranks 0 and 1, and 1 if it is not measured. */
static double core_latency_us(void)
{
    static unsigned turn;
    double least_us = 1e9;
    if (!latency_counter || rank > 1) return 1;
    for (int batch = 0; batch < LATENCY_BATCHES; batch++) {
        const double begin_us = now_us();
        for (int i = 0; i < LATENCY_ROUND_TRIPS; i++, turn += 2) {
            while (atomic_load_explicit(latency_counter, memory_order_acquire) != turn + rank) {
            }
            atomic_store_explicit(latency_counter, turn + rank + 1, memory_order_release);
        }
        const double us = (now_us() - begin_us) / LATENCY_ROUND_TRIPS;
        if (us < least_us) least_us = us;
    }
    return least_us;
}

#endif

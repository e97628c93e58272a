/* SPDX-License-Identifier: Apache-2.0
 * GPU memory for `hocket perf --device cuda`, through the CUDA driver API. The driver is loaded at
 * run time. Each function ends the process if it fails; call them all from one thread. */
#ifndef HOCKET_PERF_CUDA_H
#define HOCKET_PERF_CUDA_H

#include <hocket/hocket.h>

typedef struct perf_gpu {
    int ordinal;
    char name[128];
    char host[128];
} perf_gpu;

/* Loads and initializes the driver, and checks that it has a GPU. */
void perf_cuda_load(void);
/* Makes current the primary context of GPU number (local rank % visible GPUs). Collective.
 * Returns each rank's GPU, in an array that the caller frees. */
perf_gpu *perf_cuda_select(hk_comm *comm);
/* Releases that context. Destroy the communicator first. */
void perf_cuda_release(const perf_gpu *gpu);

void *perf_cuda_alloc(size_t bytes);
void perf_cuda_free(void *device);

#endif

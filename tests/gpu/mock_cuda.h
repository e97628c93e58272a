/* SPDX-License-Identifier: Apache-2.0
 *
 * Test controls of the mock CUDA driver, build/mock_cuda/libcuda.so.1. The mock also implements a
 * subset of cuda.h, for two devices with a primary context each. Device memory faults on CPU
 * access, and each stream is a thread. mock_internal.h lists the rules that it enforces.
 *
 * MOCK_CUDA_LATE_US  The delay of each new stream (see mock_cuda_set_delay). Default: 0.
 * MOCK_CUDA_MB_S     The rate of host-device copies in 10^6 bytes/s, per direction and process,
 *                    read by cuInit. Default: unlimited.
 * MOCK_CUDA_INIT_ERROR  The CUresult with which cuInit fails, such as 100 for no device.
 * MOCK_CUDA_PROFILE  A way in which real drivers differ: see `profiles` in mock_driver.c.
 *
 * All functions are thread-safe. A NULL stream is the current context's legacy default stream. */
#ifndef TEST_MOCK_CUDA_H
#define TEST_MOCK_CUDA_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#pragma GCC visibility push(default)
#include <cuda.h>

#ifdef __cplusplus
extern "C" {
#endif

enum { MOCK_CUDA_DEVICES = 2 };

typedef struct mock_cuda_counters {
    uint64_t streams, events;   /* created and not destroyed */
    uint64_t modules;           /* likewise */
    uint64_t context_retains;   /* not yet released, over all devices */
    uint64_t device_bytes;      /* allocated, including managed memory */
    uint64_t pinned_bytes;      /* registered or allocated */
    uint64_t peak_pinned_bytes; /* since mock_cuda_reset_peak */
    uint64_t calls;             /* of cuda.h's functions, except cuGetErrorName and ...String */
    uint64_t pointer_queries;   /* calls of cuPointerGetAttributes */
    uint64_t bytes_to_host, bytes_to_device; /* of all copies queued so far */
    uint64_t pageable_copies; /* asynchronous copies that blocked: host memory was not pinned */
    uint64_t violations;      /* calls that broke a rule; each also prints a line to stderr */
} mock_cuda_counters;

typedef struct mock_cuda_profile {
    const char *name;
    bool registration_waits;     /* pinning and unpinning wait for the context's work */
    CUresult registration_error; /* of cuMemHostRegister */
    bool adjacent_allocations;   /* each device allocation begins on the page after the last */
    bool without_context;        /* device memory belongs to no context */
    CUresult every_error;        /* of all functions */
} mock_cuda_profile;

/* Returns the profile that was selected when the driver was first called. */
const mock_cuda_profile *mock_cuda_get_profile(void);

mock_cuda_counters mock_cuda_read_counters(void);
void mock_cuda_reset_peak(void);

/* Makes each copy, memset, kernel and host function that is queued on `stream` from now on start
 * at least `delay_us` after the call that queued it. Delays do not add up. */
CUresult mock_cuda_set_delay(CUstream stream, uint64_t delay_us);

/* Queues work that does not complete until mock_cuda_release is called for this stream. */
CUresult mock_cuda_hang(CUstream stream);
CUresult mock_cuda_release(CUstream stream);

/* While this is set, no stream starts a copy. */
void mock_cuda_hold_copies(bool hold);

/* Queues a kernel: the stream's thread calls kernel(arg), which must not call the driver. */
CUresult mock_cuda_launch(CUstream stream, void (*kernel)(void *), void *arg);

/* Returns the CPU address of the bytes behind a device pointer, for use in a kernel. Returns any
 * other pointer unchanged. May be called from a kernel. */
void *mock_cuda_backing(const void *pointer);

/* Makes the n-th driver call from now (1: the next one, in any thread) return `error` without
 * effect, and with `persistent` all later ones too. A persistent error also cancels the queued
 * copies, as an error that leaves a context unusable does. n = 0 ends the injection. */
void mock_cuda_fail(uint64_t n, CUresult error, bool persistent);

/* Does the same, but counts only the calls of `function`, whose name has no version suffix and
 * must stay valid. Unlike the number of all calls, theirs need not depend on polling. */
void mock_cuda_fail_function(const char *function, uint64_t n, CUresult error, bool persistent);

/* Returns the first function that failed since one of these two was last called, or NULL. */
const char *mock_cuda_failed_function(void);

/* Places this thread's next allocation at `address`, which must be unmapped and page-aligned. */
void mock_cuda_place(void *address);

#ifdef __cplusplus
}
#endif
#pragma GCC visibility pop

#endif

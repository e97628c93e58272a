/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs ranks that use device memory, on the mock driver or on a GPU.
 *
 * A job runs in child processes, because a process cannot use CUDA after fork() and a stray CPU
 * access ends it. A failed check aborts its process. On the mock, each job also checks that hocket
 * broke no rule of the driver, leaked nothing, and pinned no more than its pool.
 *
 * HOCKET_TEST_GPU=real   Use the system's libcuda.so.1. Cases that need the mock are skipped.
 * HOCKET_TEST_GPU_ALL=1  Run all combinations instead of a sample.
 *
 * Each test program takes a pattern, such as 'test_late_*', that selects its cases. */
#ifndef TEST_GPU_JOB_H
#define TEST_GPU_JOB_H

#include "cuda_driver.h"
#include "test.h"

#include <hocket/hocket.h>

enum { GPU_RANKS_MAX = 5, GPU_SMALLEST_POOL = 64 << 10 };

/* The long delay exposes a missing wait on a busy machine too. */
enum { SHORT_DELAY_US = 300, LONG_DELAY_US = 5000 };

typedef struct gpu_rank gpu_rank;

/* Zero means the default. */
typedef struct gpu_job {
    void (*run)(gpu_rank *);
    const void *arg;
    int ranks;
    bool processes;            /* default: ranks are threads of one process */
    const char *transport;     /* default: HOCKET_TEST_NETWORK, or else shared memory */
    const char *hosts, *sites; /* of ranks that are processes, a digit each; default: one host */
    size_t pool_bytes;         /* default: the smallest pool */
    size_t arena_bytes;        /* device memory of each rank; default: 2 MiB */
    bool stream_ordered_arena; /* from cuMemAllocAsync, so that it belongs to no context */
    unsigned communicators;    /* of each rank that use device memory; default: 1 */
    uint64_t caller_delay_us;  /* before each upload on the caller's stream */
    uint64_t library_delay_us; /* of the streams that hocket creates; ignored on a GPU */
    const char *profile;       /* of the mock; default: MOCK_CUDA_PROFILE */
    bool last_rank_is_killed;  /* it must end with SIGKILL */
    hk_config config;          /* without `size` and `transport` */
} gpu_job;

struct gpu_rank {
    const gpu_job *job;
    int rank, ranks;
    hk_comm *comm;       /* destroyed after `run`, unless that has set it to NULL */
    CUstream stream;     /* the caller's; non-blocking */
    hk_options options;  /* has that stream */
    char context[200];   /* printed with a failed check */
    uint64_t violations; /* set by `run`: driver rules that the process breaks on purpose */
    bool may_leak_driver_objects; /* set by `run` if the driver refused to release them */
    bool may_stay_unpinned;       /* set by `run` if it made pinning fail */

    /* The arena: device memory, and host copies with the same offsets. */
    uint8_t *device, *initial, *expected, *actual;
    size_t used;
    int uploads;
    CUstream read_stream;
    pthread_barrier_t *barrier;
};

bool gpu_is_mock(void);
const char *gpu_driver_file(void);
bool gpu_all_combinations(void);
#define GPU_NEEDS_MOCK(what) SKIP_IF(!gpu_is_mock(), what " needs the mock driver")

/* Runs a job, and fails the cmocka test if a rank fails. */
void gpu_run(gpu_job job);

/* Runs a job on each transport: shared memory and TCP, or only HOCKET_TEST_NETWORK. Under a
 * sanitizer, successive jobs alternate between the two. */
void gpu_run_on_transports(gpu_job job);

/* Runs a job with a late caller's stream and then, on the mock, with late streams in hocket. */
void gpu_run_with_late_streams(gpu_job job, uint64_t delay_us);

/* ---- For ranks */

__attribute__((noreturn, format(printf, 4, 5))) void gpu_fail(const gpu_rank *r, const char *file,
                                                              int line, const char *format, ...);
#define GPU_CHECK(r, x) ((x) ? (void)0 : gpu_fail(r, __FILE__, __LINE__, "%s", #x))
#define GPU_CUDA(r, call) GPU_CHECK(r, (call) == CUDA_SUCCESS)

/* Checks a status. Unless `text` is NULL, the last error of r->comm must contain it. */
void gpu_expect(const gpu_rank *r, const char *file, int line, hk_status got, hk_status wanted,
                const char *text);
#define GPU_EXPECT(r, call, status, text) gpu_expect(r, __FILE__, __LINE__, call, status, text)
#define GPU_OK(r, call) GPU_EXPECT(r, call, HK_OK, NULL)

/* Destroys r->comm, which must be broken. */
void gpu_destroy_broken(gpu_rank *r);

/* Waits for all ranks, without hocket. */
void gpu_barrier(gpu_rank *r);

/* Returns device memory from the arena, `offset` bytes after an aligned address. It and the guard
 * bytes around it hold a filler, both initially and as expected. */
void *gpu_allocate(gpu_rank *r, size_t bytes, size_t offset);

/* Return the host copies of arena memory: what gpu_upload writes, and what gpu_verify expects. */
void *gpu_initial(const gpu_rank *r, const void *device);
void *gpu_expected(const gpu_rank *r, const void *device);

/* Queues the caller's delay on a stream. */
void gpu_delay(gpu_rank *r, CUstream stream);

/* Queues that delay, and then the initial contents of all allocations, on a stream. In some rounds
 * only the odd ranks are late, and in others only the even ones. */
void gpu_upload(gpu_rank *r, CUstream stream);

/* Returns the present contents of arena memory. Waits for no stream of the caller or of hocket. */
const void *gpu_read(gpu_rank *r, const void *device, size_t bytes);

/* Checks that these bytes have their expected contents now. */
void gpu_verify_range(gpu_rank *r, const void *device, size_t bytes);

/* Checks all allocations and their guards, and frees them. */
void gpu_verify(gpu_rank *r);

/* Frees all allocations, after the caller's stream has become idle. */
void gpu_free_all(gpu_rank *r);

/* Returns the size of a collective's window, and of a buffer of send and recv. */
static inline size_t gpu_window_bytes(const gpu_rank *r) { return r->job->pool_bytes / 16; }
static inline size_t gpu_p2p_buffer_bytes(const gpu_rank *r) { return r->job->pool_bytes / 64; }

static inline void *gpu_pointer(CUdeviceptr address) { return (void *)(uintptr_t)address; }

#endif

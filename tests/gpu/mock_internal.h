/* SPDX-License-Identifier: Apache-2.0
 *
 * State that the sources of the mock CUDA driver share.
 *
 * The rules that the mock enforces, each with the entry of cuda.h that states it:
 *
 *  cuInit                     Other functions return NOT_INITIALIZED before it.
 *  (lists of return values)   Functions on memory, streams and events that list INVALID_CONTEXT
 *                             need a current context. cuEventQuery and cuStreamIsCapturing do not.
 *  cuCtxPopCurrent            Each thread has its own stack of contexts.
 *  cuDevicePrimaryCtxRelease  Fails without a retain. The last release resets the context.
 *  CU_POINTER_ATTRIBUTE_HOST_POINTER (in cuPointerGetAttribute)
 *                             Device memory has no host address: here, a CPU access faults.
 *  cuPointerGetAttributes     Unknown memory gives null values and no error.
 *  cuMemcpyHtoD, ...DtoH      Each side is memory of the kind that the name says.
 *  cuMemcpyHtoDAsync, ...     Work is asynchronous, and ordered only by its stream and by events.
 *                             A copy with pageable memory may block (\note_async): here, it does.
 *  cuMemHostRegister          A range is registered once, and is pinned for other contexts only
 *                             with CU_MEMHOSTREGISTER_PORTABLE.
 *  cuMemHostUnregister        Takes the registered base address. It unmaps the range, so no
 *                             queued copy may still need it.
 *  cuMemFree                  May synchronize: here, it waits for the context.
 *  cuModuleLoadData, cuModuleUnload
 *                             May synchronize: here, they wait for the context.
 *  cuLaunchKernel             The function belongs to the current context.
 *  cuStreamCreate             Only streams without CU_STREAM_NON_BLOCKING synchronize with the
 *                             legacy default stream (\note_null_stream).
 *  cuStreamDestroy, cuEventDestroy
 *                             Return at once, and queued work still runs. The handle is invalid.
 *  cuEventRecord              The event and the stream belong to one context. A later record
 *                             does not affect an earlier wait. An unrecorded event is complete.
 *  cuLaunchHostFunc           A host function must not call the driver.
 *  cuStreamBeginCapture       Captured work does not run. The legacy stream cannot be captured.
 *  cuStreamIsCapturing        The legacy stream is unusable while a blocking stream captures.
 *  CUDA_ERROR_CAPTURED_EVENT  An event last recorded in a capture cannot be queried. */
#ifndef TEST_MOCK_INTERNAL_H
#define TEST_MOCK_INTERNAL_H

#include "mock_cuda.h"

#include <pthread.h>
#include <stdatomic.h>

typedef struct mock_stream mock_stream;

struct CUctx_st {
    CUdevice device;
    atomic_uint retains;
    mock_stream *legacy; /* created at first use */
};

/* A position in a stream: reached when the stream has completed that many jobs. */
typedef uint64_t mock_position;

typedef enum mock_direction { MOCK_TO_HOST, MOCK_TO_DEVICE, MOCK_ON_DEVICE } mock_direction;

/* A unit of work on a stream. */
typedef struct mock_job {
    struct mock_job *next;
    enum { MOCK_COPY, MOCK_MEMSET, MOCK_CALL, MOCK_WAIT, MOCK_HANG } kind;
    uint64_t earliest_ns;
    void *to;                 /* COPY, MEMSET */
    const void *from;         /* COPY */
    size_t bytes;             /* COPY, MEMSET */
    mock_direction direction; /* COPY */
    bool canceled;            /* COPY */
    unsigned *pending;        /* COPY: counts the queued copies of its pinned range, or NULL */
    uint32_t pattern;         /* MEMSET */
    void (*function)(void *); /* CALL */
    void *arg;                /* CALL */
    uint64_t until;           /* WAIT: a position. HANG: a number of releases */
} mock_job;

/* Protects everything that is not atomic or thread-local. */
extern pthread_mutex_t mock_lock;
extern mock_cuda_counters mock_counters;
extern _Thread_local bool mock_in_callback;

/* ---- mock_driver.c */

/* Counts a call, and returns the injected error or that of a rule that all functions share. */
CUresult mock_enter(const char *function, bool needs_context);

/* Reports a broken rule for the function that this thread last entered. Returns `error`. */
CUresult mock_violation(CUresult error, const char *text);

/* Returns this thread's current context, or NULL. */
CUcontext mock_current_context(void);

/* Returns the value of an environment variable, or 0. */
uint64_t mock_setting(const char *name);

/* Releases the lock and returns `result`. */
CUresult mock_unlock(CUresult result);

#define MOCK_TRY(call)                                                                             \
    do {                                                                                           \
        const CUresult result_ = (call);                                                           \
        if (result_ != CUDA_SUCCESS) return result_;                                               \
    } while (0)

/* The body of a driver function that needs a context and evaluates `call` under the lock. */
#define MOCK_LOCKED(call)                                                                          \
    MOCK_TRY(mock_enter(__func__, true));                                                          \
    pthread_mutex_lock(&mock_lock);                                                                \
    return mock_unlock(call)

/* ---- mock_stream.c. The caller holds the lock, except for mock_reached. */

/* Sets the rate of copies; 0 is unlimited. */
void mock_set_copy_rate(uint64_t mb_s);

/* Queues a copy of `job`. With `blocking`, waits for it. */
CUresult mock_submit(CUstream handle, mock_job job, bool blocking);

/* Gives the position after all work that an event recorded now would capture. It is
 * MOCK_CAPTURED on a capturing stream. Fails if the stream is not of `context`. */
CUresult mock_record(CUstream handle, CUcontext context, mock_position *position);
#define MOCK_CAPTURED UINT64_MAX

bool mock_reached(mock_position position);

/* These release the lock while they wait. */
void mock_wait(mock_position position);
void mock_wait_for_context(CUcontext context);

/* Cancels all queued copies, and waits for those that are running. */
void mock_cancel_copies(void);

void mock_destroy_streams(CUcontext context);

/* ---- mock_module.c and mock_memory.c, for kernels. */

/* A kernel runs each block of its grid in one thread. */
typedef void mock_kernel(uint64_t argument);
extern _Thread_local uint32_t mock_block_x, mock_block_y;

/* Makes a kernel known to cuModuleGetFunction. Call it from a constructor. */
void mock_add_kernel(const char *name, mock_kernel *);

/* Returns the CPU address of these bytes, and aborts unless they are within one allocation. */
void *mock_kernel_memory(uint64_t address, size_t bytes);

/* ---- mock_event.c. The caller holds the lock. */

void mock_destroy_events(CUcontext context);

#endif

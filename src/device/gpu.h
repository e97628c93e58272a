/* SPDX-License-Identifier: Apache-2.0
 *
 * Streams, events, copies and kernels on one GPU, through the CUDA driver API. Only pinning,
 * loading and their reversals are expected to wait for the program's kernels: see pinning.h. Any
 * thread may call the functions: each makes the GPU's context current for its duration. Those that
 * return false have described the driver's error in `error`. */
#ifndef HKI_GPU_H
#define HKI_GPU_H

#include "codec/codec.h"
#include "device/device.h"

#define HKI_GPU_TEXT 96
#define HKI_PER_THREAD_STREAM 2 /* CU_STREAM_PER_THREAD: names another stream in each thread */

typedef enum hki_direction { HKI_TO_HOST, HKI_TO_DEVICE, HKI_DIRECTIONS } hki_direction;

typedef struct hki_gpu {
    int ordinal, handle;
    void *context;
    bool retained; /* `context` is the primary one, and this holds a reference */
    void *streams[HKI_DIRECTIONS];
    char error[HKI_GPU_TEXT];
    int code; /* of that error */
} hki_gpu;

enum { HKI_GPU_INVALID_HANDLE = 400 }; /* of a stream or event that this context lacks */

/* Returns whether a query or a stream function failed because a kernel has, as by an assertion.
 * The context is then unusable for good. */
static inline bool hki_gpu_is_lost(int code) { return code >= 700 && code < 720; }

/* The kernels of codec/kernel.h in one context, and the device memory for their tables and
 * messages. They all run on one stream, so they can share it. */
typedef struct hki_gpu_kernels {
    void *module;
    void *functions[16]; /* by the codec's number */
    uint64_t input, output;
} hki_gpu_kernels;

typedef struct hki_gpu_launch {
    const hki_codec *codec;
    uint32_t steps, tiles;
    const void *input; /* host memory, which begins with the table */
    void *output;
    size_t input_bytes, output_bytes;
} hki_gpu_launch;

/* Returns the name of a function that the program's driver lacks, or NULL. */
const char *hki_gpu_load_driver(void);
/* Writes the name of a driver error, such as CUDA_ERROR_INVALID_VALUE. */
void hki_gpu_error_name(int code, char *out, size_t cap);

/* Sets the GPU and context to those of a stream. Changes nothing if the driver cannot tell. */
void hki_gpu_locate_stream(void *stream, hki_location *);
/* Creates the copy streams on the GPU that has this memory. The driver's functions are loaded.
 * Close it in any case. */
bool hki_gpu_open(hki_gpu *, const hki_location *);
void hki_gpu_close(hki_gpu *);
/* Returns whether its streams can copy this memory. */
bool hki_gpu_serves(const hki_gpu *, const hki_location *);

/* Pins memory for all GPUs. Returns whether it is pinned. */
bool hki_gpu_pin(hki_gpu *, void *memory, size_t bytes);
/* Returns false if the memory is still pinned. */
bool hki_gpu_unpin(hki_gpu *, void *memory);
/* Queues a copy on the stream of that direction. It may block if the host memory is not pinned. */
bool hki_gpu_copy(hki_gpu *, hki_direction, void *to, const void *from, size_t bytes);

/* Loads the kernels, with `bytes` for each of `input` and `output`. Leaves nothing if it fails. */
bool hki_gpu_load(hki_gpu *, hki_gpu_kernels *, size_t bytes);
bool hki_gpu_unload(hki_gpu *, hki_gpu_kernels *);
/* Queues a copy of the input, the kernel, and a copy of the output on the stream HKI_TO_HOST. */
bool hki_gpu_run(hki_gpu *, const hki_gpu_kernels *, const hki_gpu_launch *);

bool hki_gpu_is_capturing(hki_gpu *, void *stream, bool *capturing);
/* Records an event on a stream. Creates the event first if *event is NULL. */
bool hki_gpu_record(hki_gpu *, void **event, void *stream);
/* Finds out whether the work before the event's last record has finished. */
bool hki_gpu_query(hki_gpu *, void *event, bool *finished);
void hki_gpu_destroy_event(hki_gpu *, void *event); /* NULL is allowed */

#endif

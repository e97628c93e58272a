// GPU tensors, through torch's device-generic API. The build needs no CUDA headers.
#pragma once

#include "error.hpp"

#include <c10/core/Stream.h>

namespace hocket {

// Returns whether the CUDA driver reports this address as device or managed memory. The device type
// does not tell: ROCm's is "cuda" too, and the library would take its pointers for host memory.
// Throws the driver's error, unless that is a failed kernel's.
bool is_cuda_memory(const Caller &, const void *);

// Prints, once per process, that GPU tensors are experimental. Without a setting it prints nothing.
void print_gpu_notice(const char *cpu_only_setting);

// Returns a stream for work that follows an operation, and must not queue behind the program's.
c10::Stream side_stream(c10::Device);

// Returns the calling thread's current stream, for hk_options.stream. It is never NULL, so managed
// memory is staged too.
void *current_stream_handle(c10::Device);

// Returns whether the calling thread's current stream is being captured into a graph.
bool is_capturing(c10::Device);
// Lets the calling thread query events while another one captures a graph.
void relax_capture_mode();

} // namespace hocket

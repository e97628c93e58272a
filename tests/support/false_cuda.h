/* SPDX-License-Identifier: Apache-2.0
 * Functions of the false CUDA driver (false_cuda.c), found at run time, as a program with a GPU
 * finds the real one's. */
#ifndef TEST_FALSE_CUDA_H
#define TEST_FALSE_CUDA_H

#include <dlfcn.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* As in cuda.h, without which this must compile. */
typedef uint64_t CUdeviceptr;
enum { CUDA_SUCCESS = 0, CUDA_ERROR_NOT_INITIALIZED = 3 };

#define CUDA_FUNCTIONS(F)                                                                          \
    F(int, cuInit, (unsigned flags))                                                               \
    F(int, cuMemAlloc_v2, (CUdeviceptr * at, size_t bytes))                                        \
    F(int, cuMemAllocManaged, (CUdeviceptr * at, size_t bytes, unsigned flags))                    \
    F(int, cuMemHostRegister_v2, (void *at, size_t bytes, unsigned flags))                         \
    F(int, cuMemHostUnregister, (void *at))                                                        \
    F(void, false_cuda_place, (void *at))   /* where this thread's next memory will be */          \
    F(unsigned, false_cuda_queries, (void)) /* calls of cuPointerGetAttributes so far */

#define CUDA_DECLARE(result, name, arguments) static result(*name) arguments;
CUDA_FUNCTIONS(CUDA_DECLARE)

/* Loads the driver from that file. */
static inline bool cuda_load(const char *file)
{
    void *driver = dlopen(file, RTLD_NOW | RTLD_LOCAL);
#define CUDA_FIND(result, name, arguments)                                                         \
    if (!driver || !(*(void **)&name = dlsym(driver, #name))) return false;
    CUDA_FUNCTIONS(CUDA_FIND)
    return true;
}

#endif

/* SPDX-License-Identifier: Apache-2.0
 *
 * Whose memory is at an address, before and after the program has loaded a driver. The driver is a
 * mock (tests/gpu/mock_cuda.h). It stays loaded, so the order of the tests matters. */
#include "device/device.h"

#include "cuda_driver.h"
#include "test.h"

#include <sys/mman.h>

enum { BYTES = 1 << 20, GPU = 1 };

static hki_device device; /* the tests share it, as all communicators of a process do */
static const void *heap;  /* memory such as malloc gets for small blocks */

static void *pages(void)
{
    void *at = mmap(NULL, BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    assert_ptr_not_equal(at, MAP_FAILED);
    return at;
}

static void *gpu_memory(void)
{
    CUdeviceptr at;
    assert_int_equal(cuda.cuMemAlloc(&at, BYTES), CUDA_SUCCESS);
    return (void *)(uintptr_t)at;
}

static void test_without_driver(void **state)
{
    const void *at = pages();
    for (int i = 0; i < 2; i++)
        assert_int_equal(hki_device_of(&device, at), HKI_HOST);
    assert_false(hki_device_pinned(&device, at));
    assert_null(dlopen("libcuda.so.1", RTLD_NOW | RTLD_NOLOAD)); /* though it could be loaded */
}

/* What was known without a driver is forgotten when one is found. */
static void test_driver_is_loaded_late(void **state)
{
    void *at = pages();
    assert_int_equal(hki_device_of(&device, at), HKI_HOST);

    assert_true(cuda_load(MOCK_CUDA_LIBRARY));
    assert_true(cuda_use_device(GPU));
    munmap(at, BYTES);
    cuda.mock_cuda_place(at);
    assert_ptr_equal(gpu_memory(), at);
    assert_int_equal(hki_device_of(&device, pages()),
                     HKI_HOST); /* a new address: it is looked for */
    assert_int_equal(hki_device_of(&device, at), GPU);
}

static void test_kinds_of_memory(void **state)
{
    CUdeviceptr managed;
    void *pinned = pages();
    assert_int_equal(cuda.cuMemAllocManaged(&managed, BYTES, 1), CUDA_SUCCESS);
    assert_int_equal(cuda.cuMemHostRegister(pinned, BYTES, 0), CUDA_SUCCESS);
    const struct {
        const void *at;
        int device;
        bool pinned;
    } kinds[] = {
        {(const char *)gpu_memory() + BYTES / 2, GPU, false},
        {(const void *)(uintptr_t)managed, HKI_HOST, false},
        {pinned, HKI_HOST, true},
        {pages(), HKI_HOST, false},
    };
    for (size_t i = 0; i < HKI_COUNT(kinds); i++) {
        assert_int_equal(hki_device_of(&device, kinds[i].at), kinds[i].device);
        assert_int_equal(hki_device_pinned(&device, kinds[i].at), kinds[i].pinned);
    }
}

/* The program may pin any memory between two calls. */
static void test_no_address_is_cached(void **state)
{
    const uint64_t before = cuda.mock_cuda_read_counters().pointer_queries;
    for (int i = 0; i < 3; i++)
        assert_true(hki_device_is_pageable(&device, heap));
    assert_int_equal(cuda.mock_cuda_read_counters().pointer_queries, before + 3);
}

/* After any other error, /proc/self/maps decides, which is slow. */
static void test_stub_has_only_host_memory(void **state)
{
    const void *unreadable = gpu_memory();
    cuda.mock_cuda_fail(1, CUDA_ERROR_STUB_LIBRARY, false);
    assert_int_equal(hki_device_of(&device, unreadable), HKI_HOST);
    unreadable = gpu_memory(); /* the stub's answer is cached */
    cuda.mock_cuda_fail(1, CUDA_ERROR_UNKNOWN, false);
    assert_int_equal(hki_device_locate(&device, unreadable).error, CUDA_ERROR_UNKNOWN);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_without_driver),
        cmocka_unit_test(test_driver_is_loaded_late),
        cmocka_unit_test(test_kinds_of_memory),
        cmocka_unit_test(test_no_address_is_cached),
        cmocka_unit_test(test_stub_has_only_host_memory),
    };
    heap = sbrk(BYTES);
    return cmocka_run_group_tests(tests, NULL, NULL);
}

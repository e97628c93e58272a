/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver: modules and launches. An entry of the PTX runs as its own source. */
#include "mock_internal.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { KERNELS_MAX = 16 };

struct CUfunc_st {
    char name[64];
    mock_kernel *run;
    CUcontext context;
};

struct CUmod_st {
    const char *ptx;
    struct CUfunc_st functions[KERNELS_MAX];
};

typedef struct mock_launch {
    mock_kernel *run;
    uint32_t x, y;
    uint64_t argument;
} mock_launch;

static struct CUmod_st all_kernels;
static size_t kernel_count;
_Thread_local uint32_t mock_block_x, mock_block_y;

void mock_add_kernel(const char *name, mock_kernel *run)
{
    CUfunction f = &all_kernels.functions[kernel_count++];
    snprintf(f->name, sizeof f->name, "hki_kernel_%s", name);
    f->run = run;
}

static CUresult load(CUmodule *module, const char *ptx)
{
    mock_wait_for_context(mock_current_context());
    *module = malloc(sizeof **module);
    if (!*module) return CUDA_ERROR_OUT_OF_MEMORY;
    **module = all_kernels;
    (*module)->ptx = ptx;
    mock_counters.modules++;
    return CUDA_SUCCESS;
}

static CUresult unload(CUmodule module)
{
    mock_wait_for_context(mock_current_context());
    free(module);
    mock_counters.modules--;
    return CUDA_SUCCESS;
}

static CUresult find_function(CUfunction *found, CUmodule module, const char *name)
{
    for (CUfunction f = module->functions; f < module->functions + kernel_count; f++)
        if (!strcmp(f->name, name) && strstr(module->ptx, name)) {
            f->context = mock_current_context();
            *found = f;
            return CUDA_SUCCESS;
        }
    return CUDA_ERROR_NOT_FOUND;
}

/* The last block comes first, since a GPU promises no order. */
static void run_grid(void *arg)
{
    mock_launch *launch = arg;
    for (mock_block_y = launch->y; mock_block_y-- > 0;)
        for (mock_block_x = launch->x; mock_block_x-- > 0;)
            launch->run(launch->argument);
    free(launch);
}

static CUresult queue(CUfunction f, mock_launch launch, CUstream stream)
{
    if (f->context != mock_current_context())
        return mock_violation(CUDA_ERROR_INVALID_HANDLE, "the kernel is of another context");
    if (!launch.x || !launch.y || launch.y > UINT16_MAX)
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "the grid is empty or too large");
    mock_job job = {.kind = MOCK_CALL, .function = run_grid, .arg = malloc(sizeof launch)};
    if (!job.arg) return CUDA_ERROR_OUT_OF_MEMORY;
    memcpy(job.arg, &launch, sizeof launch);
    return mock_submit(stream, job, false);
}

CUresult cuModuleLoadData(CUmodule *module, const void *image) { MOCK_LOCKED(load(module, image)); }
CUresult cuModuleUnload(CUmodule hmod) { MOCK_LOCKED(unload(hmod)); }

CUresult cuModuleGetFunction(CUfunction *hfunc, CUmodule hmod, const char *name)
{
    MOCK_LOCKED(find_function(hfunc, hmod, name));
}

CUresult cuLaunchKernel(CUfunction f, unsigned gridDimX, unsigned gridDimY, unsigned gridDimZ,
                        unsigned blockDimX, unsigned blockDimY, unsigned blockDimZ,
                        unsigned sharedMemBytes, CUstream hStream, void **kernelParams,
                        void **extra)
{
    const mock_launch launch = {f->run, gridDimX, gridDimY, *(uint64_t *)kernelParams[0]};
    MOCK_LOCKED(queue(f, launch, hStream));
}

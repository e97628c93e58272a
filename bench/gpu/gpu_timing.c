/* SPDX-License-Identifier: Apache-2.0
 *
 * Times a batch of in-place f32 sums of a GPU buffer on 2 ranks, or a baseline, and checks the
 * result. Rank 0 prints the slower rank's mean in milliseconds, and the GPU's name.
 *
 * usage: gpu_timing copy|host|whole|pipelined BYTES CALLS */
#include <cuda.h>
#include <hocket/hocket.h>
#include <math.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

/* Each sum doubles the elements, which stay exact in f32 for MAX_CALLS calls. */
enum { RANKS = 2, PERIOD = 509, WARM_UP_CALLS = 3, MAX_CALLS = 100 };

static hk_comm *comm;
static CUstream stream;
static CUdeviceptr device;
static float *pinned;
static size_t count;

static void check_hocket(hk_status status)
{
    if (!status) return;
    fprintf(stderr, "gpu_timing: %s\n", hk_last_error(comm));
    exit(3);
}

static void check_cuda(CUresult result, const char *call)
{
    if (!result) return;
    fprintf(stderr, "gpu_timing: %s failed with error %d\n", call, (int)result);
    exit(3);
}
#define CUDA(call) check_cuda(call, #call)

static void download(void)
{
    CUDA(cuMemcpyDtoHAsync(pinned, device, count * sizeof *pinned, stream));
    CUDA(cuStreamSynchronize(stream));
}

static void upload(void)
{
    CUDA(cuMemcpyHtoDAsync(device, pinned, count * sizeof *pinned, stream));
    CUDA(cuStreamSynchronize(stream));
}

static void sum_on_host(void)
{
    check_hocket(hk_all_reduce(pinned, pinned, count, HK_F32, HK_SUM, comm, NULL, NULL));
}

/* Gloo's method, with hocket's host all_reduce. PyTorch caches the pinned buffer too. */
static void sum_whole(void)
{
    download();
    sum_on_host();
    upload();
}

static void sum_pipelined(void)
{
    hk_options options = HK_OPTIONS_INIT;
    options.stream = stream;
    void *data = (void *)(uintptr_t)device;
    check_hocket(hk_all_reduce(data, data, count, HK_F32, HK_SUM, comm, &options, NULL));
}

typedef struct method {
    const char *name;
    void (*call)(void);
    bool sums, result_on_gpu;
} method;

static const method methods[] = {
    {"copy", download, false, false},
    {"host", sum_on_host, true, false},
    {"whole", sum_whole, true, true},
    {"pipelined", sum_pipelined, true, true},
};

static const method *find_method(const char *name)
{
    for (size_t i = 0; i < sizeof methods / sizeof *methods; i++)
        if (!strcmp(methods[i].name, name)) return &methods[i];
    return NULL;
}

static double now_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec * 1e3 + (double)now.tv_nsec / 1e6;
}

static double mean_ms(const method *m, int calls)
{
    for (int k = 0; k < WARM_UP_CALLS; k++)
        m->call();
    check_hocket(hk_barrier(comm, NULL, NULL));
    const double begin_ms = now_ms();
    for (int k = 0; k < calls; k++)
        m->call();
    double ms = (now_ms() - begin_ms) / calls;
    check_hocket(hk_all_reduce(&ms, &ms, 1, HK_F64, HK_MAX, comm, NULL, NULL));
    return ms;
}

static size_t count_wrong(const method *m, int calls, int rank)
{
    const float scale = ldexpf(1, WARM_UP_CALLS + calls - 1);
    size_t wrong = 0;
    if (m->result_on_gpu) download();
    for (size_t i = 0; i < count; i++) {
        const float base = (float)(i % PERIOD);
        wrong += pinned[i] != (m->sums ? (2 * base + 1) * scale : base + (float)rank);
    }
    return wrong;
}

int main(int argc, char **argv)
{
    const method *m = argc == 4 ? find_method(argv[1]) : NULL;
    const long bytes = m ? strtol(argv[2], NULL, 10) : 0, calls = m ? strtol(argv[3], NULL, 10) : 0;
    setenv("HOCKET_LOSSLESS", "off", 1); /* the data is artificial */
    check_hocket(hk_comm_create_env(&comm, NULL));
    if (bytes < 4 || calls < 1 || calls > MAX_CALLS || hk_comm_ranks(comm) != RANKS) {
        fprintf(stderr,
                "usage: hocket run -n %d -- gpu_timing copy|host|whole|pipelined BYTES "
                "CALLS (1 to %d)\n",
                RANKS, MAX_CALLS);
        return 2;
    }
    const int rank = hk_comm_rank(comm);
    CUdevice gpu;
    CUcontext context;
    char name[256];
    count = (size_t)bytes / sizeof *pinned;
    CUDA(cuInit(0));
    CUDA(cuDeviceGet(&gpu, 0));
    CUDA(cuDeviceGetName(name, sizeof name, gpu));
    CUDA(cuDevicePrimaryCtxRetain(&context, gpu));
    CUDA(cuCtxSetCurrent(context));
    CUDA(cuStreamCreate(&stream, CU_STREAM_NON_BLOCKING));
    CUDA(cuMemAlloc(&device, (size_t)bytes));
    CUDA(cuMemHostAlloc((void **)&pinned, (size_t)bytes, 0));
    for (size_t i = 0; i < count; i++)
        pinned[i] = (float)(i % PERIOD) + (float)rank;
    upload();
    if (!m->sums) memset(pinned, 0, (size_t)bytes);

    const double ms = mean_ms(m, (int)calls);
    const size_t wrong = count_wrong(m, (int)calls, rank);
    if (wrong) fprintf(stderr, "gpu_timing: rank %d has %zu wrong elements\n", rank, wrong);
    if (rank == 0) printf("%.6f %s\n", ms, name);

    check_hocket(hk_comm_destroy(comm));
    CUDA(cuMemFreeHost(pinned));
    CUDA(cuMemFree(device));
    CUDA(cuStreamDestroy(stream));
    CUDA(cuDevicePrimaryCtxRelease(gpu));
    return wrong > 0;
}

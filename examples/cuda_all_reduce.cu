/* SPDX-License-Identifier: Apache-2.0
 *
 * Sums a vector in GPU memory over all ranks. A kernel writes the vector, and hocket starts after
 * that kernel: the program does not synchronize the stream.
 *
 *     nvcc cuda_all_reduce.cu -lhocket -o cuda_all_reduce
 *     hocket run -n 2 -- ./cuda_all_reduce */
#include <cuda_runtime.h>
#include <hocket/hocket.h>
#include <stdio.h>
#include <stdlib.h>

enum { COUNT = 1 << 22, THREADS = 256, PERIOD = 509 };

static void check_cuda(cudaError_t error)
{
    if (error == cudaSuccess) return;
    fprintf(stderr, "CUDA: %s\n", cudaGetErrorString(error));
    exit(3);
}

static void check_hocket(hk_status status, const hk_comm *comm)
{
    if (status == HK_OK) return;
    fprintf(stderr, "%s\n", hk_last_error(comm));
    exit(3);
}

static __global__ void fill(float *x, int rank)
{
    const unsigned i = blockIdx.x * blockDim.x + threadIdx.x;
    if (i < COUNT) x[i] = (float)(i % PERIOD + rank);
}

int main(void)
{
    hk_comm *comm;
    check_hocket(hk_comm_create_env(&comm, NULL), NULL);
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);

    /* `hocket run` and torchrun set LOCAL_RANK. Ranks may share a GPU. */
    const char *local_rank = getenv("LOCAL_RANK");
    int gpus;
    check_cuda(cudaGetDeviceCount(&gpus));
    check_cuda(cudaSetDevice((local_rank ? atoi(local_rank) : rank) % gpus));

    float *x;
    cudaStream_t stream;
    check_cuda(cudaMalloc(&x, COUNT * sizeof *x));
    check_cuda(cudaStreamCreateWithFlags(&stream, cudaStreamNonBlocking));
    fill<<<(COUNT + THREADS - 1) / THREADS, THREADS, 0, stream>>>(x, rank);
    check_cuda(cudaGetLastError());

    hk_options options = HK_OPTIONS_INIT;
    options.stream = stream;
    check_hocket(hk_all_reduce(x, x, COUNT, HK_F32, HK_SUM, comm, &options, NULL), comm);

    /* The call has returned, so the sum is in GPU memory and any stream may read it. */
    static float sum[COUNT];
    check_cuda(cudaMemcpy(sum, x, sizeof sum, cudaMemcpyDeviceToHost));
    int wrong = 0;
    for (int i = 0; i < COUNT; i++)
        wrong += sum[i] != (float)(i % PERIOD * ranks + ranks * (ranks - 1) / 2);
    printf("rank %d of %d: %d elements, %d wrong\n", rank, ranks, COUNT, wrong);

    check_hocket(hk_comm_destroy(comm), NULL);
    check_cuda(cudaStreamDestroy(stream));
    check_cuda(cudaFree(x));
    return wrong > 0;
}

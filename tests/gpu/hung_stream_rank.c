/* SPDX-License-Identifier: Apache-2.0
 * A rank of two. The stream of rank 1 hangs before an all_reduce or, with an argument, a send. */
#include "mock_cuda.h"

#include <hocket/hocket.h>
#include <stdio.h>

enum { COUNT = 4 };

int main(int argc, char **argv)
{
    hk_comm *comm;
    CUcontext context;
    CUdeviceptr address;
    if (cuInit(0) || cuDevicePrimaryCtxRetain(&context, 0) || cuCtxSetCurrent(context) ||
        cuMemAlloc(&address, COUNT * sizeof(float)) || hk_comm_create_env(&comm, NULL))
        return 2;
    void *data = (void *)(uintptr_t)address;
    const int rank = hk_comm_rank(comm);
    if (rank == 1 && mock_cuda_hang(NULL)) return 2;
    hk_status status;
    if (argc == 1)
        status = hk_all_reduce(data, data, COUNT, HK_F32, HK_SUM, comm, NULL, NULL);
    else if (rank == 1)
        status = hk_send(data, COUNT, HK_F32, 0, comm, NULL, NULL);
    else
        status = hk_recv(data, COUNT, HK_F32, 1, comm, NULL, NULL);
    printf("%s: %s\n", hk_status_name(status), hk_last_error(comm));
    hk_comm_destroy(comm);
    return status != HK_OK;
}

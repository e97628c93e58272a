/* SPDX-License-Identifier: Apache-2.0
 * Checks the errors of hk_comm_create_mpi, on two or more ranks. Compiles as C and as C++. */
#include <hocket/mpi.h>
#include <stdio.h>
#include <string.h>

/* Returns 1 unless the creation fails with this status and text. */
static int expect(MPI_Comm mpi_comm, const hk_config *config, hk_status wanted, const char *text)
{
    hk_comm *comm;
    const hk_status status = hk_comm_create_mpi(&comm, mpi_comm, config);
    if (status == wanted && !comm && strstr(hk_last_error(NULL), text)) return 0;
    fprintf(stderr, "expected '%s', got %s: %s\n", text, hk_status_name(status),
            hk_last_error(NULL));
    return 1;
}

int main(int argc, char **argv)
{
    int rank, wrong = expect(MPI_COMM_WORLD, NULL, HK_INVALID, "MPI is not initialized");
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    wrong += expect(MPI_COMM_NULL, NULL, HK_INVALID, "is MPI_COMM_NULL");

    MPI_Comm half, inter;
    MPI_Comm_split(MPI_COMM_WORLD, rank % 2, rank, &half);
    MPI_Intercomm_create(half, 0, MPI_COMM_WORLD, 1 - rank % 2, 0, &inter);
    wrong += expect(inter, NULL, HK_INVALID, "is an intercommunicator");
    MPI_Comm_free(&inter);
    MPI_Comm_free(&half);

    hk_config config = HK_CONFIG_INIT;
    if (rank == 1) config.transport = "pigeon";
    wrong += expect(MPI_COMM_WORLD, &config, rank == 1 ? HK_INVALID : HK_BOOT, "rank 1 of");

    /* Creation works after a failure, and the communicator outlives MPI. */
    hk_comm *comm;
    wrong += hk_comm_create_mpi(&comm, MPI_COMM_WORLD, NULL) != HK_OK;
    wrong += hk_barrier(comm, NULL, NULL) != HK_OK; /* for MPICH: see mpi_compare.c */
    MPI_Finalize();
    wrong += expect(MPI_COMM_WORLD, NULL, HK_INVALID, "MPI is not initialized");
    if (hk_all_reduce(&wrong, &wrong, 1, HK_I32, HK_SUM, comm, NULL, NULL)) return 1;
    if (rank == 0) printf("%d wrong\n", wrong);
    return hk_comm_destroy(comm) || wrong;
}

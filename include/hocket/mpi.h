/* SPDX-License-Identifier: Apache-2.0
 *
 * Creates a hocket communicator from an MPI communicator; see docs/guides/mpi.md. This header is
 * compiled with your program, so it works with any MPI, and libhocket links to none.
 *
 * hk_comm_create_oob calls the all-gather at most twice, on the calling thread, with about 300
 * bytes per rank. If a rank cannot start, the others get HK_BOOT with that rank's message. */
#ifndef HOCKET_MPI_H
#define HOCKET_MPI_H

#include <hocket/hocket.h>
#include <mpi.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The hk_oob_all_gather_fn of the MPI_Comm that `arg` points to. */
static inline int hk_mpi_all_gather(const void *send, void *recv, size_t bytes, void *arg)
{
    return MPI_Allgather(send, (int)bytes, MPI_BYTE, recv, (int)bytes, MPI_BYTE, *(MPI_Comm *)arg);
}

/* Creates a communicator with the ranks of the intracommunicator `mpi_comm`, all of which must call
 * it. MPI is used only during this call and on this thread. On failure *comm is NULL, and
 * hk_last_error(NULL) says why. */
static inline hk_status hk_comm_create_mpi(hk_comm **comm, MPI_Comm mpi_comm,
                                           const hk_config *config)
{
    int initialized = 0, finalized = 0, inter = 0, rank = 0, ranks = 0;
    if (!comm) return hk_set_last_error(HK_INVALID, "hk_comm_create_mpi: comm is NULL");
    *comm = NULL;
    MPI_Initialized(&initialized);
    MPI_Finalized(&finalized);
    if (!initialized || finalized)
        return hk_set_last_error(HK_INVALID, "hk_comm_create_mpi: MPI is not initialized: call "
                                             "this between MPI_Init and MPI_Finalize");
    if (mpi_comm == MPI_COMM_NULL)
        return hk_set_last_error(HK_INVALID, "hk_comm_create_mpi: mpi_comm is MPI_COMM_NULL: only "
                                             "members of a communicator may call this");
    if (MPI_Comm_test_inter(mpi_comm, &inter) != MPI_SUCCESS)
        return hk_set_last_error(HK_INVALID, "hk_comm_create_mpi: mpi_comm is not a communicator");
    if (inter)
        return hk_set_last_error(HK_INVALID,
                                 "hk_comm_create_mpi: mpi_comm is an intercommunicator: "
                                 "pass the result of MPI_Intercomm_merge");
    MPI_Comm_rank(mpi_comm, &rank);
    MPI_Comm_size(mpi_comm, &ranks);
    return hk_comm_create_oob(comm, ranks, rank, hk_mpi_all_gather, &mpi_comm, config);
}

#ifdef __cplusplus
}
#endif
#endif

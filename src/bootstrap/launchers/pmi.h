/* SPDX-License-Identifier: Apache-2.0
 *
 * Clients of the launchers' key-value stores, PMI-1 and PMIx. The caller serializes all calls.
 *
 * A task has one session with its launcher, which hocket shares with the program's MPI library.
 * This leads to the following limits:
 *
 * - MPI_Init may come before or after the first communicator. Except under Open MPI 5's mpirun,
 *   the MPI library must be loaded by then: link it, or import mpi4py first. Otherwise hocket
 *   closes the session. A statically linked MPI library is not detected.
 * - With Open MPI 5 under another launcher, call MPI_Init first: it fails in an open session.
 * - An Open MPI with built-in PMIx, such as conda-forge's 4.1, cannot share the session. In its
 *   MPI programs, create the communicator from an MPI_Comm.
 * - Under MPICH, create the first communicator before MPI_Finalize.
 * - An MPI program cannot follow a hocket program in the same task (sh -c './a; ./b').
 * - If a rank never starts, the timeout error cannot name it. */
#ifndef HKI_PMI_H
#define HKI_PMI_H

#include "bootstrap/rendezvous.h"

#define HKI_PMI_KEY "hocket-id"
#define HKI_PMI_VALUE_BYTES (2 * sizeof(hk_id) + 1)

typedef enum hki_pmi_result {
    HKI_PMI_OK,
    HKI_PMI_UNAVAILABLE, /* with text; nothing was sent */
    HKI_PMI_FAILED       /* with text; the store cannot be used again */
} hki_pmi_result;

/* Broadcast `value`, a string without white space, from rank 0 to all ranks. If an earlier program
 * of these tasks has done so, all ranks get that value instead. */
hki_pmi_result hki_pmi_broadcast(int fd, uint32_t rank, char value[HKI_PMI_VALUE_BYTES],
                                 uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT]);
hki_pmi_result hki_pmix_broadcast(uint32_t rank, char value[HKI_PMI_VALUE_BYTES],
                                  uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT]);

/* Returns whether this process has an MPI library, which may need the PMI session too. */
bool hki_pmi_shared_with_mpi(void);
/* Returns whether it has one, and has not called MPI_Init yet. */
bool hki_pmi_mpi_may_start(void);

/* Reads the address in a value. Returns false if it is malformed. (launch_exchange.c) */
bool hki_pmi_decode(const char *value, hki_rendezvous_address *);

#endif

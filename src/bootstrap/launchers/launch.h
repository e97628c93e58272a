/* SPDX-License-Identifier: Apache-2.0
 *
 * Reads what a launcher tells a rank: its number, the number of ranks, and where they meet.
 *
 * The socket of a single-host job is named after HOCKET_JOB, MASTER_PORT, the launcher's job id or
 * its PID. The variables that show a single host describe only the launcher's own job. An hk_id, or
 * a PyTorch group with another store, can include other hosts.
 *
 * A missing rank looks like a slow one, so the others wait for the full timeout. The exception is a
 * rank on rank 0's host that belonged to the previous communicator at this address and has since
 * exited. Bootstrap then fails immediately and names it, and can be retried after a respawn. This
 * does not apply to an hk_id, whose members may be new processes.
 *
 * Given a host name, rank 0 listens on all its addresses, so Debian's 127.0.1.1 in /etc/hosts is
 * harmless. */
#ifndef HKI_LAUNCH_H
#define HKI_LAUNCH_H

#include "bootstrap/launchers/identity.h"
#include "bootstrap/rendezvous.h"

/* The launcher's key-value store, through which rank 0 can publish an address. */
typedef enum hki_launch_store { HKI_STORE_NONE, HKI_STORE_PMI, HKI_STORE_PMIX } hki_launch_store;

/* What the tasks are of a Slurm step that all ranks are known to be in. */
typedef enum hki_launch_step { HKI_STEP_NONE, HKI_STEP_RANKS, HKI_STEP_DAEMONS } hki_launch_step;

typedef struct hki_launch {
    uint32_t rank, ranks;
    const char *from; /* which launcher's variables were used */
    bool root;        /* this rank is the bootstrap root: it listens at `address` */
    hki_launch_store store;
    hki_launch_step step;
    hki_rendezvous_address address;           /* with a store: the fallback, if it has a port */
    uint8_t identity[HKI_IDENTITY_BYTES]; /* `address` points here */
} hki_launch;

/* Reads the environment; `from` is of static storage. false with text: what was looked for, and the
 * line to add. */
bool hki_launch_read(hki_launch *, char text[512]);
/* Returns whether a launcher started this process as a rank. */
bool hki_launch_in_job(void);
/* Does the environment say that all ranks of the job are on this host? */
bool hki_launch_on_one_host(void);
/* Returns the number of ranks that the environment gives for the job, or 0. */
uint32_t hki_launch_ranks(void);

/* Replaces `address` and `root` by those that the store distributes, if it is needed. The first
 * call of a process waits for all ranks; later ones repeat its result. On success the caller owns
 * `listening`, which is -1 where the root has yet to listen. Thread-safe. (launch_exchange.c) */
hk_status hki_launch_exchange(hki_launch *, int listening[2], uint64_t deadline_us,
                              char text[HKI_RENDEZVOUS_TEXT]);

#endif

/* SPDX-License-Identifier: Apache-2.0
 * Reads what a launcher tells a rank: its number, the number of ranks, and where they meet. */
#ifndef HKI_LAUNCH_H
#define HKI_LAUNCH_H

#include "bootstrap/identity.h"
#include "bootstrap/rendezvous.h"

typedef struct hki_launch {
    uint32_t rank, ranks;
    const char *from; /* which launcher's variables were used */
    hki_rendezvous_address address;
    uint8_t identity[HK_TOOL_IDENTITY_BYTES]; /* `address` points here */
    int pmi_fd; /* >= 0: rank 0 makes the address and tells it by PMI-1 (hki_pmi_exchange) */
} hki_launch;

/* Reads the environment; `from` is of static storage. false with text: what was looked for, and the
 * line to add. */
bool hki_launch_read(hki_launch *, char text[512]);
/* Does the environment say that all ranks of the job are on this host? */
bool hki_launch_on_one_host(void);

/* Gives the address of one rank, for which `mine` is true, to all others; waits for them. false
 * with text. (pmi.c) */
bool hki_pmi_exchange(int fd, hki_rendezvous_address *, bool mine, uint64_t deadline_us,
                      char text[HKI_RENDEZVOUS_TEXT]);

#endif

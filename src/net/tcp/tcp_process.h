/* SPDX-License-Identifier: Apache-2.0
 * All that is known of whether another process of a job lives, and how it is reached. The job's
 * communicators, their connections and the control plane share this one record. */
#ifndef HKI_TCP_PROCESS_H
#define HKI_TCP_PROCESS_H

#include "base/base.h"

typedef enum hki_reachability {
    HKI_PROCESS_OPEN,     /* it is connected, or may be dialed */
    HKI_PROCESS_REFUSING, /* its port has never accepted: it has ended, or is behind a firewall */
    HKI_PROCESS_BLOCKED,  /* the same, and it has not connected back in time */
    HKI_PROCESS_REFUSED,  /* nobody listens there any more. That only matters to who needs it */
    HKI_PROCESS_LEFT      /* it has destroyed all communicators of the job */
} hki_reachability;

/* Times are 0 if it never happened. */
typedef struct hki_remote_process {
    hki_reachability state;
    uint64_t since_us;         /* of that state */
    uint32_t address;          /* hki_dialer.next of a link that has reached it; 0: none has */
    _Atomic uint64_t cut_us;   /* when a link to it last ended that was not idle */
    bool refusals_are_final;   /* no firewall explains them, since its port has accepted before */
    bool dials_from_preferred; /* a link has come from its preferred address */
    bool exits;                /* it has announced a clean exit */
    uint8_t exit_code;         /* in that announcement */
    bool unannounced;          /* a stream from it arrived whole, and ended without a goodbye */
    bool has_broken;           /* a link to it broke without a goodbye */
    bool is_hidden;            /* from status queries, which cannot reach it */
    bool is_excluded;          /* the job has continued without it */
    uint64_t reset_us;    /* a link to it broke that can reopen; a new control link clears it */
    uint64_t redialed_us; /* the control link was first checked after that */
    /* It owes the reply to a heartbeat since `asked_us`. Somebody here last waited for it at
     * `looked_us`, and its host had last acknowledged everything at `acknowledged_us`. */
    uint64_t asked_us, looked_us, acknowledged_us;
    uint64_t requested_us; /* it was last asked to connect back */
    uint64_t replied_us;   /* it last replied to that */
    uint64_t confirmed_us; /* the hub last had a connection to it */
    uint64_t broken_us;    /* a connection to it last ended; a control link that is up clears it */
    uint64_t answered_us;  /* it last answered a dial itself, unlike a proxy that only accepts */
    struct hki_link *carrier; /* for the shared links of new communicators (tcp_tunnel.h) */
    /* Its bootstrap connection, until a control link is up; see hki_control_keep_bootstrap. */
    bool has_bootstrap;
    int bootstrap_fd;
    struct hki_seal *bootstrap_seal;
} hki_remote_process;

#endif

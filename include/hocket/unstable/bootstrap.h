/* SPDX-License-Identifier: Apache-2.0
 *
 * Lets a language binding steer a bootstrap, and read what it has found out.
 * May change with any release. */
#ifndef HOCKET_UNSTABLE_BOOTSTRAP_H
#define HOCKET_UNSTABLE_BOOTSTRAP_H

#include <hocket/unstable/records.h>

#ifdef __cplusplus
extern "C" {
#endif

/* For bindings that distribute an id, so that its creator can connect to a rank that cannot reach
 * it. Before hk_comm_create, that rank calls the first, and passes `address` on if it returns 1.
 * The creator calls the second, also while its hk_comm_create runs in another thread. */
HK_API int hk_tool_connect_back_listen(const hk_id *id, uint32_t rank, hk_id *address);
HK_API void hk_tool_connect_back_add(const hk_id *id, uint32_t rank, const hk_id *address);

/* Works as hk_id_create, but opens no port: all ranks must be in this network namespace. */
HK_API hk_status hk_tool_id_create_local(hk_id *);

/* Attaches flags to the next bootstrap of the calling thread, which saves a collective after it.
 * hk_tool_flags_of returns those of a rank, or 0 if there is no such rank. */
HK_API void hk_tool_bootstrap_set_flags(uint32_t flags);
HK_API uint32_t hk_tool_flags_of(hk_comm *, int rank);
/* Replaces environment variables for the calling thread, until it passes NULL. `pairs` has a name
 * and a value for each, then NULL, and must stay valid. */
HK_API void hk_tool_bootstrap_set_variables(const char *const *pairs);

/* Does the same with the two IP addresses of the thread's connection to the store that carries an
 * id. Ranks try them first. */
HK_API void hk_tool_bootstrap_set_store(const char *own, const char *store);

/* How this rank reaches the others. The Python binding has a copy of this type. */
typedef struct hk_tool_routes {
    uint32_t shared_ranks;  /* that share memory with it, itself included */
    uint32_t link_mb_per_s; /* of its host: probed with TCP, nominal with RDMA; 0: unknown */
    char address[64];       /* its end of a TCP connection to another machine; "": none is open */
    uint32_t round_trip_us; /* the longest that was measured for its host; 0: none */
    uint32_t has_high_latency; /* of the communicator, so the same on all ranks */
    uint32_t is_loopback;      /* all ranks of the bootstrap reach each other over loopback */
    uint32_t sums_span_hosts;  /* or it sums in the order of a group of its size that does */
} hk_tool_routes;
HK_API void hk_tool_routes_read(hk_comm *, hk_tool_routes *);
/* Makes a communicator sum as if hk_comm_create_group had made it from these ranks of `parent`.
 * Without a parent it sums as a whole job does. All its ranks call this before they issue a sum. */
HK_API hk_status hk_tool_set_parent(hk_comm *, hk_comm *parent, const int *ranks);
/* For a caller that waits for ranks outside of hocket. Returns the communicator's status, after
 * breaking it if another rank has reported a failure, or one of this host has crashed. */
HK_API hk_status hk_tool_check_ranks(hk_comm *);
/* Returns the number of a rank's host, or -1 if there is no such rank. */
HK_API int hk_tool_host_of(hk_comm *, int rank);
typedef struct hk_tool_site {
    uint32_t number; /* in the order that the algorithms use */
    int is_declared; /* by HOCKET_SITE */
    char name[64];   /* "": only round trips show it */
} hk_tool_site;
/* Fills the site of a rank, and returns how many sites there are. Returns 0 if there is one, or one
 * for each host, or no such rank. */
HK_API uint32_t hk_tool_site_of(hk_comm *, int rank, hk_tool_site *);

#ifdef __cplusplus
}
#endif
#endif

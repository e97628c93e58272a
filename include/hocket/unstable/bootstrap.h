/* SPDX-License-Identifier: Apache-2.0
 *
 * The bootstrap connections of a job without a communicator, and what bootstrap finds out, for
 * `hocket doctor`. Over them ranks can exchange results even if their settings differ or their
 * transport fails. May change with any release. */
#ifndef HOCKET_UNSTABLE_BOOTSTRAP_H
#define HOCKET_UNSTABLE_BOOTSTRAP_H

#include <hocket/unstable/records.h>

#ifdef __cplusplus
extern "C" {
#endif

#define HK_TOOL_ERROR_BYTES 512

typedef struct hk_tool_process {
    uint32_t rank, ranks;
    uint32_t protocol;      /* version of the wire protocol */
    uint32_t rdma;          /* HOCKET_TRANSPORT selects RDMA */
    char security[8];       /* HOCKET_SECURITY */
    uint64_t host, machine; /* keys of the host, which HOCKET_HOST_KEY overrides, and the machine */
    uint64_t init_timeout_us;
    uint64_t segment_bytes; /* the most shared memory that it can export */
} hk_tool_process;

/* For bindings that distribute an id, so that its creator can connect to a rank that cannot reach
 * it. Before hk_comm_create, that rank calls the first, and passes `address` on if it returns 1.
 * The creator calls the second, also while its hk_comm_create runs in another thread. */
HK_API int hk_tool_connect_back_listen(const hk_id *id, uint32_t rank, hk_id *address);
HK_API void hk_tool_connect_back_add(const hk_id *id, uint32_t rank, const hk_id *address);

/* Works as hk_id_create, but opens no port: all ranks must be in this network namespace. */
HK_API hk_status hk_tool_id_create_local(hk_id *);

typedef struct hk_tool_bootstrap hk_tool_bootstrap;

/* Connects to rank 0 at the address that the launcher gives; rank 0 only listens. Returns NULL with
 * `error` after HOCKET_INIT_TIMEOUT. Fills `self` as far as possible in either case. */
HK_API hk_tool_bootstrap *hk_tool_bootstrap_open(hk_tool_process *self,
                                                 char error[HK_TOOL_ERROR_BYTES]);
/* Returns 1 if `all` has the bytes of every rank, unchecked. Otherwise `error` names the missing
 * ranks, and only hk_tool_bootstrap_close may follow. */
HK_API int hk_tool_bootstrap_all_gather(hk_tool_bootstrap *, const void *own, void *all,
                                        size_t bytes, uint64_t timeout_us,
                                        char error[HK_TOOL_ERROR_BYTES]);
/* Works as hk_comm_create_env, after at least one all_gather. All ranks call it, any number of
 * times. */
HK_API hk_status hk_tool_bootstrap_comm(hk_tool_bootstrap *, hk_comm **, const hk_config *);
/* NULL is allowed. */
HK_API void hk_tool_bootstrap_close(hk_tool_bootstrap *);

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
/* Returns the threads of a large call without a codec, and sets the rank's share of the CPUs. */
uint32_t hk_tool_threads(const hk_comm *, uint32_t *cpus);
/* Returns the name of the cipher of its TCP connections, or NULL if they are not encrypted. */
const char *hk_tool_cipher(const hk_comm *);
HK_API void hk_tool_routes_read(hk_comm *, hk_tool_routes *);
/* Makes a communicator sum as if hk_comm_create_group had made it from these ranks of `parent`.
 * Without a parent it sums as a whole job does. All its ranks call this before they issue a sum. */
HK_API hk_status hk_tool_set_parent(hk_comm *, hk_comm *parent, const int *ranks);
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
/* Writes "rank N at ADDRESS port P (ERROR). REMEDY" of a failed dial, or "". Not exported. */
#define HK_TOOL_DIAL_BYTES 328
void hk_tool_failed_dial(hk_comm *, char text[HK_TOOL_DIAL_BYTES]);
/* Writes the network fault that this process knows of, if any. Returns how many segments it has
 * retransmitted to other hosts. Not exported. */
struct hk_path_verdict;
uint32_t hk_tool_network_fault(hk_comm *, struct hk_path_verdict *);

#ifdef __cplusplus
}
#endif
#endif

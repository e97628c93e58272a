/* SPDX-License-Identifier: Apache-2.0
 *
 * The checks before a job. Each rank reads its facts and takes part in the probes. All ranks get
 * all results over the bootstrap connections, so they take the same steps and reach the same
 * verdicts. The checks themselves only read a doctor_job. */
#ifndef HOCKET_DOCTOR_H
#define HOCKET_DOCTOR_H

#include "comm/sites.h"
#include "common/checklist.h"
#include "common/tool.h"
#include "os/network.h"

#include <hocket/unstable/flight_path.h>
#include <hocket/unstable/routes.h>

#include <sched.h>

enum { DOCTOR_NETWORKS = 16, DOCTOR_NAMED = 4 /* most entries of a list in a message */ };
enum { DOCTOR_BUSY_PERCENT = 25 };          /* from here on, the load of other programs counts */
enum { DOCTOR_LONG_ROUND_TRIP_US = 10000 }; /* from here on, a probe may not fill the link */

typedef struct doctor_process {
    uint32_t rank, ranks;
    uint32_t rdma;          /* HOCKET_TRANSPORT selects RDMA */
    char security[8];       /* HOCKET_SECURITY */
    uint64_t host, machine; /* keys of the host, which HOCKET_HOST_KEY overrides, and the machine */
    uint64_t init_timeout_us;
    uint64_t segment_bytes; /* the most shared memory that it can export */
} doctor_process;

/* The first exchange. All releases must keep this layout. */
typedef struct doctor_version {
    char release[60], host[64];
    uint32_t protocol;
} doctor_version;

typedef struct doctor_rdma_port {
    char name[28];     /* "": none */
    uint32_t mb_per_s; /* nominal */
    int32_t numa_node;
} doctor_rdma_port;

/* What a rank knows without the others. Limits are UINT64_MAX if there is none. */
typedef struct doctor_facts {
    doctor_process process;
    cpu_set_t cpus, cores; /* allowed; a core has the number of its first CPU */
    uint64_t numa_nodes;   /* a bit for each node with an allowed CPU */
    uint32_t threads;      /* OMP_NUM_THREADS, or else PyTorch's default, or 1 */
    uint32_t online_cores;
    uint32_t busy_percent;            /* of `cpus`, by other programs; UINT32_MAX: unknown */
    uint32_t wait_percent;            /* of the time in which the rank then tried to compute */
    uint64_t quota_millicpus, cgroup; /* see hki_quota */
    uint64_t open_files, file_bytes, address_bytes, locked_bytes;
    uint64_t given_link;            /* --link-rate, in bytes per second; 0: not given */
    uint32_t slow_start_after_idle; /* TCP shrinks its window after a pause */
    doctor_rdma_port selected_port, fastest_port;
    hki_subnet networks[DOCTOR_NETWORKS]; /* unused ones have no interface */
} doctor_facts;

/* One rank's result of a probe. */
typedef struct doctor_result {
    char error[320];          /* "": none */
    uint64_t failed_after_us; /* the earliest error is the cause of the others */
    uint32_t unreachable, unreachable_ranks[DOCTOR_NAMED];
    uint32_t cpu_wait_percent; /* of the time in which it was runnable */
    hk_tool_routes routes;
    char failed_dial[328]; /* "rank N at ADDRESS port P (ERROR). REMEDY", or "" */
    hk_path_verdict network;
    uint32_t continues; /* the test for packet loss */
} doctor_result;

/* One rank's load during large all_reduces. */
typedef struct doctor_thread_load {
    uint32_t rank, threads, cpus;
    uint32_t busy_percent; /* of the CPUs that its threads can use */
    uint32_t mb_per_s;     /* that it sent to other hosts */
} doctor_thread_load;

typedef struct doctor_host {
    uint32_t leader, ranks; /* its lowest rank, and how many it has */
    /* The second best probe of its link, and the best; 0: none. A rank that is descheduled at the
     * start of a probe finds the data already there, so the best one can be far too high. */
    uint32_t mb_per_s, best_mb_per_s;
    uint32_t site; /* its index in doctor_job.sites */
} doctor_host;

typedef struct doctor_site {
    hki_site id;
    uint32_t hosts;
    double mb_per_s;        /* from its hosts to those of the other sites; 0: not measured */
    uint32_t round_trip_us; /* to the next site */
} doctor_site;

typedef struct doctor_job {
    bool is_connected;         /* to rank 0 */
    struct hki_engine *engine; /* kept, so that warnings appear once and not per communicator */
    doctor_process self;
    char error[512];          /* why the ranks cannot exchange results; "": they can */
    doctor_version *versions; /* by rank, as are the next two */
    doctor_facts *facts;
    doctor_result *results; /* of the connection probe */
    doctor_host *hosts;
    doctor_site *sites;
    uint32_t nhosts, nsites;   /* no sites: all hosts form one, or each does */
    uint32_t cpu_wait_percent; /* of the busiest host, in the least disturbed link probe */
    uint32_t round_trip_us;    /* the longest between hosts; 0: not measured */
    uint32_t other_networks;   /* that all hosts have, and that were probed */
    const hki_subnet *fastest; /* of these; NULL: none connects all hosts */
    uint32_t fastest_mb_per_s;
    doctor_thread_load busiest; /* without threads: not measured */
    const char *cipher;         /* NULL: none */
    /* What that rank sends in its best measurement with and without the cipher; 0: not compared */
    uint32_t encrypted_mb_per_s, plaintext_mb_per_s;
} doctor_job;

/* ---- doctor_facts.c */
void doctor_read_version(doctor_version *);
/* Fills all but `process`, `given_link` and the load. */
void doctor_read_facts(doctor_facts *);
/* Reads how long the calling thread has run, and waited for a CPU; both -1 if unknown. */
void doctor_read_cpu_times(long *run_ns, long *wait_ns);

/* ---- doctor_job.c */
/* Make what peers sent safe to read. The second also fills `hosts`, which has room for all ranks.
 */
void doctor_accept_versions(doctor_job *);
void doctor_accept_facts(doctor_job *);
void doctor_accept_results(const doctor_job *, doctor_result *);
/* Returns whether any rank has an error or an unreachable peer. */
bool doctor_failed(const doctor_job *, const doctor_result *);
/* Returns the end of `hosts` if the host is not listed yet. */
doctor_host *doctor_host_of(const doctor_job *, uint32_t rank);
/* Returns the network that a host uses to reach the others, or NULL. */
const hki_subnet *doctor_used_network(const doctor_job *, const doctor_host *);
uint32_t doctor_slowest_mb_per_s(const doctor_job *);

/* Texts for the arguments of printf. */
typedef struct doctor_text {
    char s[160];
} doctor_text;
doctor_text doctor_rank_text(const doctor_job *, uint32_t rank); /* "rank 2 (host b)" */
doctor_text doctor_rate_text(double mb_per_s);                   /* "9.4 Gbit/s" */
doctor_text doctor_cpus_text(const cpu_set_t *);                 /* "0-3,8" */

/* ---- doctor_bootstrap.c and doctor_probe.c. All ranks call these. They set job->error if a rank
 * is lost */
/* Connects to rank 0 at the address that the launcher gives, within HOCKET_INIT_TIMEOUT. Fills
 * `self` as far as possible in either case. */
void doctor_connect(doctor_job *);
void doctor_disconnect(doctor_job *);
bool doctor_all_gather(doctor_job *, const void *own, void *all, size_t bytes);
bool doctor_barrier(doctor_job *);
void doctor_measure_load(doctor_job *, doctor_facts *); /* in doctor_load.c */
void doctor_measure_threads(doctor_job *, hk_comm *);   /* in doctor_threads.c */
void doctor_probe(doctor_job *);
/* Returns what the busiest rank sends in large all_reduces, or 0. In doctor_threads.c. */
uint32_t doctor_measure_busiest(doctor_job *, hk_comm *);

/* ---- doctor_uplinks.c. All ranks call these */
/* Takes the communicator's sites, unless the job has some. Returns whether both have sites. */
bool doctor_read_sites(doctor_job *, hk_comm *);
/* Returns false if the communicator has failed. */
bool doctor_measure_uplinks(doctor_job *, hk_comm *);

/* ---- The checks: each fills one item */
void doctor_check_versions(const doctor_job *, checklist_item *);
void doctor_check_cpu_quota(const doctor_job *, checklist_item *);
void doctor_check_cpu_binding(const doctor_job *, checklist_item *);
void doctor_check_cpu_load(const doctor_job *, checklist_item *);
void doctor_check_numa(const doctor_job *, checklist_item *);
void doctor_check_open_files(const doctor_job *, checklist_item *);
void doctor_check_shared_memory(const doctor_job *, checklist_item *);
void doctor_check_locked_memory(const doctor_job *, checklist_item *);
void doctor_check_reachability(const doctor_job *, checklist_item *);
void doctor_check_bandwidth(const doctor_job *, checklist_item *);
void doctor_check_network(const doctor_job *, checklist_item *);
void doctor_check_rdma(const doctor_job *, checklist_item *);
void doctor_check_placement(const doctor_job *, checklist_item *);
void doctor_check_cpu_limit(const doctor_job *, checklist_item *);
void doctor_check_slow_start(const doctor_job *, checklist_item *);
void doctor_check_sites(const doctor_job *, checklist_item *);
void doctor_check_security(const doctor_job *, checklist_item *);
/* Appends all items. Those whose input is missing are skipped. */
void doctor_checklist(const doctor_job *, checklist *);
/* Skips the item, and returns true, unless several hosts have connected. */
bool doctor_skip_unconnected(const doctor_job *, checklist_item *);
/* Returns whether `bandwidth` has a problem that no measurement can change. */
bool doctor_nominal_rates_differ(const doctor_job *);
/* Returns whether the cipher may limit the job, so that a comparison without it is worthwhile. */
bool doctor_suspects_encryption(const doctor_job *);
bool doctor_encryption_limits(const doctor_job *);
/* Returns the remedy if bootstrap failed for a secret, a security level or libcrypto, or NULL. */
const char *doctor_security_remedy(const doctor_job *);
/* Returns a rank whose version differs from rank 0's, or 0. */
uint32_t doctor_other_version(const doctor_job *);
/* Returns whether bootstrap failed because it refused a rank of another release. */
bool doctor_version_refused(const doctor_job *);

#endif

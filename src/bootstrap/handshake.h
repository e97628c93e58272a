/* SPDX-License-Identifier: Apache-2.0
 *
 * What ranks exchange when they meet, and what follows from it. It uses no sockets, no clock and no
 * environment, only memory.
 *
 * Every rank gets the same tables, with one row for each rank, and draws the same conclusions from
 * them, errors included. docs/internals/protocol.md gives an overview.
 *
 * Each frame has this header, by offset and size of each field:
 *
 *   0    4  Magic "HBOT"
 *   4    2  Bootstrap version
 *   6    2  Kind. To the root: 1 join, 4 prove. From it: 2 table, 3 refusal, 5 plain
 *   8    8  Job hash; 0 in a refusal, which anyone may read
 *  16    4  Sender's rank, number of ranks, body length, round
 *
 * The communicator's `uid` hashes rank 0's nonce and the number of ranks. */
#ifndef HKI_HANDSHAKE_H
#define HKI_HANDSHAKE_H

#include "net/net.h"

/* ---- The head of each frame */
#define HKI_HANDSHAKE_HEAD 32
#define HKI_HANDSHAKE_VERSION 6
/* PROVE and PLAIN: before the first frame (bootstrap/stream.h) */
enum { HKI_JOIN = 1, HKI_TABLE, HKI_REFUSAL, HKI_PROVE, HKI_PLAIN };

typedef struct hki_handshake_head {
    uint16_t version, kind;
    uint64_t job;
    uint32_t rank, ranks; /* of the sender */
    uint32_t bytes;       /* of the body */
    uint32_t round;
} hki_handshake_head;

void hki_handshake_pack_head(const hki_handshake_head *, uint8_t out[HKI_HANDSHAKE_HEAD]);
/* false: these bytes do not come from hocket. */
bool hki_handshake_read_head(const uint8_t in[HKI_HANDSHAKE_HEAD], hki_handshake_head *);
/* Writes the refusal for a rank whose rendezvous version differs from the bootstrap root's. */
void hki_handshake_version_text(unsigned joining, unsigned root, char reason[160]);
/* May a rank join the host, whose own head is `host`? HK_INVALID with a reason: it may not. HK_BOOT
 * with a reason: nobody can, as the ranks were started with different numbers of ranks. */
hk_status hki_handshake_admit(const hki_handshake_head *join, const hki_handshake_head *host,
                              const char *address, char reason[160]);

/* ---- The hello: who a rank is, and how it is set */
#define HKI_HANDSHAKE_HELLO 680

#define HKI_CIPHERS_UNKNOWN 1  /* in a hello: the rank has not loaded libcrypto */
#define HKI_CIPHERS_REFUSED 32 /* likewise: see hki_crypto_refuses */

enum { HKI_RELAXED = 2 }; /* a value of `strict`, besides 0 and 1 */

/* It is sent as it is, and has no padding. Fields with a star must match on all ranks. */
typedef struct hki_handshake_hello {
    uint32_t version, wire; /* both* */
    int32_t pid;
    uint32_t quota_cpus;       /* of its cgroup; 0: none */
    uint32_t transport;        /* 0 auto, 1 shm, 2 tcp, 3 ib* */
    uint16_t strict;           /* determinism*: 0 run, 1 strict, 2 relaxed */
    uint16_t device_pool_log2; /* of HOCKET_DEVICE_POOL* */
    uint8_t slots;             /* HOCKET_SLOTS* */
    hki_threads threads;       /* of hki_threads_read */
    uint16_t shares;           /* has a memory file that others can map */
    uint16_t unused;
    uint64_t host_key, token, nonce;
    uint32_t slot_bytes, eager_limit; /* both*; 0 slot bytes: the default */
    uint64_t machine;
    char host[64], bell[32], forced[48]; /* the last is the start of the algorithm override */
    uint32_t numa_node, l3;              /* hki_topology_locate */
    uint64_t cgroup;                     /* that has the quota */
    uint8_t address[HKI_ADDRESSES][16];  /* IPv6 or IPv4-mapped */
    uint64_t mask[16];                   /* CPUs it may run on, modulo 1,024 */
    uint64_t forced_hash;                /* of the algorithm override* */
    uint8_t key[32];                     /* the job's, from rank 0, which alone sends a nonce */
    uint16_t ciphers;  /* 1 not known yet, 2 AES-GCM with VAES, 4 AES-OCB, 8 AES-GCM, 16 ChaCha20 */
    uint16_t security; /* HOCKET_SECURITY*: 0 default, 1 secret, 2 private, 3 off */
    uint32_t job_rank; /* hki_launcher_rank, or else as a framework counts */
    uint64_t pids;     /* in which namespace pid is its number; 0: not known */
    uint64_t heads;    /* hki_engine_heads */
} hki_handshake_hello;
_Static_assert(sizeof(hki_handshake_hello) == HKI_HANDSHAKE_HELLO, "see protocol.md");

/* Checks the received hellos[ranks], and makes their text safe to print; this rank has sent `mine`.
 * HK_BOOT with a reason if that is not among them, or if a setting differs that would make ranks
 * choose differently. Then the reason names the first rank that differs from rank 0, with both
 * values. */
hk_status hki_handshake_check_hellos(hki_handshake_hello *hellos, uint32_t ranks, uint32_t rank,
                                     const hki_handshake_hello *mine, char reason[160]);

/* The rest is for hellos that were read without an error. The lowest rank on the host of `rank`. */
uint32_t hki_handshake_leader(const hki_handshake_hello *, uint32_t rank);
/* Returns whether the transport lets the ranks of a host share memory. */
bool hki_handshake_shares_memory(const hki_handshake_hello *, uint32_t ranks);
/* Do ranks outnumber CPUs on any machine? */
bool hki_handshake_oversubscribed(const hki_handshake_hello *, uint32_t ranks);
/* Returns a rank's share of the CPUs, by affinity and cgroup quota. */
uint32_t hki_handshake_cpus(const hki_handshake_hello *, uint32_t ranks, uint32_t rank);
/* Resolves `auto` for that share, and limits what a peer has sent. */
hki_threads hki_threads_for(hki_threads setting, uint32_t cpus);

/* ---- The outcome: how far a rank has come, as it is sent */
typedef struct hki_handshake_outcome {
    uint8_t shares; /* has mapped the memory of all ranks on its host */
    uint8_t ok;     /* 0: the error says why it cannot be reached from other hosts */
    uint8_t port[2];
    uint8_t round_trip_us[4], flags[4]; /* as in hki_peer */
    char error[116];
} hki_handshake_outcome;
_Static_assert(sizeof(hki_handshake_outcome) == 128, "these are the bytes on the wire");

/* Sets the group of each peer: ranks of a host where everyone has mapped everyone form one, others
 * are alone. true: some ranks need a transport between hosts. */
bool hki_handshake_group(const hki_handshake_hello *, const hki_handshake_outcome *, uint32_t ranks,
                         hki_peer *peers);
/* Sets the port of each peer. HK_BOOT with a reason if a rank cannot use that network. */
hk_status hki_handshake_ports(const hki_handshake_outcome *, uint32_t ranks, const char *network,
                              hki_peer *peers, char reason[160]);

#endif

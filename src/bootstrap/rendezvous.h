/* SPDX-License-Identifier: Apache-2.0
 *
 * How ranks that know only an address find each other. One of them, the host, listens there, and
 * the others connect. Then they exchange blobs of fixed size in rounds, and every rank gets all
 * blobs. The connections are closed when the communicator has been created.
 *
 * Strangers can do no harm. Over a local socket only this user is heard. Over TCP a connection must
 * prove within 5 s that it knows the secret of the job, if there is one (bootstrap/stream.h). No
 * allocation has a size that a peer sent, and at most ranks + 64 connections wait to join.
 * handshake.h has the format of a frame, and peers.h the rounds.
 *
 * Most of these functions wait for others, so no lock is held. Addresses are copied.
 *
 * The root evicts the oldest pending connections, unauthenticated ones first, and drops any with
 * bad magic or no join within 5 s. A wrong version or job, or an invalid or duplicate rank, gets
 * a refusal with 256 bytes of text. A different number of ranks fails the whole bootstrap,
 * unless it came from an unauthenticated TCP peer. */
#ifndef HKI_RENDEZVOUS_H
#define HKI_RENDEZVOUS_H

#include "base/base.h"

#include <string.h>

#define HKI_RENDEZVOUS_TEXT 256
#define HKI_RENDEZVOUS_TELL_US 5000000 /* who waits for so long says for whom, once */
/* After so long of connections that close without an answer, the creator of an id has ended. */
#define HKI_RENDEZVOUS_CLOSED_US 10000000
#define HKI_RENDEZVOUS_IPS 20
#define HKI_ID_ADDRESS_BYTES 80

/* bootstrap/stream.h */
typedef struct hki_stream hki_stream;
typedef struct hki_proof hki_proof;
/* bootstrap/handshake.h */
typedef struct hki_handshake_hello hki_handshake_hello;

/* A local socket, a port, or both (local first). A port is at a host that the user has named, or at
 * the IP addresses that the maker of the rendezvous address has told. */
typedef struct hki_rendezvous_address {
    uint64_t job;   /* names the job: others are refused */
    uint32_t ranks; /* that meet there */
    char local[64]; /* abstract socket name, to which a number is added; "" = none */
    bool made;      /* its maker listens since before anybody heard of it */
    char host[256]; /* name or IP address, looked up by those who connect; "" = none */
    char ip[HKI_RENDEZVOUS_IPS][64];
    int ips;
    bool here;              /* one of them is this host's, so the local socket leads there too */
    uint16_t port;          /* 0 = no TCP */
    uint8_t random[32];     /* of an id: known to those who have it. Otherwise zeros */
    char shown[300];        /* how messages call it */
    hki_proof *proof;       /* for TCP; NULL: nobody proves anything */
    const uint8_t *identity; /* job identity; NULL: no other job can have this address */
    bool tcp_optional;       /* ranks of one host meet even if `host` and `port` are unusable */
    bool defers_identity;    /* hki_rendezvous_connect leaves that exchange to its caller */
    bool is_grow;            /* the id has crossed the connections of a communicator */
} hki_rendezvous_address;

/* Called again and again while a rendezvous waits; true: there is something to keep moving, call
 * again within milliseconds. */
typedef struct hki_idle {
    bool (*call)(void *); /* optional */
    void *arg;
    /* Tells, on the bootstrap root, the first rank that has not joined, or UINT32_MAX. Optional. */
    void (*missing)(void *, uint32_t rank);
    /* Returns true to end the wait with a failure. Optional. */
    bool (*cancelled)(void *);
    /* Gets the arguments of hki_recorder_note_bootstrap. Optional. */
    void (*note)(void *, const char *listens, const char *dials, const char *error);
} hki_idle;
static inline void hki_idle_note(hki_idle idle, const char *listens, const char *dials,
                                 const char *error)
{
    if (idle.note) idle.note(idle.arg, listens, dials, error);
}
static inline bool hki_idle_call(hki_idle idle) { return idle.call && idle.call(idle.arg); }
static inline bool hki_idle_cancelled(hki_idle idle)
{
    return idle.cancelled && idle.cancelled(idle.arg);
}
/* hki_poll_fd, while the rank's other work goes on. */
bool hki_idle_poll(hki_idle, int fd, bool write, uint64_t until_us);

/* ---- rendezvous_address.c */
/* Returns the `job` of a host and port for a job name, which may be empty. */
static inline uint64_t hki_rendezvous_job(const char *name)
{
    return hki_hash_bytes(12, name, strlen(name));
}
/* Sets the address: that port of a host that all ranks were told of. */
void hki_rendezvous_at(hki_rendezvous_address *, uint64_t job, const char *host, uint16_t port);
/* Gives the ids of the calling thread the two IP addresses of its connection to the store that
 * carries them, which are then tried first. They must stay valid until it passes NULL. */
HKI_EXPORT void hki_rendezvous_set_store(const char *own, const char *there);
/* Listens at an address: its sockets in out[0..2), -1 for none. -errno with text on failure. */
int hki_rendezvous_listen(hki_rendezvous_address *, int out[2], char text[HKI_RENDEZVOUS_TEXT]);
/* Does the same, but waits until the deadline while another job bootstraps at the address. */
int hki_rendezvous_acquire(hki_rendezvous_address *, hki_idle, uint64_t deadline_us, int out[2],
                           char text[HKI_RENDEZVOUS_TEXT]);
/* Makes an address of this host and listens there, also at any free port unless all ranks are here.
 * Other ranks need its job, port and IP addresses. -errno on failure. */
int hki_rendezvous_listen_new(hki_rendezvous_address *, bool all_here, int out[2]);
/* Completes such an address where the three have arrived. */
void hki_rendezvous_complete(hki_rendezvous_address *);
/* Does its name mean another host, as far as this one knows? Then text says which. */
bool hki_rendezvous_elsewhere(const hki_rendezvous_address *, char text[HKI_RENDEZVOUS_TEXT]);
/* Connects, with patience, until the deadline, and opens the stream. 0; or -errno with text:
 * -ESRCH if the maker of the address has ended, else why nobody was met. */
int hki_rendezvous_connect(hki_rendezvous_address *, uint32_t rank, hki_idle idle,
                           uint64_t deadline_us, hki_stream *, char text[HKI_RENDEZVOUS_TEXT]);
/* Makes one more attempt at an address that hki_rendezvous_connect has reached. Returns as
 * hki_stream_dial, or -EBUSY for another job. */
int hki_rendezvous_reconnect(const hki_rendezvous_address *, uint32_t rank, hki_idle idle,
                             uint64_t deadline_us, hki_stream *);
/* Does the same with a connection that the root makes within a few seconds (connect_back.h). */
bool hki_rendezvous_await_root(const hki_rendezvous_address *, uint32_t rank, hki_idle idle,
                               uint64_t deadline_us, hki_stream *);

/* ---- id.c: an address that the user passes on */
/* Makes an id, and listens for those who will have it. -errno on failure. */
int hki_id_create(hk_id *);
/* Does the same for a caller that knows whether all ranks are on this machine. */
HKI_EXPORT int hki_id_create_for(hk_id *, bool all_here);
/* Writes an address as an id, with as many IP addresses as there is room for. */
void hki_id_write(const hki_rendezvous_address *, hk_id *);
/* Its address; false: these bytes are no id. */
bool hki_id_read(const hk_id *, hki_rendezvous_address *);
uint64_t hki_id_job(const hk_id *);
/* Hands over the sockets of an id that this process has made; false: it has not, or the id was
 * used. Any thread may call these functions. */
bool hki_id_claim(uint64_t job, int listening[2]);
/* Returns whether this process has made the id, and not used it yet. */
bool hki_id_is_own(const hk_id *);
/* Returns whether the id has a port, and an address that is not this host's. */
bool hki_id_is_remote(const hk_id *);
/* Closes them instead, if no bootstrap has taken them. */
void hki_id_close(const hk_id *);
/* Listens for the creator of `id` (connect_back.h), and adds that address as the one of `rank`.
 * Returns false, with zeros, if the creator is on this host, or if there is no port. */
HKI_EXPORT bool hki_id_listen_back(const hk_id *id, uint32_t rank, hk_id *address);
/* Calls hki_connect_back_add with an address of hki_id_create_for. Ignores an invalid one. */
HKI_EXPORT void hki_id_add_back(const hk_id *id, uint32_t rank, const hk_id *address);

/* ---- last_meeting.c: who met at an address before. Any thread may call these functions */
/* All ranks have met there. hellos NULL: they could not, so what was known is forgotten, as another
 * process may come in the place of one that has ended. */
void hki_last_meeting_keep(const hki_rendezvous_address *, const hki_handshake_hello *hellos,
                           uint32_t rank);
/* A communicator has lost that process of this machine. */
void hki_last_meeting_lost(int pid);
/* A rank that is missing, and whose process has ended since it met the others there; zeros at
 * first, and again when the rank has come. */
typedef struct hki_absence {
    uint32_t rank;
    int pid;           /* 0: none is known yet */
    uint64_t since_us; /* when this was seen, or looked for */
} hki_absence;
/* To be called again and again while ranks are missing; true: it will not come, and text says so.
 */
bool hki_absence_lasts(hki_absence *, const hki_rendezvous_address *, uint64_t now_us,
                       char text[HKI_RENDEZVOUS_TEXT]);

/* ---- rendezvous.c */
typedef struct hki_rendezvous hki_rendezvous;
/* The host's end; takes the listening sockets over. NULL without memory. */
hki_rendezvous *hki_rendezvous_host(const int listening[2], const hki_rendezvous_address *,
                                    uint32_t ranks, uint32_t rank, hki_idle idle);
/* Another rank's end, once it has connected. NULL with the result of hki_rendezvous_connect, or
 * -ENOMEM. */
hki_rendezvous *hki_rendezvous_join(hki_rendezvous_address *, uint32_t ranks, uint32_t rank,
                                    hki_idle idle, uint64_t deadline_us, int *error,
                                    char text[HKI_RENDEZVOUS_TEXT]);

/* IP addresses that are known to work, as the ranks have met over them: this rank's and the host's;
 * "" where none is. */
void hki_rendezvous_ends(const hki_rendezvous *, char here[64], char there[64]);
/* Returns the kernel's shortest round trip to the root, or 0 without a TCP connection to it. */
uint32_t hki_rendezvous_round_trip_us(const hki_rendezvous *);
/* The host's rank, known after a round. */
uint32_t hki_rendezvous_host_rank(const hki_rendezvous *);

/* One round: all (ranks * bytes) = everybody's mine (bytes), the same on every rank. HK_BOOT, with
 * text that names who is missing, or HK_NO_MEMORY; no round may follow a failure. */
hk_status hki_rendezvous_all_gather(hki_rendezvous *, const void *mine, void *all, size_t bytes,
                                    uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT]);

/* Between two rounds: is the wait cancelled, or has a rank gone, as far as can be seen here? The
 * next round says which. */
bool hki_rendezvous_interrupted(const hki_rendezvous *);
/* After the last round: moves the connection with that rank to the caller, if there is one. */
bool hki_rendezvous_detach(hki_rendezvous *, uint32_t rank, hki_stream *);
/* Also after a failure; closes its sockets. */
void hki_rendezvous_close(hki_rendezvous *);

#endif

/* SPDX-License-Identifier: Apache-2.0
 *
 * Turns a rendezvous into peers that can be reached. All ranks go through the same rounds:
 *   1. All ranks exchange their hellos, and compare settings.
 *   2. Ranks of one host map each other's memory (share_memory.c).
 *   3. All ranks say whether this succeeded, and give their ports if the hellos show that they
 *      need a transport between hosts. If one rank of a host could not map the others, the ranks of
 *      that host use that transport too, and the ports may take another round.
 * A rank that fails says so in round 3, and then all ranks fail together.
 *
 * These functions wait. They take the engine's lock where they need it, so it is not held.
 *
 * With the optional ones, the rounds and the bytes of their bodies are:
 * - Hello (680): addresses and settings.
 * - Machine (8), only if ranks with equal machine keys differ in host name or addresses: the key
 *   that replaces the rank's own. It is new if the rank cannot reach the doorbell of the first
 *   rank with that key.
 * - Ciphers (1), only if ranks that met without a port need a network: as in the hello.
 * - Outcome (128): whether the rank mapped all local segments, and its data port if the hellos
 *   show that the job needs one. If only a failed mapping shows that, the round is repeated.
 * - RDMA, offer (768), then outcome (128): its networks; whether it opened the selected port.
 * - Ready (40): hki_link_report, in comm/latency.h.
 * - Site (161), only if all ranks name one, or all have an address in Slurm's topology that can
 *   matter: that text (160), and the number of switches in it (1). */
#ifndef HKI_PEERS_H
#define HKI_PEERS_H

#include "bootstrap/handshake.h"
#include "bootstrap/rendezvous.h"
#include "engine/engine.h"
#include "os/network.h"
#include "os/os.h"

/* One rank's part in a handshake. */
typedef struct hki_handshake {
    /* set by the caller, who keeps the engine */
    hki_engine *engine;
    uint32_t ranks, rank;
    uint64_t deadline_us;
    bool (*cancelled)(void *); /* optional: returns true to end the handshake with HK_BOOT */
    void *cancelled_arg;
    uint32_t flags; /* become hki_peer.flags on all ranks */
    /* filled by hki_peers_meet, freed by hki_peers_free */
    hki_rendezvous *rendezvous;  /* NULL: this rank has not met the others */
    hki_proof *proof;            /* what it can prove to ranks on other hosts */
    hki_handshake_hello *hellos; /* by rank, as are the peers */
    hki_job *job;                /* who takes over the peers takes it too */
    hki_peer *peers;             /* who takes them over, with their views, sets this to NULL */
    int *descriptors;            /* two by rank, for hki_share_memory: it must not fail half-way */
    hki_end *transport_end;      /* of the transport between hosts; NULL: it has none */
    bool is_other_user;          /* than the lowest rank of this host; set by hki_share_memory */
} hki_handshake;

/* Meets the other ranks and fills hellos and peers; text says why not. host: this rank listens, at
 * the address or at sockets that are open already. They are the caller's until there is a
 * rendezvous. mine: the settings of this rank; the rest is filled in here. HK_BOOT, HK_PEER_LOST
 * (the maker of the address has ended), HK_UNSUPPORTED, HK_NO_MEMORY. */
hk_status hki_peers_meet(hki_handshake *, hki_rendezvous_address *, bool host, int listening[2],
                         hki_handshake_hello *mine, char text[HKI_RENDEZVOUS_TEXT]);
/* Runs a round with a body of any size. */
hk_status hki_peers_all_gather(hki_handshake *, const void *mine, void *all, size_t bytes,
                               char text[HKI_RENDEZVOUS_TEXT]);
/* Writes the facts of hki_recorder_note_bootstrap to the flight record. */
void hki_peers_note(void *handshake, const char *listens, const char *dials, const char *error);
/* Also after a failure. */
void hki_peers_free(hki_handshake *);

/* Puts the addresses of a rank on another machine into the order in which to try them, without
 * those that lead to this machine. met: the one at which ranks have met it; zeros: none. own: the
 * networks of this machine. `local_rank`, its number on its machine, selects among equal networks.
 */
void hki_order_addresses(uint8_t address[HKI_ADDRESSES][16], const uint8_t met[16],
                         const hki_network *own, size_t networks, uint32_t local_rank);

/* Gives each machine a key of its own in the hellos. That takes a round if ranks with one key
 * differ in their host names or addresses. */
hk_status hki_separate_clones(hki_handshake *, char text[HKI_RENDEZVOUS_TEXT]);

/* Maps the memory of the other ranks on this host. false: not all of it. Only the first rank of a
 * process does so; the others call hki_share_views after the next round. */
bool hki_share_memory(hki_handshake *);
/* Takes the missing views of this host from those that the process has. false: it lacks one. */
bool hki_share_views(hki_handshake *);

#endif

/* SPDX-License-Identifier: Apache-2.0
 *
 * A simulated world of three ranks, for tests that compare transcripts of sends and receives. Up to
 * 8 f32 elements fit in an announcement, and up to 48 are eager. */
#ifndef TEST_TRANSCRIPT_H
#define TEST_TRANSCRIPT_H

#include "sim/world.h"
#include "task/p2p/p2p.h"
#include "test.h"

enum { SLOT_BYTES = 64, TRANSCRIPT_BYTES = 1 << 16 };

static hki_world world;

static inline int start(void **state)
{
    const hki_sim_params params = {.ranks = 3,
                                   .slots = 64,
                                   .slot_bytes = SLOT_BYTES,
                                   .delay_us = 1,
                                   .transcript_bytes = TRANSCRIPT_BYTES};
    return !hki_world_open(&world, &params);
}

static inline int end(void **state)
{
    hki_world_close(&world);
    return 0;
}

static inline hki_p2p_peer *peer_state(uint32_t rank, uint32_t peer)
{
    return &world.rank[rank].tasks.p2p.peers[peer];
}

/* ---- Calls of n f32 elements; time passes until they have gone as far as they can. */

static inline const hki_world_call *issue_and_run(uint32_t rank, hki_signature s, const float *in,
                                                  float *out)
{
    const hki_world_call *c = hki_world_issue(&world, rank, s, in, out);
    assert_non_null(c);
    hki_world_run(&world, 100);
    return c;
}

static inline const hki_world_call *sends(uint32_t rank, int to, int32_t tag, const float *in,
                                          size_t n)
{
    const hki_signature s = {.op = HKI_SEND, .dtype = HK_F32, .root = to, .tag = tag, .count = n};
    return issue_and_run(rank, s, in, NULL);
}

static inline const hki_world_call *receives(uint32_t rank, int from, int32_t tag, float *out,
                                             size_t n)
{
    const hki_signature s = {.op = HKI_RECV, .dtype = HK_F32, .root = from, .tag = tag, .count = n};
    return issue_and_run(rank, s, NULL, out);
}

static inline void clear(void)
{
    world.transcript_bytes = 0;
    world.transcript[0] = 0;
}

/* The transcript since it was last cleared. */
static inline void expect(const char *text)
{
    assert_string_equal(world.transcript, text);
    clear();
}

/* ---- What a false or broken rank may send */

typedef struct forgery {
    size_t bytes; /* of the message; what follows the records is 0xff */
    hki_record records[3];
    uint32_t piece_of; /* the ordinal of a piece of payload; 0: a message of records */
    uint64_t foreign;  /* bits by which its fingerprint is wrong */
} forgery;

static inline uint64_t ignore_all(void *arg, uint64_t now_us) { return HKI_SIM_NEVER; }

/* Rank 2 sends it to rank 0, and stops running the protocol itself. */
static inline void forge(forgery f)
{
    hki_port *p = world.rank[2].routes.port[HKI_P2P];
    const hki_p2p *p2p = &world.rank[2].tasks.p2p;
    const uint32_t to = 0;
    const uint64_t fingerprint = f.piece_of ? hki_piece_fingerprint(p2p, f.piece_of)
                                            : p2p->fingerprint;
    const hki_outgoing o = {.peers = &to,
                            .n = 1,
                            .bytes = f.bytes,
                            .fingerprint = fingerprint ^ f.foreign};
    uint8_t message[SLOT_BYTES];
    void *at[2];
    hki_places places = {.at = at};
    hki_sim_act(world.sim, 2, ignore_all, NULL);
    atomic_store(&world.rank[2].bulletin.sends, 1U);
    memset(message, 0xff, sizeof message);
    for (size_t k = 0; k < HKI_COUNT(f.records) && !f.piece_of && (!k || f.records[k].kind); k++)
        hki_record_put(message + k * HKI_RECORD_BYTES, f.records[k]);
    assert_int_equal(p->ops->reserve(p, &o, &places), HKI_GO);
    memcpy(at[0], message, f.bytes);
    p->ops->commit(p, &o);
    hki_world_run(&world, 100);
}

#endif

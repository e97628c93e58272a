/* SPDX-License-Identifier: Apache-2.0
 *
 * Point-to-point messages from a rank that may send anything, between the receiver's own calls. The
 * receiver stays within its buffers and its credit, leaks nothing, and at worst blames that rank.
 *
 * The first byte chooses the eager limit and the latency. Each step then has an action and an
 * argument (see step), and a message of records is followed by its bytes. */
#include "sim/world.h"
#include "task/p2p/p2p.h"
#include "target.h"

enum { SLOT_BYTES = 256, MAX_CALLS = 32, FORGER = 1 };
enum { RECORDS, PIECE, SEND, RECEIVE, RECEIVE_ANY, FAIL_ALLOCATION, ACTIONS };

static hki_world world;
static void *buffers[MAX_CALLS];
static size_t calls;

static uint64_t ignore_all(void *arg, uint64_t now_us) { return HKI_SIM_NEVER; }

static void forge(const uint8_t *data, size_t bytes, uint64_t fingerprint)
{
    hki_port *port = world.rank[FORGER].routes.port[HKI_P2P];
    const uint32_t to = 0;
    const hki_outgoing o = {.peers = &to, .n = 1, .bytes = bytes, .fingerprint = fingerprint};
    void *at[2];
    hki_places places = {.at = at};
    if (port->ops->reserve(port, &o, &places) != HKI_GO) return;
    memcpy(at[0], data, bytes);
    port->ops->commit(port, &o);
}

/* Each buffer is exactly sized, so that a sanitizer sees an access beyond it. */
static void call(hki_op op, int peer, int32_t tag, uint8_t argument)
{
    const size_t bytes = argument == UINT8_MAX ? 4096 : argument;
    const hki_signature s = {.op = op, .dtype = HK_U8, .root = peer, .tag = tag, .count = bytes};
    if (calls == MAX_CALLS) return;
    void *buffer = buffers[calls++] = calloc(hki_max(bytes, 1), 1);
    MUST(buffer);
    hki_world_issue(&world, 0, s, buffer, buffer);
}

/* Returns how many of the n bytes of `rest` it has used. */
static size_t step(uint8_t action, uint8_t argument, const uint8_t *rest, size_t n)
{
    static const uint8_t payload[SLOT_BYTES];
    const hki_p2p *p2p = &world.rank[FORGER].tasks.p2p;
    const uint8_t number = action / ACTIONS; /* a piece's ordinal, or a call's tag */
    switch (action % ACTIONS) {
    case RECORDS:
        forge(rest, hki_min(argument, n), p2p->fingerprint);
        return hki_min(argument, n);
    case PIECE:
        forge(payload, argument, hki_piece_fingerprint(p2p, number));
        break;
    case SEND:
        call(HKI_SEND, FORGER, number, argument);
        break;
    case RECEIVE:
        call(HKI_RECV, FORGER, number, argument);
        break;
    case RECEIVE_ANY:
        call(HKI_RECV, HK_ANY_SOURCE, number, argument);
        break;
    default:
        hki_alloc_fail_at(argument % 4);
    }
    return 0;
}

static void settle(void)
{
    hki_port *port = world.rank[FORGER].routes.port[HKI_P2P];
    const hki_world_rank *victim = &world.rank[0];
    const hki_failure_report *report = &victim->failure.report;
    hki_msg m;
    hki_world_run(&world, 10);
    while (port->ops->peek(port, 0, &m) == HKI_GO)
        port->ops->release(port, 0);
    MUST(victim->tasks.p2p.peers[FORGER].stored <= HKI_CREDIT_BYTES);
    MUST(victim->tasks.p2p.peers[FORGER].credit_used <= HKI_CREDIT_BYTES);
    MUST(victim->tasks.p2p.peers[FORGER].known_receives <= HKI_MAX_POSTED);
    MUST(victim->tasks.p2p.peers[FORGER].reported <= MAX_CALLS);
    if (!hki_is_broken(&victim->tasks)) return;
    MUST(report->culprit == FORGER);
    MUST(report->status == HK_CORRUPT || report->status == HK_MISMATCH);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const size_t limits[] = {0, 16, 128, 1 << 20};
    const hki_sim_params params = {.ranks = 2,
                                   .slots = 4,
                                   .slot_bytes = SLOT_BYTES,
                                   .delay_us = 1,
                                   .lends = true};
    if (!size) return 0;
    setenv("HOCKET_DEBUG_FILE", "/dev/null", 0); /* most inputs break the communicator */
    const uint64_t live = hki_alloc_live();
    MUST(hki_world_open(&world, &params));
    hki_world_set_eager_limit(&world, limits[data[0] % HKI_COUNT(limits)]);
    if (data[0] & 0x80) MUST(hki_world_set_high_latency(&world, 0));
    hki_sim_act(world.sim, FORGER, ignore_all, NULL);
    atomic_store(&world.rank[FORGER].bulletin.sends, 1U);
    for (size_t at = 1; at + 2 <= size && !hki_is_broken(&world.rank[0].tasks); at += 2) {
        at += step(data[at], data[at + 1], data + at + 2, size - at - 2);
        settle();
    }
    hki_alloc_fail_at(0);
    hki_world_close(&world);
    while (calls)
        free(buffers[--calls]);
    MUST(hki_alloc_live() == live);
    return 0;
}

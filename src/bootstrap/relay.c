/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/relay.h"

#include "bootstrap/stream.h"
#include "diag/log.h"
#include "os/os.h"

#include <stdio.h>

#define FANOUT HKI_RELAY_FANOUT
#define BUILD_US 3000000 /* for the tree to connect; the job uses the star otherwise */
#define GRACE_US 1000000 /* for the root to name a dead rank, before a relay is reported */

/* The root's reply to the relays' ids. */
typedef struct assignment {
    uint8_t relaying; /* 0: the job uses the star alone */
    hk_id parent;     /* zeros for the root's children */
} assignment;
_Static_assert(sizeof(assignment) == 1 + sizeof(hk_id), "it is sent as it is");

/* Holds keys, so it comes from hki_map_keys. */
struct hki_relay {
    hki_rendezvous *star;
    hki_rendezvous *up, *down; /* to the parent and the children; NULL where the star serves */
    uint32_t ranks, rank, root;
    hki_security security;
    hki_idle idle; /* the caller's */
    hki_proof up_proof, down_proof;
    assignment assigned;
    hk_id *ids;         /* root, while the tree is built: by rank */
    uint8_t *failed;    /* likewise */
    size_t table_bytes; /* of the current round */
};

/* ---- The tree: a heap whose positions count ranks cyclically from the root */

static uint32_t position(const hki_relay *t, uint32_t rank)
{
    return (rank + t->ranks - t->root) % t->ranks;
}

static uint32_t parent_of(const hki_relay *t, uint32_t rank)
{
    return rank == t->root ? rank : ((position(t, rank) - 1) / FANOUT + t->root) % t->ranks;
}

static bool has_relay(const hki_relay *t, uint32_t rank) { return parent_of(t, rank) != t->root; }

/* Returns the number of children for which `rank` hosts a rendezvous: none on the root. */
static uint32_t children_of(const hki_relay *t, uint32_t rank)
{
    const uint64_t first = (uint64_t)position(t, rank) * FANOUT + 1;
    return rank == t->root || first >= t->ranks ? 0 : (uint32_t)hki_min(t->ranks - first, FANOUT);
}

/* ---- Waits in the tree end when the root reports a failure or exits */

static bool call_idle(void *arg)
{
    const hki_relay *t = arg;
    return t->idle.call(t->idle.arg);
}

static bool star_failed(void *arg)
{
    const hki_relay *t = arg;
    return hki_rendezvous_interrupted(t->star);
}

static hki_idle tree_idle(hki_relay *t)
{
    return (hki_idle){.call = call_idle, .arg = t, .cancelled = star_failed};
}

/* ---- Passing a table down */

/* Runs a round in which ranks send no blob. */
static hk_status broadcast(hki_rendezvous *rendezvous, hki_reply *reply, uint64_t deadline_us,
                           char *text)
{
    uint8_t none = 0;
    return hki_rendezvous_round(rendezvous, &none, &none, 0, reply, deadline_us, text);
}

static hk_status barrier(hki_rendezvous *rendezvous, uint64_t deadline_us, char *text)
{
    uint8_t none = 0;
    return broadcast(rendezvous, &(hki_reply){.body = &none}, deadline_us, text);
}

/* Fails the bootstrap on all ranks, and replaces `text` with the root's message. A rank that dies
 * also breaks its siblings' connections, so the root gets time to name it first. */
static hk_status fail(hki_relay *t, uint32_t relay, uint64_t deadline_us, char *text)
{
    hki_idle_poll(tree_idle(t), -1, false, hki_now_us() + GRACE_US);
    if (!star_failed(t)) {
        HKI_LOG(WARN, BOOTSTRAP, t->rank, "in the rendezvous of relay rank %u (rank 0 there): %s",
                relay, text);
        hki_rendezvous_report_relay(t->star, relay, deadline_us);
    }
    barrier(t->star, deadline_us, text);
    return HK_BOOT;
}

/* Receives the table from the parent, sends it to the children, and waits until all ranks have it.
 * The root therefore stays in a round, where it detects failures, while the tree works. */
static hk_status pass_down(hki_relay *t, void *table, size_t bytes, uint64_t deadline_us,
                           char *text)
{
    hki_reply reply = {.body = table, .bytes = bytes};
    if (t->up && broadcast(t->up, &reply, deadline_us, text))
        return fail(t, parent_of(t, t->rank), deadline_us, text);
    if (t->down && broadcast(t->down, &reply, deadline_us, text))
        return fail(t, t->rank, deadline_us, text);
    return barrier(t->star, deadline_us, text);
}

static void prepare_table(hki_reply *reply, uint32_t rank)
{
    const hki_relay *t = reply->arg;
    reply->bytes = has_relay(t, rank) ? 0 : t->table_bytes;
}

hk_status hki_relay_all_gather(hki_relay *t, const void *mine, void *all, size_t bytes,
                               uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    hki_reply reply = {.body = all, .prepare = prepare_table, .arg = t};
    t->table_bytes = t->ranks * bytes;
    prepare_table(&reply, t->rank);
    const hk_status status = hki_rendezvous_round(t->star, mine, all, bytes, &reply, deadline_us,
                                                  text);
    return status ? status : pass_down(t, all, t->table_bytes, deadline_us, text);
}

/* ---- Building the tree */

/* Completes a relay's address. Its key derives from the secret file as that of any id does. */
static hk_status set_proof(const hki_relay *t, hki_rendezvous_address *address, hki_proof *proof,
                           char *text)
{
    address->relay = true;
    address->proof = proof;
    return hki_proof_read(proof, address, t->security, text);
}

/* Listens for this rank's children and writes the id, which stays unchanged on failure. */
static void listen_for_children(hki_relay *t, hk_id *id)
{
    char ignored[HKI_RENDEZVOUS_TEXT];
    hki_rendezvous_address address;
    int listening[2];
    if (hki_rendezvous_listen_new(&address, false, listening) < 0) return;
    if (address.ips && !set_proof(t, &address, &t->down_proof, ignored))
        t->down = hki_rendezvous_host(listening, &address, 1 + children_of(t, t->rank), 0,
                                      tree_idle(t));
    if (t->down) {
        hki_id_write(&address, id);
    } else {
        hki_close(listening[0]);
        hki_close(listening[1]);
    }
    explicit_bzero(address.random, sizeof address.random);
}

static bool join_parent(hki_relay *t, uint64_t deadline_us, char *text)
{
    const uint32_t parent = parent_of(t, t->rank);
    hki_rendezvous_address address;
    int error;
    if (hki_id_read(&t->assigned.parent, &address) && !set_proof(t, &address, &t->up_proof, text))
        t->up = hki_rendezvous_join(&address, 1 + children_of(t, parent),
                                    1 + (position(t, t->rank) - 1) % FANOUT, tree_idle(t),
                                    deadline_us, &error, text);
    explicit_bzero(address.random, sizeof address.random);
    return t->up;
}

static void prepare_decision(hki_reply *reply, uint32_t rank)
{
    hki_relay *t = reply->arg;
    if (rank == t->rank) t->assigned.relaying = hki_rendezvous_uses_tcp(t->star);
}

static void prepare_assignment(hki_reply *reply, uint32_t rank)
{
    static const hk_id none;
    hki_relay *t = reply->arg;
    for (uint32_t r = 0; rank == t->root && r < t->ranks; r++)
        if (children_of(t, r) && !memcmp(&t->ids[r], &none, sizeof none)) t->assigned.relaying = 0;
    t->assigned.parent = t->ids[parent_of(t, rank)];
}

/* Gathers the relays' ids on the root, which sends each rank only its parent's. */
static hk_status exchange_ids(hki_relay *t, uint64_t deadline_us, char *text)
{
    const size_t bytes = t->ranks * sizeof *t->ids;
    hki_reply reply = {&t->assigned, sizeof t->assigned, prepare_assignment, t};
    hk_id id = {0};
    if (t->rank == t->root && !(t->ids = hki_map_keys(bytes))) return hki_no_memory(text);
    if (children_of(t, t->rank)) listen_for_children(t, &id);
    const hk_status status = hki_rendezvous_round(t->star, &id, t->ids, sizeof id, &reply,
                                                  deadline_us, text);
    explicit_bzero(&id, sizeof id);
    hki_unmap_keys(t->ids, bytes);
    t->ids = NULL;
    return status;
}

static void prepare_outcome(hki_reply *reply, uint32_t rank)
{
    hki_relay *t = reply->arg;
    if (rank == t->root) t->assigned.relaying = !memchr(t->failed, true, t->ranks);
}

/* A first, empty table makes the relays accept their children and close their listeners. A firewall
 * may prevent that, so the ranks then agree whether all have got it. */
static hk_status connect_tree(hki_relay *t, uint64_t deadline_us, char *text)
{
    const uint64_t now_us = hki_now_us();
    const uint64_t until_us = now_us +
                              hki_min(BUILD_US, (hki_max(deadline_us, now_us) - now_us) / 4);
    const uint8_t failed = (has_relay(t, t->rank) &&
                            (!join_parent(t, until_us, text) || barrier(t->up, until_us, text))) ||
                           (t->down && barrier(t->down, until_us, text));
    hki_reply outcome = {&t->assigned.relaying, 1, prepare_outcome, t};
    if (t->rank == t->root && !(t->failed = hki_alloc(t->ranks))) return hki_no_memory(text);
    const hk_status status = hki_rendezvous_round(t->star, &failed, t->failed, 1, &outcome,
                                                  deadline_us, text);
    hki_free(t->failed);
    return status;
}

static hk_status build_tree(hki_relay *t, uint64_t deadline_us, char *text)
{
    hki_reply decision = {&t->assigned.relaying, 1, prepare_decision, t};
    hk_status status = broadcast(t->star, &decision, deadline_us, text);
    if (status || !t->assigned.relaying) return status;
    t->root = hki_rendezvous_host_rank(t->star);
    status = exchange_ids(t, deadline_us, text);
    return status || !t->assigned.relaying ? status : connect_tree(t, deadline_us, text);
}

hk_status hki_relay_open(hki_relay **out, hki_rendezvous *star, uint32_t ranks, uint32_t rank,
                         hki_security security, hki_idle idle, uint64_t deadline_us,
                         char text[HKI_RENDEZVOUS_TEXT])
{
    *out = NULL;
    if (ranks <= HKI_RELAY_ABOVE) return HK_OK;
    hki_relay *t = hki_map_keys(sizeof *t);
    if (!t) return hki_no_memory(text);
    *t =
        (hki_relay){.star = star, .ranks = ranks, .rank = rank, .security = security, .idle = idle};
    const hk_status status = build_tree(t, deadline_us, text);
    if (!status && t->assigned.relaying)
        *out = t;
    else
        hki_relay_close(t);
    return status;
}

void hki_relay_close(hki_relay *t)
{
    if (!t) return;
    if (t->up) hki_rendezvous_close(t->up);
    if (t->down) hki_rendezvous_close(t->down);
    hki_unmap_keys(t, sizeof *t);
}

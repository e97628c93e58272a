/* SPDX-License-Identifier: Apache-2.0
 * The processes of a host exchange the descriptors of their segments by a local socket. The lowest
 * rank passes them on. In a process with several ranks, the first one does this for all.
 *
 * The lowest listens on `hocket-fd-` plus its segment token in 16 hex digits, and checks the
 * UID. Each other rank sends its rank (4) and descriptor (`SCM_RIGHTS`). Until EOF it receives
 * batches of 64 ranks, padded with 0xffffffff, and their descriptors. */
#include "bootstrap/peers.h"

#include "diag/log.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#define SLICE_US 100000 /* between two looks whether the others are still there */

static bool same_process(const hki_handshake *h, uint32_t r)
{
    return h->hellos[r].token == h->engine->segment->token;
}

static bool same_host(const hki_handshake *h, uint32_t r)
{
    return h->hellos[r].host_key == h->hellos[h->rank].host_key;
}

static bool speaks_for_process(const hki_handshake *h, uint32_t r)
{
    for (uint32_t q = 0; q < r; q++)
        if (h->hellos[q].token == h->hellos[r].token) return false;
    return true;
}

/* Returns whether this process needs a descriptor from rank r. */
static bool awaited(const hki_handshake *h, uint32_t r)
{
    return same_host(h, r) && speaks_for_process(h, r) && !same_process(h, r);
}

static uint32_t count_awaited(const hki_handshake *h)
{
    uint32_t n = 0;
    for (uint32_t r = 0; r < h->ranks; r++)
        n += awaited(h, r);
    return n;
}

/* Takes the descriptor over. */
static void map_peer_segment(hki_handshake *h, int fd, uint32_t r)
{
    HKI_ASSERT(!h->peers[r].view && !same_process(h, r));
    hki_lock_take(&h->engine->lock);
    hki_view *v = hki_engine_view(h->engine, fd, h->hellos[r].token, h->hellos[r].bell);
    if (!v)
        hki_close(fd);
    else
        h->peers[r].view = v;
    hki_lock_give(&h->engine->lock);
}

/* Another rank of this process may have mapped a segment, and for another rank of that process. */
bool hki_share_views(hki_handshake *h)
{
    bool all = true;
    hki_lock_take(&h->engine->lock);
    for (uint32_t r = 0; r < h->ranks; r++) {
        if (!same_host(h, r) || h->peers[r].view) continue;
        h->peers[r].view = hki_engine_view(h->engine, -1, h->hellos[r].token, h->hellos[r].bell);
        all &= h->peers[r].view != NULL;
    }
    hki_lock_give(&h->engine->lock);
    return all;
}

/* This process has too few descriptors: it gives back those that it received. */
static void give_up(hki_handshake *h, int *fds, int *socks)
{
    for (uint32_t r = 0; r < h->ranks; r++) {
        hki_close(fds[r]);
        hki_close(socks[r]);
        fds[r] = socks[r] = -1;
    }
    char remedy[64];
    hki_descriptors_remedy(2 * count_awaited(h), remedy);
    HKI_LOG(WARN, SHM, h->rank,
            "too few descriptors to share memory with the other ranks of this host: %s", remedy);
}

/* Waits for a connection or a message; false: the deadline has passed, or a rank has gone. */
static bool await_next(const hki_handshake *h, int fd)
{
    uint64_t until = 0;
    while (!hki_poll_fd(fd, false, until)) {
        const uint64_t now = hki_now_us();
        if (now >= h->deadline_us || hki_rendezvous_interrupted(h->rendezvous)) return false;
        until = hki_min(h->deadline_us, now + SLICE_US);
    }
    return true;
}

/* The next connection, if it is of this user: nobody else is given anything, or listened to. */
static int accept_own(int listener)
{
    uint32_t uid;
    const int s = hki_accept(listener);
    if (s < 0 || hki_same_user(s, &uid)) return s;
    hki_close(s);
    return -EAGAIN;
}

/* Receives the descriptors of the other ranks of the host. false: some will not arrive, or
 * this process has too few descriptors. Then it closes all connections, also those that are yet
 * to come, so that no rank waits for an answer. */
static bool receive_all(hki_handshake *h, int *fds, int *socks)
{
    const int listener = h->engine->fd_listener;
    const uint32_t expected = count_awaited(h);
    uint32_t got = 0;
    bool starved = false;
    for (uint32_t r = 0; r < h->ranks; r++)
        fds[r] = socks[r] = -1;
    while (got < expected && await_next(h, listener)) {
        uint32_t r = UINT32_MAX;
        int fd = -1;
        const int s = accept_own(listener);
        if (s == -EAGAIN) continue;
        if (s < 0 && starved) return false;
        const uint64_t until = hki_min(h->deadline_us, hki_now_us() + 2000000);
        const bool valid = s >= 0 && !hki_recv_fds(s, &fd, 1, &r, sizeof r, until) &&
                           r < h->ranks && awaited(h, r) && fds[r] < 0;
        /* The kernel drops a descriptor for which the receiver has no room. */
        if (!starved && (s < 0 || (valid && fd < 0))) {
            starved = true;
            give_up(h, fds, socks);
        }
        got += valid;
        if (valid && !starved) {
            fds[r] = fd;
            socks[r] = s;
        } else {
            hki_close(fd);
            hki_close(s);
        }
    }
    return got == expected && !starved;
}

/* Sends one rank the descriptors of the others, many at a time. */
static void send_all(const hki_handshake *h, const int *fds, int sock, uint32_t to)
{
    uint32_t ranks[HKI_FDS], n = 0;
    int some[HKI_FDS];
    for (uint32_t r = 0; r < h->ranks; r++) {
        if (r != to && (fds[r] >= 0 || r == h->rank)) {
            some[n] = r == h->rank ? h->engine->segment->fd : fds[r];
            ranks[n++] = r;
        }
        if (n < HKI_FDS && r + 1 < h->ranks) continue;
        memset(ranks + n, 0xff, (HKI_FDS - n) * sizeof *ranks);
        if (n) hki_send_fds(sock, some, n, ranks, sizeof ranks);
        n = 0;
    }
}

/* The lowest rank of a host receives the descriptors of all ranks, and sends them to each. */
static void pass_descriptors(hki_handshake *h)
{
    int *fds = h->descriptors, *socks = fds + h->ranks;
    const bool all = receive_all(h, fds, socks);
    for (uint32_t to = 0; to < h->ranks; to++) {
        if (all && socks[to] >= 0) send_all(h, fds, socks[to], to);
        hki_close(socks[to]);
    }
    for (uint32_t r = 0; r < h->ranks; r++)
        if (fds[r] >= 0) map_peer_segment(h, fds[r], r);
}

/* Gives it the descriptor of this process. Returns the connection, or -1 if it is not to be: it
 * waits for this rank, so this rank tries until then. */
static int hand_in(hki_handshake *h, const char *name)
{
    uint32_t uid;
    while (hki_now_us() < h->deadline_us && !hki_rendezvous_interrupted(h->rendezvous)) {
        const int s = hki_unix_connect(name);
        h->is_other_user = s >= 0 && !hki_same_user(s, &uid);
        if (s >= 0 && !h->is_other_user &&
            !hki_send_fds(s, &h->engine->segment->fd, 1, &h->rank, sizeof h->rank))
            return s;
        hki_close(s);
        if (h->is_other_user) break;
        hki_poll_fd(-1, false, hki_now_us() + 1000);
    }
    return -1;
}

/* The other ranks send their own descriptor to it, and receive those of all others until it closes
 * the connection. */
static void exchange_descriptors(hki_handshake *h, uint32_t leader)
{
    char name[64];
    snprintf(name, sizeof name, "hocket-fd-%016llx", (unsigned long long)h->hellos[leader].token);
    const int s = hand_in(h, name);
    int fds[HKI_FDS], error = s < 0 ? s : 0;
    uint32_t ranks[HKI_FDS];
    while (!error && await_next(h, s)) {
        error = hki_recv_fds(s, fds, HKI_FDS, ranks, sizeof ranks, h->deadline_us);
        for (uint32_t k = 0; k < HKI_FDS; k++) {
            const uint32_t r = ranks[k];
            if (!error && fds[k] >= 0 && r < h->ranks && same_host(h, r) && !h->peers[r].view)
                map_peer_segment(h, fds[k], r);
            else
                hki_close(fds[k]);
        }
    }
    hki_close(s);
}

/* If the same launcher has started all ranks of this host, they look at each other's heads in one
 * file. */
static void place_head(const hki_handshake *h)
{
    const uint64_t mine = h->hellos[h->rank].heads;
    bool together = mine;
    for (uint32_t r = 0; r < h->ranks; r++)
        together &= !same_host(h, r) || h->hellos[r].heads == mine;
    hki_lock_take(&h->engine->lock);
    hki_engine_place_head(h->engine, together);
    hki_lock_give(&h->engine->lock);
}

/* A process needs no descriptor for its own memory. */
static void view_own_segment(hki_handshake *h, hki_peer *peer)
{
    hki_engine *e = h->engine;
    HKI_ASSERT(!peer->view);
    hki_lock_take(&e->lock);
    peer->view = hki_engine_view_own(e, e->segment, e->bell_name);
    hki_lock_give(&e->lock);
}

bool hki_share_memory(hki_handshake *h)
{
    const uint32_t leader = hki_handshake_leader(h->hellos, h->rank);
    /* Only if all ranks of the host have a segment that others can map, and if it is one machine:
     * HOCKET_HOST_KEY may say so of several. */
    bool possible = hki_handshake_shares_memory(h->hellos, h->ranks);
    bool all = true;
    HKI_ASSERT(leader <= h->rank);
    for (uint32_t r = 0; r < h->ranks; r++) {
        if (same_process(h, r)) view_own_segment(h, &h->peers[r]);
        possible &= !same_host(h, r) ||
                    (h->hellos[r].shares && h->hellos[r].machine == h->hellos[h->rank].machine);
    }
    if (possible) place_head(h);
    if (possible && speaks_for_process(h, h->rank)) {
        if (same_process(h, leader))
            pass_descriptors(h);
        else
            exchange_descriptors(h, leader);
    }
    if (possible) return !speaks_for_process(h, h->rank) || hki_share_views(h);
    for (uint32_t r = 0; r < h->ranks; r++)
        all &= !same_host(h, r) || h->peers[r].view;
    return all;
}

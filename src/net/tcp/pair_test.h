/* SPDX-License-Identifier: Apache-2.0
 * Test fixture: two ranks in one thread, connected by TCP over loopback. */
#ifndef HKI_TCP_PAIR_TEST_H
#define HKI_TCP_PAIR_TEST_H

#include "control/remote.h"
#include "net/lanes_test.h"
#include "net/tcp/tcp_door.h"
#include "net/tcp/tcp_shared.h"

#define SLOT ((size_t)256 << 10)

enum { UID = 78, TOKEN = 1000 };

static struct two {
    hki_bulletin bulletin[2];
    int epoll[2];
    hki_end *end[2];
    hki_board *board[2];
    hki_port *port[2];
    hki_peer peer[2], *peers[2];
    hki_job *job;
} w;

static inline void join(uint32_t r, uint64_t uid)
{
    const hki_shape shape =
        {.uid = uid, .ranks = 2, .rank = r, .channels = 2, .slots = 8, .slot_bytes = SLOT};
    const hki_joining with = {.job = w.job, .shape = &shape, .peers = w.peers};
    w.bulletin[r] = (hki_bulletin){0};
    hki_bulletin_open(&w.bulletin[r], uid);
    w.board[r] = hki_control_join_remote(&with, w.end[r], &w.bulletin[r]);
    w.port[r] = hki_tcp_port(w.board[r]->context, 0);
    assert_non_null(w.port[r]);
}

static inline int open_with(hki_job *job)
{
    memset(&w, 0, sizeof w);
    w.job = job;
    for (uint32_t r = 0; r < 2; r++) {
        char error[160];
        w.peers[r] = &w.peer[r];
        w.peer[r].token = TOKEN + r;
        w.peer[r].group = w.peer[r].process = r;
        w.epoll[r] = hki_epoll();
        w.end[r] = hki_control_plane.open(w.epoll[r], TOKEN + r, 0, true, error);
        if (!w.end[r]) {
            print_error("%s\n", error);
            return 1;
        }
        w.end[r]->jobs = job;
        w.end[r]->threads = !job;
        w.peer[r].port = w.end[r]->port;
    }
    for (uint32_t r = 0; r < 2; r++)
        join(r, UID);
    return 0;
}

static inline int open_two(void **state) { return open_with(NULL); }

/* All that they send is encrypted; without libcrypto it is not. */
static inline int open_private(void **state)
{
    hki_job *job = hki_job_new((uint8_t[HKI_KEY]){7}, true);
    const uint32_t ciphers = hki_crypto_load();
    if (ciphers) hki_job_secure(job, (hki_cipher)__builtin_ctz(ciphers));
    return open_with(job);
}

static inline void leave(uint32_t r)
{
    w.port[r]->ops->close(w.port[r]);
    w.board[r]->ops->leave(w.board[r]);
    w.board[r] = NULL;
}

static inline int close_two(void **state)
{
    for (uint32_t r = 0; r < 2; r++) {
        if (w.board[r]) leave(r);
        if (w.end[r]) w.end[r]->ops->close(w.end[r]);
        hki_close(w.epoll[r]);
    }
    hki_job_free(w.job);
    return 0;
}

static inline hki_tcp_comm *comm(uint32_t r) { return w.board[r]->context; }
static inline hki_remote *remote(uint32_t r) { return hki_remote_of(w.board[r]); }

static inline hki_remote_process *process(uint32_t r) { return &remote(r)->job->tcp.processes[!r]; }
static inline hki_link *control_link(uint32_t r) { return hki_remote_link(remote(r), !r); }

/* Passes changes of w.peer on to the jobs, which have copies. */
static inline void update_peers(void)
{
    for (uint32_t r = 0; r < 2; r++)
        memcpy(remote(r)->job->peer, w.peer, sizeof w.peer);
}

static inline bool break_rank(uint32_t r, const hki_failure_report *why)
{
    return (w.board[r]->ops->fail)(w.board[r], why, false);
}

static inline bool hears(uint32_t r, hki_failure_report *n, uint64_t now_us)
{
    return w.board[r]->ops->failed(w.board[r], n, now_us);
}

static inline void move(void)
{
    for (uint32_t r = 0; r < 2; r++)
        if (w.end[r]) w.end[r]->ops->progress(w.end[r]);
}

#define UNTIL(condition)                                                                           \
    while (!(condition))                                                                           \
    move()

/* Sends a message from rank 0, and moves both ends until rank 1 has it. */
static inline void deliver(uint32_t number, size_t bytes)
{
    assert_int_equal(send_message(w.port[0], 1, number, bytes), HKI_GO);
    UNTIL(take_message(w.port[1], 0, number, bytes) == HKI_GO);
}

#endif

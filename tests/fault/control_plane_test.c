/* SPDX-License-Identifier: Apache-2.0
 * A transport that only moves data gets failure detection from the control plane. This program
 * replaces the transport registry with one that has such a mock in front. */
#include "processes.h"

#include "comm/comm.h"
#include "net/shm/shm_area.h"
#include "net/tcp/tcp.h"
#include "os/os.h"

#include <sys/eventfd.h>
#include <sys/mman.h>

enum { RANKS = 3, SLOTS = 8, SLOT_BYTES = 1 << 20, COUNT = 100000, MOCK_ID = 200 };

typedef struct mock_fifo {
    _Atomic uint32_t sent, taken;
    hki_msg headers[SLOTS];
    uint8_t payload[SLOTS][SLOT_BYTES];
} mock_fifo;

typedef struct mock_port {
    hki_port port;
    mock_fifo (*fifos)[RANKS]; /* [source][destination] */
} mock_port;

/* Inherited by the ranks. */
static mock_fifo (*network)[RANKS][RANKS]; /* by channel */
static int wakeups[RANKS], my_rank;

static mock_fifo *outbound(hki_port *p, uint32_t r) { return &((mock_port *)p)->fifos[p->rank][r]; }
static mock_fifo *inbound(hki_port *p, uint32_t r) { return &((mock_port *)p)->fifos[r][p->rank]; }

static hki_go reserve(hki_port *p, const hki_outgoing *o, hki_places *places)
{
    for (uint32_t i = 0; i < o->n; i++) {
        mock_fifo *f = outbound(p, o->peers[i]);
        p->holder = o->peers[i];
        if (f->sent - f->taken == SLOTS) return HKI_NOT_YET;
        places->at[i] = f->payload[f->sent % SLOTS];
    }
    places->n = places->cached = o->n;
    return HKI_GO;
}

static uint64_t commit(hki_port *p, const hki_outgoing *o)
{
    for (uint32_t i = 0; i < o->n; i++) {
        mock_fifo *f = outbound(p, o->peers[i]);
        const uint32_t slot = f->sent % SLOTS;
        f->headers[slot] = (hki_msg){f->payload[slot], o->bytes, o->fingerprint, UINT64_MAX, false};
        f->sent++;
        eventfd_write(wakeups[o->peers[i]], 1);
    }
    return 0;
}

static hki_go peek(hki_port *p, uint32_t peer, hki_msg *message)
{
    mock_fifo *f = inbound(p, peer);
    if (f->sent == f->taken) return HKI_NOT_YET;
    *message = f->headers[f->taken % SLOTS];
    return HKI_GO;
}

static void release(hki_port *p, uint32_t peer)
{
    inbound(p, peer)->taken++;
    eventfd_write(wakeups[peer], 1);
}

static bool settled(hki_port *p, uint64_t mark, bool up_to) { return true; }
static uint32_t unread(hki_port *p, uint32_t peer) { return 0; } /* commit delivers */
static void close_port(hki_port *p) { free(p); }

static hki_port *open_port(void *context, uint32_t channel)
{
    static const hki_port_ops ops = {.reserve = reserve,
                                     .commit = commit,
                                     .settled = settled,
                                     .peek = peek,
                                     .release = release,
                                     .unread = unread,
                                     .close = close_port};
    const hki_shape *s = context;
    HKI_ASSERT(s->slots <= SLOTS && s->slot_bytes <= SLOT_BYTES);
    mock_port *p = malloc(sizeof *p);
    p->port = (hki_port){.ops = &ops, .ranks = RANKS, .rank = s->rank, .slot_bytes = s->slot_bytes};
    p->port.per_peer_bytes = s->slot_bytes;
    p->fifos = network[channel];
    return &p->port;
}

static void *open_context(const hki_joining *j)
{
    return j->end ? memcpy(malloc(sizeof *j->shape), j->shape, sizeof *j->shape) : NULL;
}

static hki_end *open_end(int epoll, uint64_t token, uint32_t rank, bool here, char error[160])
{
    hki_epoll_add(epoll, wakeups[my_rank], true, false, 0);
    return calloc(1, sizeof(hki_end));
}

static void close_end(hki_end *end) { free(end); }
static bool progress(hki_end *end) { return !eventfd_read(wakeups[my_rank], &(eventfd_t){0}); }

static const hki_end_ops end_ops = {.open = open_end, .close = close_end, .progress = progress};
static const hki_transport mock_transport = {.id = MOCK_ID,
                                             .name = "mock",
                                             .title = "a mock",
                                             .reach = HKI_BETWEEN_HOSTS,
                                             .port = open_port,
                                             .end = &end_ops,
                                             .join = open_context,
                                             .leave = free};
const hki_transport *const hki_transports[] = {&mock_transport, &hki_transport_shm,
                                               &hki_transport_tcp, NULL};

static enum mock_fault { NONE, KILL, STOP, ABORT, DESTROY, MISMATCH } fault; /* of the last rank */

static int run_rank(int rank, int ranks, int out)
{
    static int32_t x[COUNT];
    const enum mock_fault mine = rank == RANKS - 1 ? fault : NONE;
    my_rank = rank;
    setenv("HOCKET_TRANSPORT", "mock", 1);
    if (fault == STOP) setenv("HOCKET_HEARTBEAT_TIMEOUT", "2s", 1);
    hk_comm *comm = join(out);
    for (int i = 0; i < COUNT; i++)
        x[i] = i + rank;
    hk_status status = hk_all_reduce(x, x, COUNT, HK_I32, HK_SUM, comm, NULL, NULL);
    for (int i = 0; !status && i < COUNT; i++)
        if (x[i] != 3 * i + 3) return FAILED;
    if (mine == KILL || mine == STOP) raise(mine == KILL ? SIGKILL : SIGSTOP);
    if (mine == ABORT) hk_comm_abort(comm);
    if (!status && mine != DESTROY)
        status = hk_all_reduce(x, x, 1 + (mine == MISMATCH), HK_I32, HK_SUM, comm, NULL, NULL);
    say(out, "%s", status ? hk_last_error(comm) : "correct");
    hk_comm_destroy(comm);
    return FINE;
}

static void expect_report(enum mock_fault injected, const char *text)
{
    world w;
    fault = injected;
    start(&w, RANKS, run_rank);
    for (int r = 0; r < RANKS - 1; r++)
        waitid(P_PID, w.pid[r], &(siginfo_t){0}, WEXITED | WNOWAIT);
    kill(w.pid[RANKS - 1], SIGCONT);
    finish(&w);
    expect_others(&w, RANKS - 1, FINE, text);
    if (fault) expect_others(&w, RANKS - 1, FINE, "rank 2 (host");
    assert_true(network[0][0][1].taken + network[1][0][1].taken > 0);
    assert_int_equal(madvise(network, HKI_PORTS * sizeof *network, MADV_REMOVE), 0); /* resets */
}

static void data_goes_through_the_transport(void **state) { expect_report(NONE, "correct"); }
static void killed_rank_is_named(void **state) { expect_report(KILL, "died"); }
static void stopped_rank_is_named(void **state) { expect_report(STOP, "is stopped"); }
static void abort_is_reported(void **state) { expect_report(ABORT, "aborted by"); }
static void early_destroy_is_reported(void **state) { expect_report(DESTROY, "has left"); }
static void mismatch_is_explained(void **state) { expect_report(MISMATCH, "differ in count"); }

/* The transport's context must not hide the control plane's port. */
static void thread_ranks_find_the_control_plane(void **state)
{
    hk_comm *comms[RANKS];
    hk_config config = HK_CONFIG_INIT;
    config.transport = "mock";
    assert_int_equal(hk_comm_create_local_config(comms, RANKS, &config), HK_OK);
    assert_int_not_equal(comms[RANKS - 1]->routes.peers[0]->port, 0);
    for (int r = 0; r < RANKS; r++) {
        hk_comm_abort(comms[r]);
        hk_comm_destroy(comms[r]);
    }
}

static void ids_do_not_depend_on_the_registry(void **state)
{
    assert_string_equal(hki_transport_name(1), "shm");
    assert_string_equal(hki_transport_name(2), "tcp");
    assert_string_equal(hki_transport_name(MOCK_ID), "mock");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(data_goes_through_the_transport),
        cmocka_unit_test(killed_rank_is_named),
        cmocka_unit_test(stopped_rank_is_named),
        cmocka_unit_test(abort_is_reported),
        cmocka_unit_test(early_destroy_is_reported),
        cmocka_unit_test(mismatch_is_explained),
        cmocka_unit_test(thread_ranks_find_the_control_plane),
        cmocka_unit_test(ids_do_not_depend_on_the_registry),
    };
    for (int r = 0; r < RANKS; r++)
        wakeups[r] = eventfd(0, EFD_NONBLOCK);
    network = map_shared(HKI_PORTS * sizeof *network);
    return cmocka_run_group_tests(tests, NULL, NULL);
}

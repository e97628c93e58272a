/* SPDX-License-Identifier: Apache-2.0
 *
 * Time limits: every operation waits as long as its own limit says, whatever the communicator's is,
 * and no longer. Rank 0 calls each operation, and rank 1 comes late. Ranks are threads; all
 * operations wait at the same time, each on a communicator of its own. */
#include "collectives.h"
#include "members.h"
#include "os/os.h"

enum { SHORT_US = 400000, LONG_US = 60000000, COUNT = 1000 };

/* What has a limit: collectives, and what follows here. Creating a communicator has that of its
 * parent. */
enum { SEND = HKI_SEND, RECV, GROUP, SPLIT = HKI_OPS, DUP, WHATS };
static const char *const more[] = {"split", "dup"};

typedef struct trial {
    int what;
    const char *transport;
    bool in_time; /* rank 1 comes after the communicator's limit, but before the operation's */
    pthread_t threads[2];
    pthread_barrier_t late; /* rank 1 waits here until rank 0 has waited long enough */
    hk_comm *comms[2];
    float out[2][2 * COUNT];
    uint64_t took_us;
    hk_status status[2];
    char failure[300];
} trial;

static const char *name_of(const trial *t)
{
    return t->what < HKI_OPS ? hki_op_name((hki_op)t->what) : more[t->what - HKI_OPS];
}

static hk_status send_and_recv(hk_comm *comm, float *in, float *out, const hk_options *o,
                               hk_request **request)
{
    const int other = 1 - hk_comm_rank(comm);
    hk_group_start(comm);
    hk_send(in, COUNT, HK_F32, other, comm, o, NULL);
    hk_recv(out, COUNT, HK_F32, other, comm, o, NULL);
    return hk_group_end(comm, request);
}

static hk_status derive(hk_comm *comm, int what)
{
    hk_comm *child = NULL;
    const hk_status status = what == DUP ? hk_comm_dup(comm, &child)
                                         : hk_comm_split(comm, 0, 0, &child);
    hk_comm_destroy(child);
    return status;
}

/* Of operations with a root it is the rank for which the other one waits. */
static hk_status call(trial *t, int rank, const hk_options *o, hk_request **request)
{
    static float in[2 * COUNT];
    static const size_t counts[] = {COUNT, COUNT};
    hk_comm *comm = t->comms[rank];
    float *out = t->out[rank];
    if (hki_op_is_collective((hki_op)t->what)) {
        const hki_call c = {.op = (hki_op)t->what,
                            .root = hki_ops[t->what].in.on_root ? 1 : 0,
                            .dtype = HK_F32,
                            .redop = HK_SUM,
                            .count = COUNT,
                            .in_counts = counts,
                            .out_counts = counts};
        return call_collective(&c, in, out, comm, o, request);
    }
    switch (t->what) {
    case SEND:
    case RECV:
        return (t->what == SEND) == (rank == 0)
                   ? hk_send(in, COUNT, HK_F32, 1 - rank, comm, o, request)
                   : hk_recv(out, COUNT, HK_F32, 1 - rank, comm, o, request);
    case GROUP:
        return send_and_recv(comm, in, out, o, request);
    default:
        return derive(comm, t->what);
    }
}

static void *waits(void *arg)
{
    trial *t = arg;
    hk_options o = HK_OPTIONS_INIT;
    hk_request *request = NULL;
    o.timeout_us = t->in_time ? LONG_US : SHORT_US;
    const uint64_t begin = hki_now_us();
    if (t->in_time) {
        t->status[0] = call(t, 0, &o, &request);
        if (!t->status[0]) t->status[0] = hk_wait_for(&request, 3 * SHORT_US / 2);
        if (t->status[0] != HK_WAIT_EXPIRED)
            snprintf(t->failure, sizeof t->failure, "did not wait: %s", hk_last_error(t->comms[0]));
        pthread_barrier_wait(&t->late);
        t->status[0] = hk_wait(&request);
    } else {
        t->status[0] = call(t, 0, &o, NULL);
        t->took_us = hki_now_us() - begin;
        pthread_barrier_wait(&t->late);
    }
    return NULL;
}

static void *comes_late(void *arg)
{
    trial *t = arg;
    hk_options o = HK_OPTIONS_INIT;
    o.timeout_us = LONG_US;
    pthread_barrier_wait(&t->late);
    /* What rank 0 had sent may still be enough for the first call. */
    for (int k = 0; k < 2 && !t->status[1]; k++) {
        t->status[1] = call(t, 1, &o, NULL);
        if (t->in_time) break;
    }
    return NULL;
}

static void begin(trial *t)
{
    hk_config config = HK_CONFIG_INIT;
    config.transport = t->transport;
    config.timeout_us = t->in_time || t->what >= SPLIT ? SHORT_US : LONG_US;
    assert_int_equal(hk_comm_create_local_config(t->comms, 2, &config), HK_OK);
    if (hki_op_is_collective((hki_op)t->what) && hki_op_scans((hki_op)t->what)) {
        hk_comm *first = t->comms[0]; /* in a scan, the higher rank is the one that waits */
        t->comms[0] = t->comms[1];
        t->comms[1] = first;
    }
    pthread_barrier_init(&t->late, NULL, 2);
    assert_int_equal(pthread_create(&t->threads[0], NULL, waits, t), 0);
    assert_int_equal(pthread_create(&t->threads[1], NULL, comes_late, t), 0);
}

static void end(trial *t)
{
    const hk_status want = t->in_time ? HK_OK : HK_TIMEOUT;
    for (int r = 0; r < 2; r++)
        pthread_join(t->threads[r], NULL);
    for (int r = 0; r < 2; r++) {
        if (t->status[r] != want && !*t->failure)
            snprintf(t->failure, sizeof t->failure, "rank %d got %s: %s", r,
                     hk_status_name(t->status[r]), hk_last_error(t->comms[r]));
        hk_comm_destroy(t->comms[r]);
    }
    if (!t->in_time && (t->took_us < SHORT_US || t->took_us > LONG_US / 2) && !*t->failure)
        snprintf(t->failure, sizeof t->failure, "took %.1f s", (double)t->took_us / 1e6);
    pthread_barrier_destroy(&t->late);
    if (*t->failure)
        fail_msg("%s over %s, rank 1 comes %s the limit: %s", name_of(t), t->transport,
                 t->in_time ? "before" : "after", t->failure);
}

static void each_operation(const char *transport)
{
    static trial trials[2 * WHATS];
    int n = 0;
    for (int what = 0; what < WHATS; what++)
        for (int in_time = 0; in_time <= (what < SPLIT); in_time++, n++) {
            trials[n] = (trial){.what = what, .transport = transport, .in_time = in_time};
            begin(&trials[n]);
        }
    while (n--)
        end(&trials[n]);
}

/* Both ranks send, and neither receives: without a limit they would wait for ever. */
static void sends(member *s)
{
    hk_options o = HK_OPTIONS_INIT;
    float x[COUNT] = {0};
    o.timeout_us = SHORT_US;
    const hk_status status = hk_send(x, COUNT, HK_F32, 1 - s->rank, s->comm, &o, NULL);
    pthread_barrier_wait(s->barrier); /* neither leaves while the other waits */
    CHECK(s, status == HK_TIMEOUT);
    CHECK(s, strstr(hk_last_error(s->comm), "send #1 f32[1000] to rank"));
}

static void two_sends(void **state) { with_config(2, sends, (hk_config)HK_CONFIG_INIT); }

static void in_memory(void **state) { each_operation("auto"); }
static void over_tcp(void **state) { each_operation(test_network()); }

int main(void)
{
    setenv("HOCKET_DEBUG", "VERSION", 1); /* quiet: each limit that passes is a WARN line */
    const struct CMUnitTest tests[] = {cmocka_unit_test(in_memory), cmocka_unit_test(over_tcp),
                                       cmocka_unit_test(two_sends)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}

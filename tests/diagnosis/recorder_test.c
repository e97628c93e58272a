/* SPDX-License-Identifier: Apache-2.0
 * What the flight recorder keeps, and for how long. Each case has a folder of its own. */
#include "files.h"
#include "comm/records/flight.h"
#include "monitor/evidence.h"
#include "members.h"

#include "diag/recorder.h"
#include "os/os.h"
#include "os/record_file.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/stat.h>

static char folder[32];

static int make_folder(void **state)
{
    snprintf(folder, sizeof folder, "/tmp/hocket-recorder-XXXXXX");
    return !mkdtemp(folder) || setenv("HOCKET_FLIGHT_RECORDER", folder, 1);
}

static void remove_file(const hki_record_file *file, void *arg) { unlink(file->path); }

static int remove_folder(void **state)
{
    hki_record_file_list(folder, "*", remove_file, NULL);
    return rmdir(folder);
}

static void count_file(const hki_record_file *file, void *arg) { ++*(int *)arg; }

static int count_files(const char *pattern)
{
    int n = 0;
    hki_record_file_list(folder, pattern, count_file, &n);
    return n;
}

typedef struct record_search {
    uint32_t rank;
    hk_flight *found;
} record_search;

static void take_record(const char *path, hk_flight *f, const char *error, void *arg)
{
    record_search *search = arg;
    struct stat s;
    MUST(f && !stat(path, &s) && s.st_size <= 256 << 10 && (s.st_mode & 0777) == 0600);
    if (f->header.rank == search->rank && !search->found)
        search->found = f;
    else
        hki_free(f);
}

static hk_flight *record_of(int rank)
{
    record_search search = {(uint32_t)rank, NULL};
    MUST(!hki_flight_scan(NULL, HKI_FLIGHT_RECORD, take_record, &search) && search.found);
    return search.found;
}

enum { ROUNDS = 700 };

/* Reading another thread's record while it changes would be a data race. */
static hk_flight *own_record(member *m)
{
    pthread_barrier_wait(m->barrier);
    hk_flight *f = record_of(m->rank);
    pthread_barrier_wait(m->barrier);
    return f;
}

static void mixed_calls(member *m)
{
    static const char *const names[][3] = {{"all_reduce", "send", "barrier"},
                                           {"all_reduce", "recv", "barrier"}};
    int32_t x[ROUNDS] = {0};
    for (size_t i = 1; i <= ROUNDS; i++) {
        hk_request *request;
        OK(m, hk_all_reduce(x, x, i, HK_I32, HK_SUM, m->comm, NULL, NULL));
        OK(m, m->rank ? hk_recv(x, i, HK_I32, 0, m->comm, NULL, NULL)
                      : hk_send(x, i, HK_I32, 1, m->comm, NULL, NULL));
        OK(m, hk_barrier(m->comm, NULL, &request));
        OK(m, hk_wait(&request));
    }
    hk_flight *f = own_record(m);
    bool right = f->ncalls == 1024 && f->header.now.calls == 3 * ROUNDS &&
                 f->state == HK_FLIGHT_RUNNING && f->comms[0].entered == 2 * ROUNDS;
    for (uint32_t i = 0; right && i < f->ncalls; i++) {
        const uint32_t number = 3 * ROUNDS - 1024 + i, round = number / 3 + 1, kind = number % 3;
        const hk_flight_call *call = &f->calls[i];
        right = !strcmp(hki_op_name(call->signature.op), names[m->rank][kind]) &&
                call->status == HK_OK && call->signature.count == (kind == 2 ? 0 : round) &&
                call->seq == (kind == 1 ? round : 2 * round - !kind);
    }
    hki_free(f);
    CHECK(m, right);
}

static void the_last_1024_calls_are_kept_until_a_clean_end(void **state)
{
    hk_config config = member_config();
    with_config(2, mixed_calls, config);
    config.eager_limit = 4096;
    with_config(2, mixed_calls, config);
    assert_int_equal(count_files("*"), 0);
}

/* Traces of 1 ms begin and end inside spans, operations and the lives of communicators. */
static void traced_now_and_then(member *m)
{
    hk_flight_log *log = &m->comm->engine->recorder.record->context.log;
    uint64_t request = 0;
    for (int32_t i = 0; i < 400; i++) {
        int32_t x[4096] = {i};
        hk_request *pending;
        hk_comm *copy = NULL;
        hk_stats_t stats = {.size = sizeof stats};
        OK(m, hk_span_begin(m->comm, "step"));
        if (i % 37 == 0) OK(m, hk_comm_dup(m->comm, &copy));
        OK(m, hk_all_reduce(x, x, i % 2 ? 1 : 4096, HK_I32, HK_SUM, m->comm, NULL, &pending));
        if (i % 23 == m->rank)
            HKI_STATUS_SET(log, trace_request, request = HKI_LIVE_REQUEST(request, 1));
        if (copy) OK(m, hk_barrier(copy, NULL, NULL));
        OK(m, hk_wait(&pending));
        if (copy) OK(m, hk_comm_destroy(copy));
        OK(m, hk_span_end(m->comm));
        OK(m, hk_stats(m->comm, &stats));
        CHECK(m, x[0] == 2 * i && !stats.calls);
    }
    CHECK(m, count_files("*.hklive") > 0);
    pthread_barrier_wait(m->barrier);
}

static void live_traces_change_no_result(void **state)
{
    with_transport(2, "auto", traced_now_and_then);
    with_transport(2, "tcp", traced_now_and_then);
    assert_int_equal(count_files("*"), 0);
}

static void different_counts(member *m)
{
    float x[2] = {0};
    CHECK(m, hk_all_reduce(x, x, 1 + (size_t)m->rank, HK_F32, HK_SUM, m->comm, NULL, NULL) ==
                 HK_MISMATCH);
}

static void a_failure_is_kept(void **state)
{
    with_transport(2, "auto", different_counts);
    hk_flight *f = record_of(1);
    assert_int_equal(f->state, HK_FLIGHT_EXITED);
    assert_int_equal(f->header.failure.status, HK_MISMATCH);
    assert_int_equal(f->calls[0].status, HK_MISMATCH);
    assert_non_null(strstr(f->header.failure.text, "They differ in count"));
    hki_free(f);
}

static void idle_abort(member *m) { hk_comm_abort(m->comm); }

static void aborting_an_idle_communicator_is_a_clean_end(void **state)
{
    with_transport(2, "auto", idle_abort);
    assert_int_equal(count_files("*"), 0);
}

/* Runs a process that makes one call, and ends without destroying its communicator. */
static int end_process(int how)
{
    fflush(NULL);
    const pid_t child = fork();
    if (child) return exit_code(child);
    static hk_comm *comm;
    MUST(!hk_comm_create_local(&comm, 1) && !hk_barrier(comm, NULL, NULL));
    const pid_t grandchild = fork();
    if (!grandchild) exit(0); /* must not remove its parent's record */
    MUST(exit_code(grandchild) == 0 && count_files("*") == 1);
    if (how < 0) raise(-how);
    exit(how);
}

static void only_exit_code_0_removes_the_record(void **state)
{
    assert_int_equal(end_process(0), 0);
    assert_int_equal(count_files("*"), 0);
    assert_int_equal(end_process(7), 7);
    hk_flight *f = record_of(0);
    assert_int_equal(f->header.end, -1 - 7);
    hki_free(f);
}

static void the_record_survives_sigkill(void **state)
{
    assert_int_equal(end_process(-SIGKILL), -SIGKILL);
    hk_flight *f = record_of(0);
    assert_int_equal(f->state, HK_FLIGHT_DEAD);
    assert_int_equal(f->ncalls, 1);
    hki_free(f);
}

static void plant(const char *name, off_t bytes, long age_s)
{
    char path[128];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    const int fd = open(path, O_WRONLY | O_CREAT, 0600);
    const struct timespec when = {(time_t)(hki_unix_ns() / 1000000000) - age_s, 0};
    assert_int_equal(ftruncate(fd, bytes), 0);
    assert_int_equal(futimens(fd, (struct timespec[]){when, when}), 0);
    close(fd);
}

static void old_records_are_bounded(void **state)
{
    hki_recorder running, next;
    assert_true(hki_recorder_open(&running, 1));
    plant("hocket-0000000000000001.hkflight", sizeof(hki_flight_record), 30 * 86400L);
    plant("hocket-expired.hkflight", 100, 8 * 86400L);
    plant("notes.hkflight", 100, 8 * 86400L);
    for (int i = 10; i < 40; i++) {
        char name[64];
        snprintf(name, sizeof name, "hocket-age%d.hkflight", i);
        plant(name, 1 << 20, i);
    }
    assert_true(hki_recorder_open(&next, 2));
    assert_int_equal(count_files("hocket-age*"), 16);
    assert_int_equal(count_files("hocket-age1?.*"), 10);
    assert_int_equal(count_files("hocket-expired*"), 0);
    assert_int_equal(count_files("hocket-0*"), 2);
    assert_int_equal(count_files("notes*"), 1);
    hki_recorder_close(&running);
    hki_recorder_close(&next);
}

static void no_files(member *m)
{
    OK(m, hk_barrier(m->comm, NULL, NULL));
    CHECK(m, count_files("*") == 0);
}

static void a_job_runs_without_a_file(void **state)
{
    setenv("HOCKET_FLIGHT_RECORDER", "off", 1);
    assert_null(hki_flight_folder(0));
    with_transport(2, "auto", no_files);
    setenv("HOCKET_FLIGHT_RECORDER", "/proc/no/such/folder", 1);
    with_transport(2, "auto", no_files);
}

static void closed_communicators_make_room(void **state)
{
    hki_recorder r;
    assert_true(hki_recorder_open(&r, 0));
    for (uint64_t uid = 0; uid < HK_FLIGHT_COMMS; uid++)
        assert_ptr_equal(hki_recorder_add_comm(&r, uid, 0, 1), &r.record->comms[uid]);
    assert_null(hki_recorder_add_comm(&r, 1000, 0, 1));
    assert_int_equal(r.record->header.omitted_comms, 1);
    hki_recorder_remove_comm(&r, &r.record->comms[9]);
    hki_recorder_remove_comm(&r, &r.record->comms[3]);
    assert_ptr_equal(hki_recorder_add_comm(&r, 1001, 2, 3), &r.record->comms[9]);
    assert_int_equal(r.record->header.job, 1001);
    hki_recorder_close(&r);
}

/* Returns the number of samples; their weights must add up to the calls. */
static uint32_t sample_calls(uint32_t calls, uint64_t gap_ns)
{
    hki_recorder r;
    uint32_t samples = 0, weights = 0;
    assert_true(hki_recorder_open(&r, 0));
    for (uint32_t i = 1; i <= calls; i++) {
        if (!hki_recorder_is_due(&r, i % 100 ? 8 : 1 << 20)) continue;
        samples++;
        weights += hki_recorder_sample(&r, i * gap_ns);
    }
    assert_int_equal(weights + r.stride - r.countdown, calls);
    hki_recorder_close(&r);
    return samples;
}

static void only_frequent_small_calls_are_sampled(void **state)
{
    assert_int_equal(sample_calls(10000, 1000000), 10000);
    assert_in_range(sample_calls(10000, 200), 100 + 10, 100 + 20);
}

/* The times are made up, but the issuer's CPU time is real. */
static void a_wait_of_another_thread_excludes_computation(void **state)
{
    enum { WAIT_NS = 1000000000, BUSY_NS = 20000000 };
    for (int is_issuer = 0; is_issuer < 2; is_issuer++) {
        hki_recorder r;
        assert_true(hki_recorder_open(&r, 0));
        const uint64_t begin_ns = r.record->header.now.at_ns + 1;
        hki_recorder_begin_wait(&r, is_issuer, begin_ns);
        for (const uint64_t until = hki_thread_cpu_ns() + BUSY_NS; hki_thread_cpu_ns() < until;)
            continue;
        hki_recorder_end_wait(&r, is_issuer, begin_ns + WAIT_NS);
        if (is_issuer)
            assert_int_equal(r.record->header.now.blocked_ns, WAIT_NS);
        else
            assert_in_range(r.record->header.now.blocked_ns, WAIT_NS / 2, WAIT_NS - BUSY_NS);
        hki_recorder_close(&r);
    }
}

static void one_sample_does_not_change_the_activity(void **state)
{
    hk_id id;
    hk_comm *comm;
    MUST(!hk_id_create(&id) && !hk_comm_create(&comm, 1, 0, &id, NULL));
    static const char *const seen[] = {"sleeping", "computing", "sleeping", "computing",
                                       "computing"};
    for (size_t i = 0; i < HKI_COUNT(seen); i++) {
        hki_monitor_sample(getpid(), true, seen[i], "job.py:5 in load", &(hk_flight_stack){0});
        hk_flight *f = record_of(0);
        assert_string_equal(f->history.samples[0].activity, i < 4 ? "sleeping" : "computing");
        hki_free(f);
    }
    hk_comm_destroy(comm);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, make_folder, remove_folder)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(only_exit_code_0_removes_the_record),
        TEST(the_record_survives_sigkill),
        TEST(the_last_1024_calls_are_kept_until_a_clean_end),
        TEST(a_failure_is_kept),
        TEST(live_traces_change_no_result),
        TEST(one_sample_does_not_change_the_activity),
        TEST(aborting_an_idle_communicator_is_a_clean_end),
        TEST(old_records_are_bounded),
        TEST(a_job_runs_without_a_file),
        TEST(closed_communicators_make_room),
        TEST(only_frequent_small_calls_are_sampled),
        TEST(a_wait_of_another_thread_excludes_computation),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * Ranks read each other's ordinary memory, may not, or may no longer: results are right, and each
 * process says at most once that it may not. */
#include "processes.h"
#include "values.h"

#include <errno.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#define RANKS 3
#define CALLS 120
#define REVOKED 100 /* the call from which on reading is forbidden, in some tests */
#define COUNT 30000 /* elements of a block: two messages */

enum { ALLOWED, FORBIDDEN, UNKNOWN } rule;
static int since; /* the call from which on it holds */

/* As root a process may read whatever it likes. */
static bool drop_capabilities(void)
{
    struct __user_cap_header_struct head = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct none[2] = {{0}};
    return !syscall(SYS_capset, &head, none);
}

/* The kernel does not know the call any more. */
static bool forget_call(void)
{
    struct sock_filter f[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_process_vm_readv, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    const struct sock_fprog program = {sizeof f / sizeof *f, f};
    return !prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) &&
           !prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
}

static bool apply(void)
{
    return rule == ALLOWED || (rule == FORBIDDEN ? !prctl(PR_SET_DUMPABLE, 0) : forget_call());
}

static int32_t element(int from, int to, int call, int i)
{
    return (int32_t)given_at(from, to, (size_t)i, call, HK_SUM) + from * 100 + to * 1000;
}

static long wrong_in(const int32_t *out, int rank, int ranks, int call)
{
    long wrong = 0;
    for (int r = 0; r < ranks; r++)
        for (int i = 0; i < COUNT; i++)
            wrong += out[r * COUNT + i] != element(r, rank, call, i);
    return wrong;
}

static int exchange(int rank, int ranks, int out)
{
    int32_t *in = malloc(sizeof *in * COUNT * RANKS), *got = malloc(sizeof *in * COUNT * RANKS);
    char log[] = "/tmp/single_copy_test.XXXXXX", line[400];
    const int fd = mkstemp(log);
    setenv("HOCKET_DEBUG", "INFO", 1);
    setenv("HOCKET_DEBUG_SUBSYS", "SHM", 1);
    setenv("HOCKET_DEBUG_FILE", log, 1);
    hk_comm *comm = join(out);
    if (fd < 0 || !drop_capabilities()) return FAILED;
    long wrong = 0;
    for (int call = 0; call < CALLS; call++) {
        if (call == since && !apply()) return FAILED;
        for (int i = 0; i < COUNT * ranks; i++)
            in[i] = element(rank, i / COUNT, call, i % COUNT);
        memset(got, 0xff, sizeof *got * COUNT * RANKS);
        if (hk_all_to_all(in, got, COUNT, HK_I32, comm, NULL, NULL)) return say_error(out, comm);
        wrong += wrong_in(got, rank, ranks, call);
    }
    hk_comm_destroy(comm);
    int lines = 0;
    FILE *f = fopen(log, "r");
    while (f && fgets(line, sizeof line, f))
        lines += strstr(line, "may not read the memory") != NULL;
    if (f) fclose(f);
    close(fd);
    unlink(log);
    say(out, "%ld wrong, %d lines", wrong, lines);
    return FINE;
}

/* Exchanges until something breaks, then says what. */
static int loop(int rank, int ranks, int out)
{
    int32_t *in = calloc((size_t)COUNT * RANKS, sizeof *in),
            *got = malloc(sizeof *in * COUNT * RANKS);
    hk_comm *comm = join(out);
    hk_status status = hk_barrier(comm, NULL, NULL);
    say(out, "up\n");
    while (!status)
        status = hk_all_to_all(in, got, COUNT, HK_I32, comm, NULL, NULL);
    return say_status(comm, status, out);
}

static void require_cma(void)
{
    assert_true(drop_capabilities());
    skip_without_cma();
}

static void killed(void **state)
{
    world w;
    require_cma();
    setenv("HOCKET_SINGLE_COPY", "on", 1);
    for (int round = 0; round < 5; round++) {
        start_and_hear(&w, RANKS, loop);
        kill(w.pid[1], SIGKILL);
        finish(&w);
        expect_others(&w, 1, FINE, "HK_PEER_LOST");
        expect_others(&w, 1, FINE, "rank 1 (host");
    }
    unsetenv("HOCKET_SINGLE_COPY");
}

/* `lines`: in the log of each rank, one for each process that it may not read. */
static void all_right(int which, int from, const char *lines)
{
    world w;
    if (which == ALLOWED || from) require_cma();
    rule = which;
    since = from;
    setenv("HOCKET_SINGLE_COPY", "on", 1);
    run_world(&w, RANKS, exchange);
    unsetenv("HOCKET_SINGLE_COPY");
    expect_all(&w, FINE, lines);
}

static void allowed(void **state) { all_right(ALLOWED, 0, "0 wrong, 0 lines"); }
static void forbidden(void **state) { all_right(FORBIDDEN, 0, "0 wrong, 1 lines"); }
static void revoked(void **state) { all_right(FORBIDDEN, REVOKED, "0 wrong, 1 lines"); }
static void unknown(void **state) { all_right(UNKNOWN, 0, "0 wrong, 1 lines"); }

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(allowed), cmocka_unit_test(forbidden), cmocka_unit_test(revoked),
        cmocka_unit_test(unknown), cmocka_unit_test(killed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

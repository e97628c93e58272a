/* SPDX-License-Identifier: Apache-2.0
 *
 * The system refuses: each system call and each allocation of making a communicator, of an
 * all_reduce and of the end fails in turn, system calls with the errors that they may give.
 * Whatever fails, no rank may crash, hang or lose memory or descriptors. The rank itself does
 * without, or says what is wrong. So do the others.
 *
 * One rank runs under a seccomp filter that asks a thread of its own about each system call
 * (seccomp_unotify(2)). So the library is that of the users, and no call is forgotten: the test
 * fails if it meets one that is in neither of the tables below.
 *
 *     build/tests/refusals_test               a sample, as in `make check`
 *     build/tests/refusals_test all           everything, and what came of it
 *     build/tests/refusals_test SCENE N ERROR one system call again; ERROR: which of its errors
 *     build/tests/refusals_test SCENE N       one allocation again */
#include "processes.h"

#include "base/base.h"

#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <stdatomic.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>

enum { LIMIT_S = 40, JOBS = 12, CALLS = 4096, COUNT = 100000, SKIPPED = 77 };

/* ---- Which calls fail, and how */

/* They cannot fail, or their failure is no news: it is not looked at, or changes nothing. */
static const uint32_t harmless[] = {
    SYS_brk,          SYS_clock_gettime, SYS_close,           SYS_exit,
    SYS_exit_group,   SYS_futex,         SYS_getegid,         SYS_geteuid,
    SYS_getgid,       SYS_getpid,        SYS_gettid,          SYS_getuid,
    SYS_munmap,       SYS_rseq,          SYS_rt_sigaction,    SYS_rt_sigprocmask,
    SYS_rt_sigreturn, SYS_sched_yield,   SYS_set_robust_list, SYS_sysinfo,
    SYS_uname,        SYS_getpgid,       SYS_getppid,
#ifdef SYS_getpgrp
    SYS_getpgrp,
#endif
};

typedef struct fallible_call {
    int number;
    const char *name;
    int errors[3];
} fallible_call;
#define CALL(NAME, ...)                                                                            \
    {                                                                                              \
        SYS_##NAME, #NAME, { __VA_ARGS__ }                                                         \
    }
static const fallible_call fallible[] = {
    CALL(accept4, EMFILE, ECONNABORTED, EINTR),
    CALL(bind, EADDRINUSE, EACCES),
    CALL(clone3, EAGAIN, ENOSYS),
    CALL(clone, EAGAIN),
    CALL(connect, ECONNREFUSED, ENETUNREACH, EAGAIN),
    CALL(epoll_create1, EMFILE, ENOMEM),
    CALL(epoll_ctl, ENOMEM, ENOSPC),
    CALL(epoll_pwait, EINTR),
    CALL(faccessat, EACCES),
    CALL(fallocate, ENOSPC, EINTR),
    CALL(fcntl, ENOLCK, EPERM),
    CALL(flock, ENOLCK, EINTR),
    CALL(fstat, ENOMEM),
    CALL(statfs, EIO, ENOSYS),
    CALL(ftruncate, ENOSPC, EINTR),
    CALL(getdents64, EIO),
    CALL(getpeername, ENOTCONN),
    CALL(getrandom, EINTR),
    CALL(getsockname, ENOBUFS),
    CALL(getsockopt, ENOPROTOOPT),
    CALL(ioctl, ENODEV, EPERM),
    CALL(listen, EADDRINUSE),
    CALL(lseek, ESPIPE),
    CALL(madvise, EINVAL, ENOMEM),
    CALL(membarrier, ENOSYS, EPERM),
    CALL(memfd_create, EMFILE, ENOSYS, EPERM),
    CALL(mmap, ENOMEM),
    CALL(mprotect, ENOMEM),
    CALL(mremap, ENOMEM),
    CALL(newfstatat, EACCES, ENOMEM),
    CALL(openat, EMFILE, ENOENT, EACCES),
    CALL(ppoll, EINTR, ENOMEM),
    CALL(prctl, EPERM),
    CALL(prlimit64, EPERM),
    CALL(read, EINTR, EIO),
    CALL(readlinkat, EACCES),
    CALL(recvfrom, ECONNRESET, EINTR),
    CALL(recvmsg, ECONNRESET, EINTR, ENOMEM),
    CALL(sched_getaffinity, EPERM),
    CALL(sendmsg, ECONNRESET, EPIPE, ENOBUFS),
    CALL(sendto, ECONNRESET, ENOBUFS, EINTR),
    CALL(setsockopt, ENOPROTOOPT, ENOMEM),
    CALL(socket, EMFILE, ENOBUFS, EAFNOSUPPORT),
    CALL(statx, EACCES),
    CALL(unlinkat, EROFS),
    CALL(utimensat, EROFS),
    CALL(write, EINTR, EIO, EPIPE),
#ifdef SYS_epoll_wait /* x86-64 has it */
    CALL(access, EACCES),
    CALL(epoll_wait, EINTR),
    CALL(poll, EINTR, ENOMEM),
    CALL(readlink, EACCES),
    CALL(rename, EROFS),
    CALL(unlink, EROFS),
#else
    CALL(renameat, EROFS),
#endif
};

static const fallible_call *find_call(int number)
{
    for (unsigned i = 0; i < HKI_COUNT(fallible); i++)
        if (fallible[i].number == number) return &fallible[i];
    return NULL;
}

static uint32_t errors_of(const fallible_call *c)
{
    uint32_t n = 0;
    while (n < HKI_COUNT(c->errors) && c->errors[n])
        n++;
    return n;
}

/* ---- Failing one: an attempt */

/* Who takes part, and who of them is refused something. */
typedef struct refusal_scene {
    const char *name, *transport;
    int ranks; /* processes; 0: two ranks as threads of one */
    int victim;
    bool apart; /* on hosts of their own, and they meet by an id */
} refusal_scene;

static const refusal_scene scenes[] = {
    {"threads", "auto", 0, 0, false},    {"threads-tcp", "tcp", 0, 0, false},
    {"rank0", "auto", 2, 0, false},      {"rank1", "auto", 2, 1, false},
    {"hosts-rank0", "auto", 2, 0, true}, {"hosts-rank1", "auto", 2, 1, true},
};

/* Memory that the processes of an attempt share with the test. */
typedef struct refusal_attempt {
    const refusal_scene *scene;
    bool of_memory;       /* an allocation fails, not a system call */
    uint32_t call, error; /* the call-th one fails (0: none) with that of its errors */
    _Atomic uint32_t calls;
    int numbers[CALLS];  /* of the calls so far */
    _Atomic int unknown; /* one that is in neither table */
    char path[200];      /* of the file that could not be opened */
    int code[2];
    char said[2][700];
    double seconds;
} refusal_attempt;

static refusal_attempt *trying;
static _Atomic int listener = -1;
static _Atomic bool armed;

/* Some fail for one purpose and not for another. */
static bool can_fail(const struct seccomp_data *d)
{
    if (d->nr == SYS_epoll_ctl) return d->args[1] == EPOLL_CTL_ADD;
    if (d->nr == SYS_getsockopt) return d->args[2] != SO_PEERCRED;
    return true;
}

/* What becomes of the next call: 0 or an error. */
static int verdict(refusal_attempt *t, const struct seccomp_data *d)
{
    if (!atomic_load(&armed)) return 0;
    const fallible_call *c = find_call(d->nr);
    if (!c) atomic_store(&t->unknown, d->nr);
    const uint32_t n = atomic_fetch_add(&t->calls, 1);
    if (n < CALLS) t->numbers[n] = d->nr;
    if (!c || n + 1 != t->call || !can_fail(d)) return 0;
    if (d->nr == SYS_openat) /* the caller is this process */
        snprintf(t->path, sizeof t->path, " %s", (const char *)(uintptr_t)d->args[1]);
    return c->errors[t->error % errors_of(c)];
}

/* The only thread without the filter. */
static void *decide(void *arg)
{
    while (atomic_load(&listener) < 0)
        sched_yield();
    for (;;) {
        struct seccomp_notif q = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &q)) continue;
        const int error = verdict(trying, &q.data);
        struct seccomp_notif_resp answer = {.id = q.id, .error = -error};
        if (!error) answer.flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
    }
    return NULL;
}

/* This thread, and those that it creates from now on, ask before each call. false: the system does
 * not allow it. */
static bool ask_before_calls(void)
{
    struct sock_filter f[2 * HKI_COUNT(harmless) + 2];
    pthread_t thread;
    size_t n = 0;
    f[n++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS,
                                          offsetof(struct seccomp_data, nr));
    for (size_t i = 0; i < HKI_COUNT(harmless); i++) {
        f[n++] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, harmless[i], 0, 1);
        f[n++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    }
    f[n++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF);
    const struct sock_fprog program = {(unsigned short)n, f};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || pthread_create(&thread, NULL, decide, NULL))
        return false;
    const long fd = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER,
                            &program);
    atomic_store(&listener, (int)fd);
    return fd >= 0;
}

/* ---- What the ranks do */

typedef struct end {
    hk_status status;
    char text[500];
} end;

static void note(end *e, hk_status status, const hk_comm *comm)
{
    if (!status || e->status) return; /* the first failure counts */
    e->status = status;
    snprintf(e->text, sizeof e->text, "%s", hk_last_error(comm));
}

/* With a request, for which there must be a progress thread. */
static void use(hk_comm *comm, end *e)
{
    const int ranks = hk_comm_ranks(comm), rank = hk_comm_rank(comm);
    hk_request *request = NULL;
    static float of_rank[2][COUNT];
    float *x = of_rank[rank];
    bool right = true;
    for (int i = 0; i < COUNT; i++)
        x[i] = (float)(rank + i);
    hk_status status = hk_all_reduce(x, x, COUNT, HK_F32, HK_SUM, comm, NULL, &request);
    if (!status) status = hk_wait(&request);
    for (int i = 0; i < COUNT && !status; i++)
        right &= x[i] == (float)(ranks * i + ranks * (ranks - 1) / 2);
    note(e, status, comm);
    if (!right) *e = (end){HK_CORRUPT, "a wrong result"};
    note(e, hk_comm_destroy(comm), NULL);
}

typedef struct thread_rank {
    hk_comm *comm;
    end end;
    pthread_t id;
    pthread_barrier_t *begin;
} thread_rank;

static void *use_in_thread(void *arg)
{
    thread_rank *t = arg;
    pthread_barrier_wait(t->begin);
    use(t->comm, &t->end);
    return NULL;
}

static void with_threads(end *e)
{
    hk_config config = HK_CONFIG_INIT;
    config.transport = trying->scene->transport;
    hk_comm *comm[2];
    thread_rank t[2] = {0};
    note(e, hk_comm_create_local_config(comm, 2, &config), NULL);
    if (e->status) return;
    /* The test's own calls do not fail. */
    const bool was_armed = atomic_exchange(&armed, false);
    pthread_barrier_t begin;
    pthread_barrier_init(&begin, NULL, 3);
    for (int i = 0; i < 2; i++) {
        t[i].comm = comm[i];
        t[i].begin = &begin;
        if (pthread_create(&t[i].id, NULL, use_in_thread, &t[i])) _exit(1);
    }
    atomic_store(&armed, was_armed);
    pthread_barrier_wait(&begin);
    for (int i = 0; i < 2; i++)
        pthread_join(t[i].id, NULL);
    pthread_barrier_destroy(&begin);
    *e = t[0].end.status ? t[0].end : t[1].end;
}

static int id_pipe[2];

/* Rank 0 gives the id to rank 1, if it has one. */
static bool exchange(int rank, hk_id *id, end *e)
{
    if (rank == 0) note(e, hk_id_create(id), NULL);
    const bool was_armed = atomic_exchange(&armed, false);
    const bool have = rank == 0 ? !e->status && write(id_pipe[1], id, sizeof *id) == sizeof *id
                                : read(id_pipe[0], id, sizeof *id) == sizeof *id;
    close(id_pipe[rank == 0]);
    atomic_store(&armed, was_armed);
    return have;
}

static void with_processes(int rank, int ranks, end *e)
{
    hk_comm *comm = NULL;
    hk_id id;
    if (!trying->scene->apart) {
        note(e, hk_comm_create_env(&comm, NULL), NULL);
    } else {
        if (!exchange(rank, &id, e)) return;
        note(e, hk_comm_create(&comm, ranks, rank, &id, NULL), NULL);
    }
    if (comm) use(comm, e);
}

static int take_part(int rank, int ranks, int out)
{
    const refusal_scene *s = trying->scene;
    const bool victim = rank == s->victim;
    end e = {0}, again = {0};
    alarm(LIMIT_S);
    close(id_pipe[rank != 0]);
    if (s->apart)
        set("HOCKET_HOST_KEY", rank);
    else
        close(id_pipe[rank == 0]);
    if (victim && !trying->of_memory && !ask_before_calls()) return SKIPPED;
    const unsigned descriptors = open_descriptors() - s->apart; /* the pipe */
    const uint64_t live = hki_alloc_live();
    atomic_store(&armed, victim && !trying->of_memory);
    const uint64_t allocated = hki_alloc_count();
    if (victim && trying->of_memory) hki_alloc_fail_at(trying->call);
    if (s->ranks)
        with_processes(rank, ranks, &e);
    else
        with_threads(&e);
    atomic_store(&armed, false);
    hki_alloc_fail_at(0);
    if (victim && trying->of_memory) trying->calls = (uint32_t)(hki_alloc_count() - allocated);
    const int lost = (int)(open_descriptors() - descriptors),
              leaked = (int)(hki_alloc_live() - live);
    if (!s->ranks && e.status) with_threads(&again);
    if (lost || leaked)
        say(out, "lost %d descriptors and %d allocations, after %s: %s", lost, leaked,
            hk_status_name(e.status), e.text);
    else if (again.status)
        say(out, "fails again: %s: %s", hk_status_name(again.status), again.text);
    else if (e.status)
        say(out, "%s: %s", hk_status_name(e.status), e.text);
    const bool silent = e.status && !*e.text;
    return lost || leaked || again.status || silent ? 1 : e.status ? FAILED : FINE;
}

/* ---- Many attempts at a time, each with a process that looks after its ranks */

static bool quiet = true; /* the library's warnings are thousands */

static void conduct(refusal_attempt *t)
{
    world w;
    trying = t;
    setenv("HOCKET_INIT_TIMEOUT", "4s", 1);
    setenv("HOCKET_TIMEOUT", "4s", 1);
    if (quiet) dup2(open("/dev/null", O_WRONLY | O_CLOEXEC), STDERR_FILENO);
    setenv("HOCKET_TRANSPORT", t->scene->transport, 1);
    if (pipe(id_pipe)) _exit(1);
    start(&w, t->scene->ranks ? t->scene->ranks : 1, take_part);
    close_pair(id_pipe);
    finish(&w);
    for (int r = 0; r < w.ranks; r++) {
        t->code[r] = w.code[r];
        memcpy(t->said[r], w.said[r], sizeof t->said[r]);
    }
    t->seconds = w.seconds;
    _exit(0);
}

/* What is wrong with its outcome, or NULL. */
static const char *objection(const refusal_attempt *t, char text[900])
{
    for (int r = 0; r < 2; r++) {
        if (t->code[r] == -SIGALRM)
            snprintf(text, 900, "rank %d hangs", r);
        else if (t->code[r] < 0)
            snprintf(text, 900, "rank %d was killed by signal %d", r, -t->code[r]);
        else if (t->code[r] != FINE && t->code[r] != FAILED)
            snprintf(text, 900, "rank %d ended with %d: %s", r, t->code[r], t->said[r]);
        else
            continue;
        return text;
    }
    if (!t->unknown) return NULL;
    snprintf(text, 900, "system call %d is in neither table", t->unknown);
    return text;
}

static unsigned outcomes[3]; /* fine, said why, wrong */
static bool prints;

static void judge(const refusal_attempt *t)
{
    char text[900];
    const char *wrong = objection(t, text);
    const int *code = t->code;
    const fallible_call *c = t->call && t->call <= t->calls && !t->of_memory
                                 ? find_call(t->numbers[t->call - 1])
                                 : NULL;
    outcomes[wrong ? 2 : code[0] || code[1]]++;
    if (!wrong && !prints) return;
    if (t->of_memory)
        printf("%s %u: allocation: ", t->scene->name, t->call);
    else
        printf("%s %u %u: %s%s: %s: ", t->scene->name, t->call, t->error, c ? c->name : "nothing",
               t->path, c ? strerror(c->errors[t->error % errors_of(c)]) : "");
    if (wrong)
        printf("WRONG: %s\n", wrong);
    else
        printf("%.1f s, %s | %s\n", t->seconds, code[0] ? t->said[0] : "fine",
               t->scene->ranks < 2 ? ""
               : code[1]           ? t->said[1]
                                   : "fine");
    fflush(stdout);
}

static refusal_attempt *jobs;
static pid_t pids[JOBS];

/* Waits until one of the attempts has ended; returns its place, which is free then. */
static int finish_one(void)
{
    const pid_t pid = wait(NULL);
    for (int i = 0; i < JOBS; i++)
        if (pids[i] == pid) {
            pids[i] = 0;
            judge(&jobs[i]);
            return i;
        }
    return -1;
}

static refusal_attempt *begin(const refusal_scene *s, bool of_memory, uint32_t call, uint32_t error)
{
    int i = 0;
    while (i < JOBS && pids[i])
        i++;
    if (i == JOBS) i = finish_one();
    assert_in_range(i, 0, JOBS - 1);
    memset(&jobs[i], 0, sizeof jobs[i]);
    jobs[i].scene = s;
    jobs[i].of_memory = of_memory;
    jobs[i].call = call;
    jobs[i].error = error;
    fflush(NULL);
    pids[i] = fork();
    assert_true(pids[i] >= 0);
    if (pids[i] == 0) conduct(&jobs[i]);
    return &jobs[i];
}

static void finish_all(void)
{
    for (int i = 0; i < JOBS; i++)
        while (pids[i])
            finish_one();
}

/* ---- The tests */

static void sum_up(void)
{
    printf("%u refusals: %u made no difference, %u were reported, %u went wrong\n",
           outcomes[0] + outcomes[1] + outcomes[2], outcomes[0], outcomes[1], outcomes[2]);
    const unsigned wrong = outcomes[2];
    memset(outcomes, 0, sizeof outcomes);
    assert_int_equal(wrong, 0);
}

/* Calls that look again and again tell the same from the fourth time on. */
static bool is_repeated(const int *numbers, uint32_t i)
{
    return i >= 3 && numbers[i] == numbers[i - 1] && numbers[i] == numbers[i - 2] &&
           numbers[i] == numbers[i - 3];
}

static bool is_first(const int *numbers, uint32_t i)
{
    for (uint32_t k = 0; k < i; k++)
        if (numbers[k] == numbers[i]) return false;
    return true;
}

/* The scene without a refusal, which goes well: how many there can be. NULL: the system does not
 * allow the filter. */
static const refusal_attempt *rehearse(const refusal_scene *s, bool of_memory)
{
    const refusal_attempt *t = begin(s, of_memory, 0, 0);
    finish_all();
    if (t->code[s->victim] == SKIPPED) return NULL;
    if (t->code[0] || t->code[1]) fail_msg("%s: %s | %s", s->name, t->said[0], t->said[1]);
    return t;
}

static void every_allocation_may_fail(void **state)
{
    for (unsigned i = 0; i < HKI_COUNT(scenes); i++) {
        const uint32_t allocations = rehearse(&scenes[i], true)->calls;
        for (uint32_t n = 1 + i; n <= allocations; n += prints ? 1 : 12)
            if (prints || in_sample(n / 12, 3, i)) begin(&scenes[i], true, n, 0);
        finish_all();
    }
    sum_up();
}

static void refuse_calls(const refusal_scene *s, const refusal_attempt *rehearsal)
{
    static int numbers[CALLS];
    const uint32_t calls = (uint32_t)hki_min(rehearsal->calls, CALLS);
    uint64_t kinds = 0;
    memcpy(numbers, rehearsal->numbers, sizeof numbers);
    for (uint32_t i = 0; i < calls; i++) {
        const fallible_call *c = find_call(numbers[i]);
        if (!c || is_repeated(numbers, i)) continue;
        for (uint32_t e = 0; e < errors_of(c); e++)
            if (prints || (is_first(numbers, i) && e == i % errors_of(c) &&
                           in_sample(kinds++ + (uint64_t)(s - scenes), 2, 0)))
                begin(s, false, i + 1, e);
    }
    finish_all();
}

static void every_system_call_may_fail(void **state)
{
#ifdef __SANITIZE_ADDRESS__
    SKIP_IF(true, "the sanitizer makes system calls of its own, which must not fail");
#endif
    for (unsigned i = 0; i < HKI_COUNT(scenes); i++) {
        const refusal_attempt *rehearsal = rehearse(&scenes[i], false);
        SKIP_IF(!rehearsal, "needs seccomp user notification");
        refuse_calls(&scenes[i], rehearsal);
    }
    sum_up();
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_allocation_may_fail),
        cmocka_unit_test(every_system_call_may_fail),
    };
    jobs = map_shared(JOBS * sizeof *jobs);
    prints = argc > 1;
    quiet = argc <= 2;
    if (argc <= 2) return cmocka_run_group_tests(tests, NULL, NULL);
    for (unsigned i = 0; i < HKI_COUNT(scenes); i++)
        if (!strcmp(argv[1], scenes[i].name))
            begin(&scenes[i], argc == 3, (uint32_t)atoi(argv[2]),
                  argc == 3 ? 0 : (uint32_t)atoi(argv[3]));
    finish_all();
    return outcomes[2] > 0;
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * What another user of the same host can do to a job: nothing. The job's own user does each act
 * too, and succeeds, so the act reaches what it attacks. Only root can be another user. */
#include "processes.h"

#include "bootstrap/handshake.h"
#include "bootstrap/launchers/launch.h"
#include "engine/engine.h"
#include "os/os.h"

#include <errno.h>
#include <grp.h>
#include <sched.h>
#include <sys/prctl.h>

enum { RANKS = 3, STRANGER = RANKS, NOBODY = 65534, LIMIT_US = 20000000 };

typedef bool (*act)(const char *place, int out); /* true: it succeeded */

static act attack;
static enum { OWN_USER, OTHER_USER, UNMAPPED, MAPPED } who; /* the last two: in a namespace */
static bool at_memory; /* the place is where rank 0 gives memory away, not where the ranks meet */
static bool before;    /* the stranger is there before rank 0 */
static int to_stranger[2], to_ranks[2];

static void tell(const int ends[2], const void *bytes, size_t n)
{
    MUST(write(ends[1], bytes, n) == (ssize_t)n);
}

static void hear_of(const int ends[2], void *bytes, size_t n)
{
    MUST(!hki_read_full(ends[0], bytes, n, hki_now_us() + LIMIT_US));
}

/* Where the ranks of this job meet. */
static hki_rendezvous_address meeting(void)
{
    char text[512];
    hki_launch l;
    MUST(hki_launch_read(&l, text));
    return l.address;
}

static int take_part(int out)
{
    float x = 1, sum = 0;
    hk_comm *comm = join(out);
    if (hk_all_reduce(&x, &sum, 1, HK_F32, HK_SUM, comm, NULL, NULL) || sum != RANKS) return FAILED;
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

/* Becomes another user: one that has no name in its own user namespace, or is root there. */
static void become_other(void)
{
    static const char map[] = "0 65534 1";
    MUST(!setgroups(0, NULL) && !setgid(NOBODY) && !setuid(NOBODY));
    if (who == OTHER_USER) return;
    MUST(!prctl(PR_SET_DUMPABLE, 1) && !unshare(CLONE_NEWUSER));
    if (who == UNMAPPED) return;
    const int fd = hki_file_create("/proc/self/uid_map");
    MUST(fd >= 0 && !hki_file_write(fd, map, sizeof map - 1) && !geteuid());
}

static int be_a_stranger(int out)
{
    char place[80];
    setenv("HOCKET_RANK", "2", 1);
    if (before)
        snprintf(place, sizeof place, "%s", meeting().local);
    else
        hear_of(to_stranger, place, sizeof place);
    if (who) become_other();
    const bool done = attack(place, out);
    tell(to_ranks, "", 1);
    return done ? FINE : FAILED;
}

/* Ranks 0 to 2, and a stranger who comes when rank 2 has not. */
static int with_a_stranger(int rank, int ranks, int out)
{
    char place[80], byte, error[160];
    set("HOCKET_RANKS", RANKS);
    if (rank == STRANGER) return be_a_stranger(out);
    if (rank == 0 && !before) {
        hk_status status;
        hki_engine *e = hki_engine_get(&status, error);
        MUST(e);
        snprintf(place, sizeof place, "%s-0", meeting().local);
        if (at_memory)
            snprintf(place, sizeof place, "hocket-fd-%016llx",
                     (unsigned long long)e->segment->token);
        tell(to_stranger, place, sizeof place);
    }
    if (before || rank == 2) hear_of(to_ranks, &byte, 1);
    return take_part(out);
}

static void run(world *w, act what, int user)
{
    attack = what;
    who = user;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, to_stranger), 0);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, to_ranks), 0);
    run_world(w, RANKS + 1, with_a_stranger);
    close_pair(to_stranger);
    close_pair(to_ranks);
}

/* Another user does not succeed, and the job takes no notice. The job's own user does. */
static void refused(act what, const char *told)
{
    world w;
    SKIP_IF(geteuid(), "needs root");
    setenv("HOCKET_TRANSPORT", "shm", 1); /* if they cannot share memory, they fail */
    run(&w, what, OTHER_USER);
    expect(&w, STRANGER, FAILED, told);
    expect_others(&w, STRANGER, FINE, NULL);
    setenv("HOCKET_INIT_TIMEOUT", "2", 1);
    run(&w, what, OWN_USER);
    expect(&w, STRANGER, FINE, NULL);
    unsetenv("HOCKET_INIT_TIMEOUT");
    unsetenv("HOCKET_TRANSPORT");
}

/* ---- The acts */

static int reach(const char *name)
{
    const uint64_t until = hki_now_us() + LIMIT_US;
    int fd;
    while ((fd = hki_unix_connect(name)) < 0 && hki_now_us() < until)
        hki_poll_fd(-1, false, hki_now_us() + 1000);
    MUST(fd >= 0);
    return fd;
}

/* The library itself, as rank 2. */
static bool take_part_as_rank_2(const char *place, int out)
{
    hk_comm *comm;
    hki_close(reach(place)); /* rank 0 is there */
    setenv("HOCKET_INIT_TIMEOUT", who ? "300ms" : "20", 1);
    const hk_status status = hk_comm_create_env(&comm, NULL);
    say(out, "%s", status ? hk_last_error(NULL) : "");
    if (!status) hk_comm_destroy(comm);
    return !status;
}

/* Sends the first message of a rank. Does anybody answer? */
static bool answered(const char *place, uint32_t rank, uint32_t ranks)
{
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION,
                                     .kind = HKI_JOIN,
                                     .job = meeting().job,
                                     .rank = rank,
                                     .ranks = ranks,
                                     .bytes = HKI_HANDSHAKE_HELLO};
    uint8_t frame[HKI_HANDSHAKE_HEAD + HKI_HANDSHAKE_HELLO] = {0};
    hki_handshake_pack_head(&head, frame);
    const uint64_t until = hki_now_us() + LIMIT_US;
    const int fd = reach(place);
    hki_write_full(fd, frame, sizeof frame, until);
    const bool any = !hki_read_full(fd, frame, 1, until);
    hki_close(fd);
    return any;
}

static bool take_the_place(const char *place, int out) { return answered(place, 2, RANKS); }
static bool claim_99_ranks(const char *place, int out) { return answered(place, 1, 99); }

/* More connections than may wait, while the ranks meet. Each is closed without a word. */
static bool say_nothing(const char *place, int out)
{
    int fd[300];
    char byte;
    for (size_t i = 0; i < HKI_COUNT(fd); i++)
        fd[i] = reach(place);
    tell(to_ranks, "", 1);
    for (size_t i = 0; i < HKI_COUNT(fd); i++)
        if (hki_read_full(fd[i], &byte, 1, hki_now_us() + LIMIT_US) != -EPIPE) return true;
    return false;
}

/* Asks rank 0 for the memory of all ranks, as rank 1 does. */
static bool ask_for_memory(const char *place, int out)
{
    uint32_t rank = 1;
    int fd = -1;
    const int memory = hki_memfd(1 << 20), s = reach(place);
    MUST(memory >= 0);
    tell(to_ranks, "", 1); /* they may meet now: only then is memory passed on */
    hki_send_fds(s, &memory, 1, &rank, sizeof rank);
    hki_recv_fds(s, &fd, 1, &rank, sizeof rank, hki_now_us() + LIMIT_US);
    return fd >= 0;
}

/* Takes the first names where they may meet. Each rank looks there. Does one say anything? */
static bool take_the_names(const char *place, int out)
{
    bool heard = false;
    int fd[3];
    for (int k = 0; k < 3; k++) {
        char name[90];
        snprintf(name, sizeof name, "%s-%d", place, k);
        fd[k] = hki_unix_listen(name, 16);
        MUST(fd[k] >= 0);
    }
    tell(to_ranks, "...", RANKS);
    for (int r = 0; r < RANKS && !heard; r++) {
        char byte;
        const uint64_t until = hki_now_us() + LIMIT_US;
        MUST(hki_poll_fd(fd[0], false, until));
        const int s = hki_accept(fd[0]);
        heard = !hki_read_full(s, &byte, 1, until);
        hki_close(s);
    }
    return heard;
}

/* ---- The tests */

static void takes_part(void **state)
{
    refused(take_part_as_rank_2, "listens uid 0, and this rank runs as uid 65534: start all ranks");
}

static void comes_as_a_free_rank(void **state) { refused(take_the_place, NULL); }
static void claims_another_number(void **state) { refused(claim_99_ranks, NULL); }

/* Can this machine make user namespaces, also for others than root? */
static int try_namespace(int rank, int ranks, int out)
{
    who = UNMAPPED;
    become_other();
    return FINE;
}

static void comes_from_a_user_namespace(void **state)
{
    world w;
    SKIP_IF(geteuid(), "needs root");
    run_world(&w, 1, try_namespace);
    SKIP_IF(w.code[0] != FINE, "needs user namespaces");
    for (int user = UNMAPPED; user <= MAPPED; user++) {
        run(&w, take_the_place, user);
        expect(&w, STRANGER, FAILED, NULL);
        expect_others(&w, STRANGER, FINE, NULL);
    }
}

static void floods(void **state)
{
    world w;
    SKIP_IF(geteuid(), "needs root");
    run(&w, say_nothing, OTHER_USER);
    expect(&w, STRANGER, FAILED, NULL);
    expect_others(&w, STRANGER, FINE, NULL);
}

static void steals_memory(void **state)
{
    at_memory = true;
    refused(ask_for_memory, NULL);
    at_memory = false;
}

static void takes_the_name_first(void **state)
{
    before = true;
    refused(take_the_names, NULL);
    before = false;
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(takes_part),
        cmocka_unit_test(comes_as_a_free_rank),
        cmocka_unit_test(claims_another_number),
        cmocka_unit_test(comes_from_a_user_namespace),
        cmocka_unit_test(floods),
        cmocka_unit_test(steals_memory),
        cmocka_unit_test(takes_the_name_first),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

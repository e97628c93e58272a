/* SPDX-License-Identifier: Apache-2.0
 *
 * What the other rooms rely on of the system: texts of settings, files, memory files, the lock that
 * tells who lives, descriptors that travel, locks between threads. */
#include "os/os.h"

#include "os/lock.h"
#include "os/network.h"
#include "test.h"

#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <sys/mman.h>
#include <sys/socket.h>

/* ---- Texts */

static void an_empty_variable_is_not_set(void **state)
{
    setenv("HOCKET_JOB", "", 1);
    assert_null(hki_env("HOCKET_JOB"));
    setenv("HOCKET_JOB", "mine", 1);
    assert_string_equal(hki_env("HOCKET_JOB"), "mine");
    unsetenv("HOCKET_JOB");
    assert_null(hki_env("HOCKET_JOB"));
}

static void socket_buffer_size_takes_a_unit(void **state)
{
    uint16_t port = 0;
    int bytes = 0;
    socklen_t len = sizeof bytes;
    setenv("HOCKET_SOCKBUF", "48 KiB", 1);
    const int fd = hki_tcp_listen("127.0.0.1", &port, 1);
    unsetenv("HOCKET_SOCKBUF");
    assert_int_equal(getsockopt(fd, SOL_SOCKET, SO_SNDBUF, &bytes, &len), 0);
    assert_int_equal(bytes, 2 * 48 * 1024); /* the kernel doubles it */
    close(fd);
}

/* ---- Files */

static void a_misspelt_variable_is_found(void **state)
{
    char wrong[64];
    const char *right;
    setenv("HOCKET_TIMEOUT", "5", 1);
    setenv("HOCKET_BUILD_FARM", "5", 1); /* another program's */
    assert_false(hki_env_misspelt(wrong, &right));
    setenv("HOCKET_TIMEOT", "5", 1);
    assert_true(hki_env_misspelt(wrong, &right));
    assert_string_equal(wrong, "HOCKET_TIMEOT");
    assert_string_equal(right, "HOCKET_TIMEOUT");
    unsetenv("HOCKET_TIMEOT");
    setenv("HOCKET_TRANSPROT", "tcp", 1);
    assert_true(hki_env_misspelt(wrong, &right));
    assert_string_equal(right, "HOCKET_TRANSPORT");
    unsetenv("HOCKET_TRANSPROT");
    unsetenv("HOCKET_BUILD_FARM");
    unsetenv("HOCKET_TIMEOUT");
}

static void files_and_folders(void **state)
{
    char folder[] = "/tmp/hocket-test-XXXXXX", inner[64], file[64], have[16];
    assert_non_null(mkdtemp(folder));
    snprintf(inner, sizeof inner, "%s/a", folder);
    snprintf(file, sizeof file, "%s/a/f", folder);
    assert_int_equal(hki_file_create(file), -ENOENT);
    assert_int_equal(hki_folder_make(inner), 0);
    assert_int_equal(hki_folder_make(inner), 0); /* it is there already */
    for (int k = 0; k < 2; k++) {                /* what was there is gone */
        const int fd = hki_file_create(file);
        assert_int_equal(hki_file_write(fd, "a long line" + 5 * k, 11 - 5 * (size_t)k), 0);
        hki_close(fd);
    }
    assert_int_equal(hki_folder_make(file), -ENOTDIR);
    const int fd = open(file, O_RDONLY | O_CLOEXEC);
    assert_int_equal(hki_file_write(fd, "x", 1), -EBADF);
    assert_int_equal(read(fd, have, sizeof have), 6);
    assert_memory_equal(have, "g line", 6);
    hki_close(fd);
    unlink(file);
    rmdir(inner);
    rmdir(folder);
}

/* ---- Memory files */

static void a_memory_file_keeps_its_size(void **state)
{
    const size_t bytes = 4 * hki_page();
    size_t n;
    const int fd = hki_memfd(bytes), unsealed = memfd_create("test", MFD_CLOEXEC);
    assert_int_not_equal(ftruncate(fd, 0), 0);
    assert_int_equal(ftruncate(unsealed, (off_t)bytes), 0);
    assert_null(hki_map_shared(fd, bytes + 1, true)); /* touching its end would be a SIGBUS */
    assert_null(hki_map_shared_if_sealed(unsealed, SIZE_MAX, &n));
    uint8_t *a = hki_map_shared(fd, bytes, true), *b = hki_map_shared_if_sealed(fd, SIZE_MAX, &n);
    assert_true(a && b && a != b && n == bytes);
    a[bytes - 1] = 7;
    assert_int_equal(b[bytes - 1], 7);
    hki_unmap(a, bytes);
    hki_unmap(b, bytes);
    hki_close(fd);
    hki_close(unsealed);
}

static void what_an_address_is(void **state)
{
    const size_t bytes = 4 * hki_page();
    const int fd = hki_memfd(bytes), maps = hki_maps_open();
    uint8_t *shared = hki_map_shared(fd, bytes, true), *plain = NULL;
    assert_int_equal(posix_memalign((void **)&plain, hki_page(), bytes), 0);
    for (int k = 0; k < 2; k++) { /* by both ways, where there are two */
        hki_mapping m;
        assert_true(hki_mapping_at(k ? maps : -1, shared + hki_page(), &m));
        assert_true(m.shared && !m.plain && m.inode == hki_inode(fd));
        assert_int_equal(m.start, (uintptr_t)shared);
        assert_true(hki_mapping_at(k ? maps : -1, plain, &m));
        assert_true(m.plain && !m.shared && !m.inode);
        assert_true(hki_mapping_at(k ? maps : -1, &m, &m));
        assert_false(m.plain); /* a stack */
    }
    free(plain);
    hki_unmap(shared, bytes);
    hki_close(fd);
    hki_close(maps);
}

/* A child holds the life lock of a memory file until it ends, however it ends. */
static void who_lives_holds_the_lock(void **state)
{
    int ready[2];
    char c;
    const int fd = hki_memfd(hki_page());
    assert_int_equal(hki_life_holder(fd), 0);
    assert_int_equal(pipe(ready), 0);
    const pid_t child = fork();
    if (!child) {
        if (hki_life_lock(fd) || write(ready[1], "", 1) != 1) _exit(1);
        for (;;)
            pause();
    }
    assert_int_equal(read(ready[0], &c, 1), 1);
    assert_int_equal(hki_life_holder(fd), child);
    assert_int_equal(hki_life_lock(fd), -EAGAIN);
    assert_false(hki_process_ended(child));
    kill(child, SIGKILL);
    siginfo_t how;
    assert_int_equal(waitid(P_PID, (id_t)child, &how, WEXITED | WNOWAIT), 0);
    assert_true(hki_process_ended(child)); /* nobody has waited for it */
    assert_int_equal(waitpid(child, NULL, 0), child);
    assert_true(hki_process_ended(child));
    assert_int_equal(hki_life_holder(fd), 0);
    hki_close(fd);
    close_pair(ready);
}

/* ---- Sockets */

static void a_bell_is_rung_or_not(void **state)
{
    char name[32], other[32];
    const int bell = hki_bell_open(name), ringer = hki_bell_open(other);
    assert_string_not_equal(name, other);
    assert_false(hki_bell_clear(bell));
    hki_bell_ring(ringer, name);
    hki_bell_ring(ringer, name);
    assert_true(hki_bell_clear(bell));
    assert_false(hki_bell_clear(bell));
    hki_bell_ring(ringer, "nobody-has-this-name"); /* does no harm */
    hki_close(bell);
    hki_close(ringer);
}

static void a_descriptor_travels_with_a_note(void **state)
{
    int pair[2], got, note = 0;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair), 0);
    assert_int_equal(hki_recv_fds(pair[1], &got, 1, &note, sizeof note, 0), -ETIMEDOUT);
    const int fd = hki_memfd(hki_page());
    assert_int_equal(hki_send_fds(pair[0], &fd, 1, &(int){42}, sizeof note), 0);
    assert_int_equal(hki_recv_fds(pair[1], &got, 1, &note, sizeof note, UINT64_MAX), 0);
    assert_int_equal(note, 42);
    assert_int_equal(hki_inode(got), hki_inode(fd));
    assert_int_equal(hki_send_fds(pair[0], NULL, 0, &(int){43}, sizeof note), 0); /* without one */
    assert_int_equal(hki_recv_fds(pair[1], &got, 1, &note, sizeof note, UINT64_MAX), 0);
    assert_int_equal(note, 43);
    assert_int_equal(got, -1);
    hki_close(fd);
    close_pair(pair);
}

static void descriptors_travel_together(void **state)
{
    int pair[2], sent[HKI_FDS], got[HKI_FDS], note = 0;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair), 0);
    for (int i = 0; i < HKI_FDS; i++)
        sent[i] = hki_memfd(hki_page());
    assert_int_equal(hki_send_fds(pair[0], sent, HKI_FDS, &(int){1}, sizeof note), 0);
    assert_int_equal(hki_send_fds(pair[0], sent, 3, &(int){2}, sizeof note), 0);
    for (int k = 1; k <= 2; k++) {
        assert_int_equal(hki_recv_fds(pair[1], got, HKI_FDS, &note, sizeof note, UINT64_MAX), 0);
        assert_int_equal(note, k);
        for (int i = 0; i < HKI_FDS; i++) {
            assert_int_equal(got[i] >= 0, k == 1 || i < 3);
            if (got[i] >= 0) assert_int_equal(hki_inode(got[i]), hki_inode(sent[i]));
            hki_close(got[i]);
        }
    }
    for (int i = 0; i < HKI_FDS; i++)
        hki_close(sent[i]);
    close_pair(pair);
}

/* The kernel hands over as many as there is room for. None may stay open unseen. */
static void a_descriptor_too_many_is_closed(void **state)
{
    int pair[2], got, note = 0;
    union {
        struct cmsghdr h;
        char room[CMSG_SPACE(2 * sizeof(int))];
    } c = {.h = {.cmsg_len = CMSG_LEN(2 * sizeof(int)),
                 .cmsg_level = SOL_SOCKET,
                 .cmsg_type = SCM_RIGHTS}};
    struct iovec io = {&note, sizeof note};
    const struct msghdr m = {.msg_iov = &io,
                             .msg_iovlen = 1,
                             .msg_control = c.room,
                             .msg_controllen = sizeof c.room};
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair), 0);
    memcpy(CMSG_DATA(&c.h), pair, sizeof pair);
    const int next = hki_memfd(hki_page());
    hki_close(next);
    assert_int_equal(sendmsg(pair[0], &m, 0), sizeof note);
    assert_int_equal(hki_recv_fds(pair[1], &got, 1, &note, sizeof note, UINT64_MAX), 0);
    hki_close(got);
    const int after = hki_memfd(hki_page());
    assert_int_equal(after, next);
    hki_close(after);
    close_pair(pair);
}

static void a_stream_says_nothing_yet_or_the_end(void **state)
{
    int pair[2];
    char have[8] = "";
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair), 0);
    assert_int_equal(hki_sock_read(pair[1], have, 4), 0);
    assert_int_equal(hki_sock_write2(pair[0], "ab", 2, "cde", 3), 5);
    assert_int_equal(hki_read_full(pair[1], have, 4, 0), 0);
    assert_string_equal(have, "abcd");
    assert_int_equal(hki_read_full(pair[1], have, 4, 0), -ETIMEDOUT);
    hki_close(pair[0]);
    assert_int_equal(hki_sock_read(pair[1], have, 4), -EPIPE);
    assert_int_equal(hki_sock_write(pair[1], have, 4), -EPIPE);
    hki_close(pair[1]);
}

static void addresses(void **state)
{
    assert_true(hki_address_is_local("127.0.0.1"));
    assert_false(hki_address_is_local("192.0.2.1")); /* RFC 5737: nobody's */
    assert_false(hki_address_is_local("localhost"));
    assert_true(hki_address_is_numeric("::1"));
    assert_false(hki_address_is_numeric("localhost"));
}

/* The grammar is NCCL's; networks are ours. */
static void interfaces_by_name_or_network(void **state)
{
    static const struct {
        const char *list, *name, *address;
        bool passes;
    } facts[] = {
        {"eth", "eth0", "", true},
        {"eth,ib", "ib0", "", true},
        {"eth,ib", "wlan0", "", false},
        {"=eth", "eth0", "", false},
        {"=eth0", "eth0", "", true},
        {"=eth1,eth0", "eth01", "", false},
        {"=eth1,eth0", "eth0", "", true},
        {"=eth1,=eth0", "eth0", "", true},
        {"ib,=eth0", "eth01", "", false},
        {"^docker,lo", "docker0", "", false},
        {"^docker,lo", "lo", "", false},
        {"^docker,lo", "eth0", "", true},
        {"^=eth0", "eth0", "", false},
        {"^=eth0", "eth01", "", true},
        {"10.1.0.0/16", "a", "10.1.9.9", true},
        {"10.1.0.0/16", "a", "10.2.9.9", false},
        {"10.1.0.0/16", "a", "fd00::1", false},
        {"ib,10.1.0.0/20", "a", "10.1.15.9", true},
        {"ib,10.1.0.0/20", "a", "10.1.16.9", false},
        {"^10.1.0.0/16", "a", "10.1.9.9", false},
        {"fd00:9::/32", "a", "fd00:9::1", true},
        {"fd00:9::/32", "a", "fd00:8::1", false},
        {"0.0.0.0/0", "a", "10.1.9.9", true},
        {"0.0.0.0/0", "a", "fd00::1", false},
        {"nonsense/16", "a", "10.1.9.9", false},
    };
    for (size_t i = 0; i < HKI_COUNT(facts); i++) {
        uint8_t address[16];
        hki_address_pack(facts[i].address, address);
        if (hki_interface_passes(facts[i].list, facts[i].name, address) != facts[i].passes)
            fail_msg("%s: %s %s", facts[i].list, facts[i].name, facts[i].address);
    }
}

/* ---- Threads */

enum { THREADS = 4, TURNS = 20000 };

static hki_lock lock;
static uint64_t counted;

static void *count(void *arg)
{
    for (int k = 0; k < TURNS; k++) {
        hki_lock_take(&lock);
        counted++;
        hki_lock_give(&lock);
    }
    return arg;
}

static void one_thread_at_a_time_holds_a_lock(void **state)
{
    pthread_t threads[THREADS];
    assert_true(hki_lock_try(&lock));
    assert_false(hki_lock_try(&lock));
    for (int k = 0; k < THREADS; k++)
        assert_int_equal(pthread_create(&threads[k], NULL, count, NULL), 0);
    while (!hki_lock_wanted(&lock))
        hki_yield();
    assert_int_equal(counted, 0);
    hki_lock_give(&lock);
    for (int k = 0; k < THREADS; k++)
        pthread_join(threads[k], NULL);
    assert_int_equal(counted, THREADS * TURNS);
    assert_true(hki_lock_try(&lock));
}

/* In a core dump and in a forked child the page would be a copy that nobody wipes. */
static void keys_have_no_copies(void **state)
{
    char line[512], flags[512] = "";
    unsigned long from, to;
    bool there = false;
    uint8_t *keys = hki_map_keys(100);
    assert_non_null(keys);
    keys[0] = 7;
    const pid_t child = fork();
    if (child == 0) _exit(keys[0]);
    assert_int_equal(exit_code(child), 0);
    FILE *maps = fopen("/proc/self/smaps", "re");
    while (maps && !*flags && fgets(line, sizeof line, maps)) {
        if (sscanf(line, "%lx-%lx ", &from, &to) == 2)
            there = from <= (uintptr_t)keys && (uintptr_t)keys < to;
        if (there && !strncmp(line, "VmFlags:", 8)) memcpy(flags, line, sizeof flags);
    }
    if (maps) fclose(maps);
    if (*flags) assert_non_null(strstr(flags, " dd")); /* do not dump */
    hki_unmap_keys(keys, 100);
}

/* ---- Who is at the other end */

/* In a child of a process, which may change what its ids mean there. 2: it may not. */
static int sees_itself(bool maps_ids)
{
    uint32_t uid;
    const uid_t own = geteuid();
    char name[64];
    snprintf(name, sizeof name, "hocket-os-test-%d", (int)getpid());
    if (unshare(CLONE_NEWUSER)) return 2;
    if (maps_ids) {
        char map[40];
        const int n = snprintf(map, sizeof map, "%u %u 1", own, own),
                  fd = hki_file_create("/proc/self/uid_map");
        if (fd < 0 || hki_file_write(fd, map, (size_t)n)) return 2;
    }
    const int listener = hki_unix_listen(name, 4);
    const int out = hki_unix_connect(name), in = hki_accept(listener);
    return hki_same_user(out, &uid) && hki_same_user(in, &uid);
}

static void the_kernel_says_who_it_is(void **state)
{
    char name[64];
    uint32_t uid = 0;
    snprintf(name, sizeof name, "hocket-os-test-%d", (int)getpid());
    const int listener = hki_unix_listen(name, 4);
    const int out = hki_unix_connect(name), in = hki_accept(listener);
    assert_true(hki_same_user(out, &uid));
    assert_int_equal(uid, geteuid());
    assert_true(hki_same_user(in, &uid));
    hki_close(out);
    hki_close(in);
    hki_close(listener);
}

/* Without a map everybody is the same user there, this process too. */
static void unmapped_ids_prove_nothing(void **state)
{
    for (int maps = 0; maps < 2; maps++) {
        const pid_t child = fork();
        if (child == 0) _exit(sees_itself(maps));
        const int code = exit_code(child);
        SKIP_IF(code == 2, "needs user namespaces");
        assert_int_equal(code, maps);
    }
}

/* It does not depend on who asks: a rank may be bound to one CPU. */
static void a_machine_has_its_cpus(void **state)
{
    char name[64], again[64];
    cpu_set_t all, one;
    setenv("FAKE_CPUS", "0", 1); /* see tests/support/many_cpus.c */
    const uint32_t cpus = hki_cpu_model(name);
    assert_true(cpus >= hki_affinity(NULL) && *name);
    assert_int_equal(sched_getaffinity(0, sizeof all, &all), 0);
    CPU_ZERO(&one);
    for (int i = 0; i < CPU_SETSIZE && !CPU_COUNT(&one); i++)
        if (CPU_ISSET(i, &all)) CPU_SET(i, &one);
    assert_int_equal(sched_setaffinity(0, sizeof one, &one), 0);
    assert_int_equal(hki_cpu_model(again), cpus);
    assert_string_equal(again, name);
    sched_setaffinity(0, sizeof all, &all);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_empty_variable_is_not_set),
        cmocka_unit_test(socket_buffer_size_takes_a_unit),
        cmocka_unit_test(a_misspelt_variable_is_found),
        cmocka_unit_test(files_and_folders),
        cmocka_unit_test(a_machine_has_its_cpus),
        cmocka_unit_test(a_memory_file_keeps_its_size),
        cmocka_unit_test(what_an_address_is),
        cmocka_unit_test(who_lives_holds_the_lock),
        cmocka_unit_test(a_bell_is_rung_or_not),
        cmocka_unit_test(a_descriptor_travels_with_a_note),
        cmocka_unit_test(descriptors_travel_together),
        cmocka_unit_test(a_descriptor_too_many_is_closed),
        cmocka_unit_test(a_stream_says_nothing_yet_or_the_end),
        cmocka_unit_test(addresses),
        cmocka_unit_test(interfaces_by_name_or_network),
        cmocka_unit_test(one_thread_at_a_time_holds_a_lock),
        cmocka_unit_test(keys_have_no_copies),
        cmocka_unit_test(the_kernel_says_who_it_is),
        cmocka_unit_test(unmapped_ids_prove_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

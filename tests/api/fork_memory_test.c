/* SPDX-License-Identifier: Apache-2.0
 * Allocated and registered memory across fork() and in core dumps. Ranks are processes. */
#include "processes.h"

#include "os/os.h"

#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>

enum { BYTES = 1 << 20 };

static bool filled(const uint8_t *x, uint8_t value)
{
    return x[0] == value && memcmp(x, x + 1, BYTES - 1) == 0;
}

static uint8_t *allocated(hk_comm *comm, uint8_t value)
{
    void *x = NULL;
    MUST(hk_mem_alloc(comm, BYTES, &x) == HK_OK && filled(x, 0));
    return memset(x, value, BYTES);
}

static uint8_t *registered(hk_comm *comm, uint8_t value)
{
    void *x = mmap(NULL, BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    MUST(x != MAP_FAILED && hk_mem_register(comm, x, BYTES) == HK_OK);
    return memset(x, value, BYTES);
}

typedef struct paused_child {
    pid_t pid;
    int socket;
} paused_child;

/* Forks a child that closes the descriptors it inherits. When resumed, it checks that x is filled
 * with `expected` and overwrites it with 99. */
static paused_child fork_paused(uint8_t *x, uint8_t expected)
{
    int pair[2];
    char byte = 0;
    MUST(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == 0);
    const pid_t pid = fork();
    if (pid == 0) {
        for (int fd = 3; fd < 512; fd++)
            if (fd != pair[1]) close(fd);
        MUST(write(pair[1], &byte, 1) == 1 && read(pair[1], &byte, 1) == 0);
        MUST(filled(x, expected));
        memset(x, 99, BYTES);
        _exit(FINE);
    }
    close(pair[1]);
    MUST(read(pair[0], &byte, 1) == 1);
    return (paused_child){pid, pair[0]};
}

static void resume(paused_child child)
{
    close(child.socket);
    MUST(exit_code(child.pid) == 0);
}

static int a_child_without_a_copy_ends(int rank, int ranks, int out)
{
    struct rlimit files;
    hk_comm *comm = join(out);
    uint8_t *x = registered(comm, 1);
    MUST(getrlimit(RLIMIT_NOFILE, &files) == 0);
    MUST(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, files.rlim_max}) == 0);
    const pid_t pid = fork();
    if (pid == 0) _exit(x[0] = 99);
    MUST(setrlimit(RLIMIT_NOFILE, &files) == 0);
    MUST(exit_code(pid) == 127 && filled(x, 1));
    MUST(hk_mem_deregister(comm, x) == HK_OK);
    return hk_comm_destroy(comm) ? say_error(out, NULL) : FINE;
}

static int registered_memory_is_copied(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    uint8_t *x = registered(comm, 1);
    paused_child child = fork_paused(x, 1);
    MUST(hk_all_reduce(x, x, BYTES, HK_U8, HK_SUM, comm, NULL, NULL) == HK_OK);
    resume(child);
    MUST(filled(x, 2));

    child = fork_paused(x, 2);
    MUST(hk_mem_deregister(comm, x) == HK_OK);
    uint8_t *y = registered(comm, 3);
    resume(child);
    MUST(filled(x, 2) && filled(y, 3));

    /* Never deregistered, and moved as by realloc. */
    hk_comm_destroy(comm);
    MUST(mremap(y, BYTES, BYTES, MREMAP_MAYMOVE | MREMAP_FIXED, x) == x);
    resume(fork_paused(x, 3));
    return filled(x, 3) ? FINE : FAILED;
}

static int allocated_memory_stays_with_a_child(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    uint8_t *x = allocated(comm, 1);
    resume(fork_paused(x, 1));
    MUST(filled(x, 99));

    const paused_child first = fork_paused(memset(x, 1, BYTES), 1);
    MUST(hk_mem_free(comm, x) == HK_OK);
    uint8_t *y = allocated(comm, 2);
    const paused_child second = fork_paused(y, 2);
    resume(first);
    MUST(allocated(comm, 3) == x); /* the second child has never had it */
    MUST(hk_mem_free(comm, y) == HK_OK);
    hk_comm_destroy(comm);
    resume(second);
    return FINE;
}

static int many_children_are_tracked(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    paused_child children[70];
    for (size_t i = 0; rank == 0 && i < HKI_COUNT(children); i++) {
        uint8_t *x = allocated(comm, (uint8_t)(i + 1));
        children[i] = fork_paused(x, x[0]);
        MUST(hk_mem_free(comm, x) == HK_OK);
    }
    for (size_t i = 0; rank == 0 && i < HKI_COUNT(children); i++) {
        resume(children[i]);
        MUST(hk_mem_free(comm, allocated(comm, 0)) == HK_OK);
    }
    hk_comm_destroy(comm);
    return FINE;
}

static int registered_memory_is_shared_on_request(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    uint8_t *x = registered(comm, 1);
    MUST(hk_mem_share_on_fork(comm, NULL) == HK_INVALID);
    MUST(hk_mem_share_on_fork(comm, x) == HK_OK);
    const paused_child child = fork_paused(x, 2);
    MUST(hk_mem_deregister(comm, memset(x, 2, BYTES)) == HK_OK);
    const uint8_t *y = allocated(comm, 3);
    resume(child);
    MUST(filled(x, 2) && filled(y, 3));
    hk_comm_destroy(comm);
    return FINE;
}

static atomic_bool reading = true;

static void *read_last_byte(void *x)
{
    while (reading)
        MUST(((volatile uint8_t *)x)[BYTES - 1] == 1);
    return NULL;
}

static int a_thread_reads_during_deregistration(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    uint8_t *x = registered(comm, 1);
    pthread_t reader;
    MUST(pthread_create(&reader, NULL, read_last_byte, x) == 0);
    for (int i = 0; i < 50; i++)
        MUST(hk_mem_deregister(comm, x) == HK_OK && hk_mem_register(comm, x, BYTES) == HK_OK);
    reading = false;
    pthread_join(reader, NULL);
    hk_comm_destroy(comm);
    return FINE;
}

/* Returns the size of hocket's mappings that lack the flag "dd", do not dump. */
static size_t dumped_bytes(void)
{
    FILE *smaps = fopen("/proc/self/smaps", "re");
    MUST(smaps != NULL);
    size_t total = 0, size = 0;
    bool ours = false;
    for (char line[512]; fgets(line, sizeof line, smaps);) {
        if (strstr(line, "/memfd:hocket")) ours = true;
        if (strncmp(line, "Size:", 5) == 0) size = strtoul(line + 5, NULL, 10) << 10;
        if (strncmp(line, "VmFlags:", 8) != 0) continue;
        if (ours && !strstr(line, " dd")) total += size;
        ours = false;
    }
    fclose(smaps);
    return total;
}

static int a_core_dump_has_only_user_data(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    uint8_t *x = allocated(comm, 1), *y = registered(comm, 0);
    MUST(hk_all_reduce(x, y, BYTES, HK_U8, HK_SUM, comm, NULL, NULL) == HK_OK);
    MUST(dumped_bytes() / BYTES == 2);
    MUST(hk_mem_free(comm, x) == HK_OK && dumped_bytes() / BYTES == 1);
    hk_comm_destroy(comm);
    return FINE;
}

static void a_mapping_may_have_a_long_name(void **state)
{
    char name[200] = "";
    const int fd = memfd_create(memset(name, 'x', sizeof name - 1), 0), maps = hki_maps_open();
    void *at = mmap(NULL, BYTES, PROT_READ, MAP_SHARED, fd, 0);
    hki_mapping mapping;
    assert_true(hki_mapping_at(maps, at, &mapping));
    assert_int_equal(mapping.inode, hki_inode(fd));
    munmap(at, BYTES);
    hki_close(fd);
    hki_close(maps);
}

static void run_ranks(void **state) { expect_job(2, *(body *)*state, FINE, NULL); }

#define ON_TWO_RANKS(f)                                                                            \
    {                                                                                              \
        .name = #f, .test_func = run_ranks, .initial_state = &(body) { f }                         \
    }

int main(void)
{
    const struct CMUnitTest tests[] = {
        ON_TWO_RANKS(registered_memory_is_copied),
        ON_TWO_RANKS(a_child_without_a_copy_ends),
        ON_TWO_RANKS(allocated_memory_stays_with_a_child),
        ON_TWO_RANKS(many_children_are_tracked),
        ON_TWO_RANKS(registered_memory_is_shared_on_request),
        ON_TWO_RANKS(a_thread_reads_during_deregistration),
        ON_TWO_RANKS(a_core_dump_has_only_user_data),
        cmocka_unit_test(a_mapping_may_have_a_long_name),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

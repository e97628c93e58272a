/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank that trains through failures, for test_campaign.py. It checks every element of every sum,
 * and prints one line per event, so that the driver can compare the ranks' histories.
 *
 *   recovery_rank NAME COUNT FOLDER [new]
 *
 * NAME is a number that stays with the process. The job ends once FOLDER/stop exists, and admits a
 * new rank whenever FOLDER/join exists. On SIGUSR1 the rank loses the result of a step. After
 * SIGUSR2 it dies at a random moment of its next shrink or grow. */
#include <hocket/hocket.h>

#include <dirent.h>
#include <inttypes.h>
#include <malloc.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { NAMES, STOP, JOIN, DATA }; /* the words of a gradient */
enum { STEP, HISTORY, WEIGHTS };  /* the words of the state */
enum { WRONG = 1, FAILED = 3, NO_QUORUM = 4 };

typedef struct invitation {
    hk_id id;
    int ranks;
} invitation;

static hk_comm *comm;
static uint64_t name, *gradient, *sum, *state, *received;
static size_t count;
static uint64_t names_sum; /* over the ranks of `comm` */
static volatile sig_atomic_t drop_result, dies;

static void event(const char *kind)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    printf("%s %.6f %d %d %" PRIu64 " %" PRIx64 "\n", kind,
           (double)t.tv_sec + (double)t.tv_nsec / 1e9, hk_comm_rank(comm), hk_comm_ranks(comm),
           state[STEP], state[HISTORY]);
}

static void fail(int code, const char *text)
{
    (void)fprintf(stderr, "process %" PRIu64 ": %s\n", name, text);
    hk_comm_destroy(comm);
    exit(code);
}

static uint64_t hash(uint64_t x)
{
    x = (x ^ x >> 31) * 0x9e3779b97f4a7c15u;
    return x ^ x >> 29;
}

/* The delay is log-uniform, so that both the short and the long phases of a call are hit. */
static void begin_call(const char *kind)
{
    event(kind);
    const uint64_t random = hash(hash(name) + state[HISTORY] + (uint64_t)clock());
    if (dies) ualarm((useconds_t)((32 + random % 32) << (random >> 32) % 11), 0);
    dies = 0;
}

static void replace(hk_comm *next)
{
    hk_comm_destroy(comm);
    comm = next;
    names_sum = 0;
}

/* The sender may die half-way, so the state changes only once all of it is here. */
static hk_status take_state(int root)
{
    const size_t words = WEIGHTS + count;
    const hk_status status = hk_broadcast(state, received, words, HK_U64, root, comm, NULL, NULL);
    if (status) return status;
    if (received[STEP] < state[STEP]) fail(WRONG, "a completed step was undone");
    if (received[STEP] == state[STEP] && memcmp(state, received, words * sizeof *state) != 0)
        fail(WRONG, "two ranks have different states at one step");
    memcpy(state, received, words * sizeof *state);
    return HK_OK;
}

static hk_status recover(void)
{
    hk_agreement agreement = HK_AGREEMENT_INIT;
    hk_comm *next;
    begin_call("failed");
    const hk_status status = hk_comm_shrink(comm, state[STEP], &next, &agreement);
    if (status) fail(status == HK_NO_QUORUM ? NO_QUORUM : FAILED, hk_last_error(NULL));
    replace(next);
    if (agreement.least && agreement.most > agreement.least + 1)
        fail(WRONG, "ranks are two steps apart");
    event(agreement.least < agreement.most ? "behind" : "shrunk");
    return agreement.least < agreement.most ? take_state(agreement.newest) : HK_OK;
}

static hk_status grow(void)
{
    invitation offer = {.ranks = hk_comm_ranks(comm) + 1};
    const bool invites = hk_comm_rank(comm) == 0;
    if (invites) {
        FILE *file = fopen("offer.new", "w");
        if (!file || hk_id_create(&offer.id) || fwrite(&offer, sizeof offer, 1, file) != 1 ||
            fclose(file) || rename("offer.new", "offer"))
            fail(FAILED, "cannot publish the id");
        unlink("join");
    }
    hk_config config = HK_CONFIG_INIT;
    config.init_timeout_us = getenv("LONG_LINKS") ? 30000000 : 3000000;
    hk_comm *next;
    begin_call("growing");
    const hk_status status = hk_comm_grow(comm, offer.ranks, invites ? &offer.id : NULL, -1, &next,
                                          &config);
    names_sum = 0; /* the next step prints an event */
    if (status) return status == HK_BOOT ? HK_OK : status;
    replace(next);
    return take_state(0);
}

static hk_status join(void)
{
    invitation offer;
    unlink("offer");
    FILE *file = fopen("join", "w");
    if (!file || fclose(file)) fail(FAILED, "cannot ask to join");
    while (!(file = fopen("offer", "r")))
        usleep(500);
    if (fread(&offer, sizeof offer, 1, file) != 1 || fclose(file)) fail(FAILED, "no id");
    if (hk_comm_grow(NULL, offer.ranks, &offer.id, offer.ranks - 1, &comm, NULL))
        fail(FAILED, hk_last_error(NULL));
    return take_state(0);
}

/* Learns the expected sum by another collective than the one that is checked. */
static hk_status gather_names(void)
{
    uint64_t names[4096];
    const hk_status status = hk_all_gather(&name, names, 1, HK_U64, comm, NULL, NULL);
    for (int r = 0; !status && r < hk_comm_ranks(comm); r++)
        names_sum += hash(names[r]);
    return status;
}

static void print_resources(void)
{
    int descriptors = 0, mappings = 0;
    DIR *folder = opendir("/proc/self/fd");
    FILE *maps = fopen("/proc/self/maps", "r"), *statm = fopen("/proc/self/statm", "r");
    char pages[128];
    if (!folder || !maps || !statm || !fgets(pages, sizeof pages, statm)) fail(FAILED, "no /proc");
    while (readdir(folder))
        descriptors++;
    for (int c; (c = getc(maps)) != EOF;)
        mappings += c == '\n';
    closedir(folder);
    (void)fclose(maps);
    (void)fclose(statm);
    printf("resources %d %d %zu %ld\n", descriptors, mappings, mallinfo2().uordblks,
           strtol(strchr(pages, ' '), NULL, 10) * sysconf(_SC_PAGESIZE));
}

static hk_status train_step(void)
{
    const bool first = !names_sum, leads = hk_comm_rank(comm) == 0;
    hk_status status = first ? gather_names() : HK_OK;
    if (status) return status;
    const uint64_t step = state[STEP];
    gradient[NAMES] = hash(name);
    gradient[STOP] = leads && !access("stop", F_OK);
    gradient[JOIN] = leads && !access("join", F_OK);
    for (size_t i = 0; i < count; i++)
        gradient[DATA + i] = hash(name) * (step + i + state[WEIGHTS + i]);
    hk_options options = HK_OPTIONS_INIT;
    options.tag = (int)(step % INT32_MAX);
    status = hk_all_reduce(gradient, sum, DATA + count, HK_U64, HK_SUM, comm, &options, NULL);
    if (status) return status;
    bool right = sum[NAMES] == names_sum;
    for (size_t i = 0; i < count; i++)
        right &= sum[DATA + i] == names_sum * (step + i + state[WEIGHTS + i]);
    if (!right) fail(WRONG, "wrong sum");
    if (drop_result) { /* as if only this rank had seen a failure in this step */
        drop_result = 0;
        return HK_ABORTED;
    }
    for (size_t i = 0; i < count; i++)
        state[WEIGHTS + i] = hash(state[WEIGHTS + i] + sum[DATA + i]);
    state[HISTORY] = hash(state[HISTORY] + names_sum + state[WEIGHTS]);
    state[STEP]++;
    if (first) event("step");
    if (first && leads) print_resources();
    return HK_OK;
}

static void on_signal(int number) { *(number == SIGUSR1 ? &drop_result : &dies) = 1; }

int main(int argc, char **argv)
{
    if (argc < 4 || chdir(argv[3]) || setvbuf(stdout, NULL, _IOLBF, 0)) return FAILED;
    name = strtoull(argv[1], NULL, 10);
    count = strtoull(argv[2], NULL, 10);
    static uint64_t *memory;
    if (!count || !(memory = calloc(4 * (DATA + count), sizeof *memory))) return FAILED;
    gradient = memory;
    sum = gradient + DATA + count;
    state = sum + DATA + count;
    received = state + DATA + count;
    (void)signal(SIGUSR1, on_signal);
    (void)signal(SIGUSR2, on_signal);
    hk_status status = argc > 4 ? join() : hk_comm_create_env(&comm, NULL);
    if (!comm) fail(FAILED, hk_last_error(NULL));
    /* Zero-copy paths: peers read these buffers while this rank may already have failed. */
    if (name % 2 && (hk_mem_alloc(comm, (DATA + count) * sizeof *sum, (void **)&gradient) ||
                     hk_mem_alloc(comm, (DATA + count) * sizeof *sum, (void **)&sum)))
        fail(FAILED, hk_last_error(comm));
    for (bool done = false; !done;) {
        if (status == HK_MISMATCH || (status && !hk_breaks(status)))
            fail(WRONG, hk_last_error(comm));
        if (status && (status = recover())) continue;
        if ((status = train_step())) continue;
        done = sum[STOP] != 0;
        if (!done && sum[JOIN]) status = grow();
    }
    event("end");
    return hk_comm_destroy(comm) ? FAILED : 0;
}

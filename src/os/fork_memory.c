/* SPDX-License-Identifier: Apache-2.0
 * Copies registered memory for a forked child, and tracks which children are alive. */
#include "os/fork_memory.h"

#include "os/advise.h"
#include "os/os.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define MAX_TOKENS 64 /* further children share the newest token */

/* Identified by its place in the file: the program may have moved or unmapped parts of it. */
typedef struct copied_range {
    struct copied_range *next;
    uint64_t inode, offset, bytes;
    uintptr_t base;
} copied_range;

/* The first page of a private mapping, whose other pages replace those at `at` in the child. It is
 * not on the heap, parts of which may be shared until then. */
typedef struct fork_snapshot {
    struct fork_snapshot *next;
    void *at;
    size_t bytes;
    bool writable;
} fork_snapshot;

/* A memfd that only the children of these epochs have mapped. The kernel refuses F_SEAL_WRITE while
 * such a mapping exists (fcntl(2)). Unlike a pipe, this survives a child closing its descriptors.
 */
typedef struct child_token {
    int fd; /* -1: there is no token, so the children count as alive */
    uint64_t first, last;
} child_token;

static struct {
    pthread_mutex_t lock;
    copied_range *ranges;
    uint64_t epoch;
    size_t trackers, ntokens;
    child_token tokens[MAX_TOKENS];
    fork_snapshot *snapshots; /* during a fork */
    bool shares_ranges;       /* during a fork: their addresses could not be found */
    void *token_page;         /* during a fork */
} state = {.lock = PTHREAD_MUTEX_INITIALIZER, .epoch = 1};

/* ---- Copied ranges */

bool hki_fork_map_copied(void *at, size_t bytes, int fd, uint64_t offset, const void *base)
{
    copied_range *r = hki_alloc(sizeof *r);
    if (!r) return false;
    pthread_mutex_lock(&state.lock);
    *r = (copied_range){state.ranges, hki_inode(fd), offset, bytes, (uintptr_t)base};
    const bool mapped = hki_map_over(at, bytes, fd, offset);
    if (mapped) state.ranges = r;
    pthread_mutex_unlock(&state.lock);
    if (!mapped) hki_free(r);
    return mapped;
}

void hki_fork_stop_copying(int fd, uint64_t offset)
{
    const uint64_t inode = hki_inode(fd);
    pthread_mutex_lock(&state.lock);
    copied_range **at = &state.ranges;
    while (*at && ((*at)->inode != inode || (*at)->offset != offset))
        at = &(*at)->next;
    copied_range *r = *at;
    if (r) *at = r->next;
    pthread_mutex_unlock(&state.lock);
    hki_free(r);
}

/* Without memory for a copy the child gets no pages at all: a crash there is better than
 * corruption here. */
static bool reserve_snapshot(void *at, size_t bytes, bool writable)
{
    fork_snapshot *s = mmap(NULL, hki_page() + bytes, PROT_READ | PROT_WRITE,
                            MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (s == MAP_FAILED) {
        madvise(at, bytes, MADV_DONTFORK);
        return false;
    }
    *s = (fork_snapshot){state.snapshots, at, bytes, writable};
    state.snapshots = s;
    return true;
}

/* Reserves snapshots for one line of /proc/self/maps: start-end rights offset device inode name. */
static bool reserve_for_mapping(char *line)
{
    if (!strstr(line, " /memfd:hocket ")) return true;
    const uint64_t start = strtoull(line, &line, 16), end = strtoull(line + 1, &line, 16);
    if (strncmp(line, " rw-s ", 6) != 0 && strncmp(line, " r--s ", 6) != 0) return true;
    const bool writable = line[2] == 'w';
    const uint64_t offset = strtoull(line + 6, &line, 16);
    const uint64_t inode = strtoull(strchrnul(line + 1, ' '), NULL, 10);
    bool reserved = true;
    for (const copied_range *r = state.ranges; r; r = r->next) {
        const uint64_t from = hki_max(offset, r->offset);
        const uint64_t to = hki_min(offset + (end - start), r->offset + r->bytes);
        if (r->inode != inode || from >= to || start - offset == r->base) continue;
        void *at = (void *)(uintptr_t)(start + (from - offset));
        reserved &= reserve_snapshot(at, to - from, writable);
    }
    return reserved;
}

static void *pages_of(fork_snapshot *s) { return (uint8_t *)s + hki_page(); }

/* The parent copies, because it may write to the memory as soon as fork returns. It does so after
 * its last use of the heap, which may contain pages that were freed while registered. */
static bool take_snapshots(void)
{
    FILE *maps = fopen("/proc/self/maps", "re");
    state.shares_ranges = !maps;
    if (!maps) return false;
    bool complete = true;
    char line[256];
    while (fgets(line, sizeof line, maps))
        complete &= reserve_for_mapping(line);
    fclose(maps);
    for (fork_snapshot *s = state.snapshots; s; s = s->next) {
        hki_populate(pages_of(s), s->bytes, true);
        memcpy(pages_of(s), s->at, s->bytes);
    }
    return complete;
}

/* ---- Inherited ranges */

static void close_tokens(void)
{
    while (state.ntokens)
        hki_close(state.tokens[--state.ntokens].fd);
}

static void close_unused_tokens(void)
{
    size_t kept = 0;
    for (size_t i = 0; i < state.ntokens; i++) {
        const child_token token = state.tokens[i];
        if (token.fd >= 0 && fcntl(token.fd, F_ADD_SEALS, F_SEAL_WRITE) == 0)
            hki_close(token.fd);
        else
            state.tokens[kept++] = token;
    }
    state.ntokens = kept;
}

static void map_token(void)
{
    close_unused_tokens();
    if (state.ntokens < MAX_TOKENS) {
        const int fd = memfd_create("hocket-child", MFD_CLOEXEC | MFD_ALLOW_SEALING);
        state.tokens[state.ntokens++] = (child_token){.fd = fd, .first = state.epoch};
    }
    child_token *token = &state.tokens[state.ntokens - 1];
    token->last = state.epoch;
    void *page = mmap(NULL, hki_page(), PROT_READ | PROT_WRITE, MAP_SHARED, token->fd, 0);
    if (page == MAP_FAILED) {
        hki_close(token->fd);
        token->fd = -1;
        return;
    }
    state.token_page = page;
}

uint64_t hki_fork_epoch(void)
{
    pthread_mutex_lock(&state.lock);
    const uint64_t epoch = state.epoch;
    pthread_mutex_unlock(&state.lock);
    return epoch;
}

uint64_t hki_fork_track(void)
{
    pthread_mutex_lock(&state.lock);
    const uint64_t epoch = state.epoch;
    state.trackers++;
    pthread_mutex_unlock(&state.lock);
    return epoch;
}

void hki_fork_untrack(void)
{
    pthread_mutex_lock(&state.lock);
    HKI_ASSERT(state.trackers);
    if (--state.trackers == 0) close_tokens();
    pthread_mutex_unlock(&state.lock);
}

void hki_fork_poll_children(void)
{
    pthread_mutex_lock(&state.lock);
    close_unused_tokens();
    pthread_mutex_unlock(&state.lock);
}

bool hki_fork_child_alive(uint64_t from, uint64_t to)
{
    if (from == to) return false;
    bool alive = false;
    pthread_mutex_lock(&state.lock);
    for (size_t i = 0; i < state.ntokens; i++)
        alive |= state.tokens[i].first < to && state.tokens[i].last >= from;
    pthread_mutex_unlock(&state.lock);
    return alive;
}

/* ---- Handlers */

bool hki_fork_memory_prepare(void)
{
    pthread_mutex_lock(&state.lock);
    state.token_page = NULL;
    state.shares_ranges = false;
    if (state.trackers) map_token();
    state.epoch++;
    return !state.ranges || take_snapshots();
}

void hki_fork_memory_parent(void)
{
    while (state.snapshots) {
        fork_snapshot *s = state.snapshots;
        state.snapshots = s->next;
        munmap(s, hki_page() + s->bytes);
    }
    hki_unmap(state.token_page, hki_page());
    pthread_mutex_unlock(&state.lock);
}

void hki_fork_memory_child(void)
{
    if (state.shares_ranges) _exit(127); /* its writes would change the parent's data */
    while (state.snapshots) {
        fork_snapshot *s = state.snapshots;
        state.snapshots = s->next;
        if (mremap(pages_of(s), s->bytes, s->bytes, MREMAP_MAYMOVE | MREMAP_FIXED, s->at) != s->at)
            munmap(s->at, s->bytes); /* as in reserve_snapshot */
        else if (!s->writable)
            mprotect(s->at, s->bytes, PROT_READ);
        munmap(s, hki_page());
    }
    close_tokens();
    state.trackers = 0;
    pthread_mutex_unlock(&state.lock);
}

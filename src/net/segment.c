/* SPDX-License-Identifier: Apache-2.0 */
#include "net/segment.h"

#include "os/advise.h"
#include "os/fork_memory.h"
#include "os/os.h"
#include "os/process.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define MAGIC 0x6b636f685f676573u
#define GONE UINT64_MAX        /* the offset of a withdrawn directory entry */
#define HUGE ((size_t)2 << 20) /* pieces from which huge pages are asked for */
#define PROBES 64              /* entries looked at before a withdrawn one is used again */

hki_segment_entry *hki_segment_directory(uint8_t *base)
{
    return (hki_segment_entry *)(base + hki_page());
}

static size_t directory_end(void) { return hki_page() + HKI_DIRECTORY * sizeof(hki_segment_entry); }

int hki_segment_open(hki_segment *s, size_t bytes, bool shared)
{
    memset(s, 0, sizeof *s);
    s->fd = -1;
    s->bytes = bytes / hki_page() * hki_page();
    if (s->bytes < directory_end()) return -ENOMEM;
    if (shared) {
        s->fd = hki_memfd(s->bytes);
        if (s->fd < 0) return s->fd;
        s->base = hki_map_shared(s->fd, s->bytes, true);
    } else {
        s->base = hki_map_private(s->bytes);
    }
    if (!s->base) {
        hki_close(s->fd);
        s->fd = -1;
        return -ENOMEM;
    }
    /* A core dump would allocate and write every page of the sparse file. */
    hki_advise_dump(s->base, s->bytes, false);
    /* Sandboxes such as gVisor refuse to punch, and qemu-user only says that it did. */
    s->base[0] = 1;
    s->punches = hki_punch(s->base, hki_page()) && s->base[0] == 0;
    hki_random(&s->token, sizeof s->token);
    hki_segment_head *h = hki_segment_head_of(s->base);
    h->magic = MAGIC;
    h->token = s->token;
    h->bytes = s->bytes;
    h->pid = getpid();
    h->address = (uintptr_t)h;
    s->used = hki_round_up(directory_end(), hki_page());
    return 0;
}

bool hki_segment_move_head(hki_segment *s, hki_segment_head *page)
{
    hki_segment_head *h = hki_segment_head_of(s->base);
    uint64_t unused = 0;
    if (!__atomic_compare_exchange_n(&page->magic, &unused, UINT64_MAX, false, __ATOMIC_SEQ_CST,
                                     __ATOMIC_SEQ_CST))
        return false;
    memcpy(page, h, sizeof *h);
    h->magic = 0;
    if (hki_map_again(h, page, hki_page())) return true;
    h->magic = MAGIC;
    page->token = 0;
    return false;
}

static void drop(hki_piece *r)
{
    while (r) {
        hki_piece *next = r->next;
        if (r->inherited_from) hki_fork_untrack();
        hki_free(r);
        r = next;
    }
}

static void forget(hki_alias **at)
{
    hki_alias *gone = *at;
    *at = gone->next;
    hki_free(gone);
}

void hki_segment_abandon(hki_segment *s, const void *ptr)
{
    for (hki_piece *r = s->taken; r; r = r->next)
        r->abandoned |= s->base + r->offset == ptr;
}

static void unmap_except_abandoned(const hki_segment *s)
{
    for (size_t begin = 0; s->base && begin < s->bytes;) {
        hki_piece kept = {.offset = s->bytes};
        for (const hki_piece *r = s->taken; r; r = r->next)
            if (r->abandoned && r->offset >= begin && r->offset < kept.offset) kept = *r;
        if (kept.offset > begin) hki_unmap(s->base + begin, kept.offset - begin);
        begin = kept.offset + kept.bytes;
    }
}

void hki_segment_close(hki_segment *s)
{
    unmap_except_abandoned(s);
    hki_close(s->fd);
    drop(s->holes);
    drop(s->taken);
    drop(s->deferred);
    while (s->aliases)
        forget(&s->aliases);
    if (s->asked) hki_close(s->maps);
    memset(s, 0, sizeof *s);
    s->fd = -1;
}

/* Takes the place of hki_punch, so late readers race with it by design, and must tolerate zeros.
 * Most of these bytes are zero still. */
static __attribute__((no_sanitize("thread"))) void clear_resident(uint8_t *ptr, size_t bytes)
{
    static const uint64_t zeros[32];
    for (size_t at = 0; at < bytes; at += sizeof zeros) {
        if (!memcmp(ptr + at, zeros, sizeof zeros)) continue;
        for (size_t i = 0; i < HKI_COUNT(zeros); i++)
            ((volatile uint64_t *)(ptr + at))[i] = 0;
    }
}

/* Holes are used again oldest first, so that a late reader of a former area finds zeros rather than
 * a successor for long. */
static void release(hki_segment *s, hki_piece *r)
{
    uint8_t *ptr = s->base + r->offset;
    if (r->exposed) hki_map_over(ptr, r->bytes, s->fd, r->offset); /* drops its private pages */
    clear_resident(ptr, r->resident_bytes);
    const size_t rest = r->bytes - r->resident_bytes;
    ptr += r->resident_bytes;
    if (!s->punches || !hki_punch(ptr, rest)) memset(ptr, 0, rest);
    if (r->exposed) return hki_free(r);
    r->next = NULL;
    hki_piece **tail = &s->holes;
    while (*tail)
        tail = &(*tail)->next;
    *tail = r;
}

/* Releases the freed pieces that no child can access any more. */
static void release_deferred(hki_segment *s)
{
    if (s->deferred) hki_fork_poll_children();
    for (hki_piece **at = &s->deferred; *at;) {
        hki_piece *r = *at;
        if (hki_fork_child_alive(r->inherited_from, r->inherited_to)) {
            at = &r->next;
            continue;
        }
        *at = r->next;
        r->inherited_from = 0;
        hki_fork_untrack();
        release(s, r);
    }
}

/* First hole that is large enough, cut to size; else fresh memory. */
void *hki_segment_alloc(hki_segment *s, size_t bytes)
{
    if (bytes > s->bytes) return NULL;
    bytes = hki_round_up(bytes ? bytes : 1, hki_page());
    HKI_ASSERT(s->base && s->used <= s->bytes);
    hki_piece *r = hki_alloc(sizeof *r);
    if (!r) return NULL;
    r->bytes = bytes;
    release_deferred(s);
    hki_piece **at = &s->holes;
    while (*at && (*at)->bytes < bytes)
        at = &(*at)->next;
    if (*at) {
        hki_piece *hole = *at;
        r->offset = hole->offset;
        hole->offset += bytes;
        hole->bytes -= bytes;
        if (hole->bytes == 0) {
            *at = hole->next;
            hki_free(hole);
        }
    } else if (s->bytes - s->used >= bytes) {
        r->offset = s->used;
        s->used += bytes;
    } else {
        hki_free(r);
        return NULL;
    }
    r->next = s->taken;
    s->taken = r;
    if (bytes >= HUGE) hki_advise_huge(s->base + r->offset, bytes);
    return s->base + r->offset;
}

void hki_segment_full_text(const hki_segment *s, size_t bytes, char error[160])
{
    const char *remedy;
    hki_segment_limit(&remedy);
    snprintf(error, 160, "no %zu bytes left of %zu MiB that this process can share: %s", bytes,
             s->bytes >> 20, remedy);
}

void *hki_segment_alloc_area(hki_segment *s, size_t bytes, size_t resident_bytes)
{
    void *ptr = hki_segment_alloc(s, bytes);
    if (ptr) s->taken->resident_bytes = hki_round_up(resident_bytes, hki_page());
    return ptr;
}

void *hki_segment_alloc_user(hki_segment *s, size_t bytes)
{
    void *ptr = hki_segment_alloc(s, bytes);
    if (!ptr) return NULL;
    hki_piece *r = s->taken;
    r->inherited_from = hki_fork_track();
    hki_advise_dump(ptr, r->bytes, true);
    return ptr;
}

bool hki_segment_free(hki_segment *s, void *ptr)
{
    for (hki_piece **at = &s->taken; *at; at = &(*at)->next) {
        hki_piece *r = *at;
        if (s->base + r->offset != ptr) continue;
        for (hki_segment_observer *o = s->observers; o; o = o->next)
            o->before_free(o, ptr);
        *at = r->next;
        if (r->inherited_from) {
            hki_advise_dump(ptr, r->bytes, false);
            r->inherited_to = hki_fork_epoch();
            r->next = s->deferred;
            s->deferred = r;
        } else {
            release(s, r);
        }
        release_deferred(s);
        return true;
    }
    return false;
}

const hki_piece *hki_segment_allocation(const hki_segment *s, const void *ptr)
{
    const hki_piece *r = s->taken;
    while (r && (uintptr_t)ptr - (uintptr_t)s->base - r->offset >= r->bytes)
        r = r->next;
    return r;
}

static bool find_offset(const hki_segment *s, const void *ptr, size_t bytes, uint64_t *at)
{
    const uint8_t *p = ptr;
    if (p >= s->base && (size_t)(p - s->base) < s->used &&
        bytes <= s->used - (size_t)(p - s->base)) {
        *at = (size_t)(p - s->base);
        return true;
    }
    for (const hki_alias *a = s->aliases; a; a = a->next)
        if (p >= a->at && (size_t)(p - a->at) < a->bytes &&
            bytes <= a->bytes - (size_t)(p - a->at)) {
            *at = a->offset + (size_t)(p - a->at);
            return true;
        }
    return false;
}

static bool overlaps(const hki_piece *r, uint64_t offset, size_t bytes)
{
    return r->offset < offset + bytes && offset < r->offset + r->bytes;
}

bool hki_segment_find(const hki_segment *s, const void *ptr, size_t bytes, uint64_t *at)
{
    uint64_t offset;
    if (!find_offset(s, ptr, bytes, &offset)) return false;
    for (const hki_piece *r = HKI_UNLIKELY(s->has_late_writer) ? s->taken : NULL; r; r = r->next)
        if (r->exposed && overlaps(r, offset, bytes)) return false;
    *at = offset;
    return true;
}

/* ---- Memory of the program */

static int maps_of(hki_segment *s)
{
    if (!s->asked) s->maps = hki_maps_open();
    s->asked = true;
    return s->maps;
}

static void expose(hki_segment *s, uint64_t offset, size_t bytes)
{
    for (hki_piece *r = s->taken; r; r = r->next) {
        if (!overlaps(r, offset, bytes)) continue;
        r->exposed = true;
        for (hki_segment_observer *o = s->observers; o; o = o->next)
            o->before_free(o, s->base + r->offset); /* RDMA would go on with the old pages */
    }
}

void hki_segment_detach(hki_segment *s, void *ptr, size_t bytes)
{
    hki_mapping m;
    if (s->fd < 0 || !bytes) return;
    const uintptr_t end = hki_round_up((uintptr_t)ptr + bytes, hki_page());
    for (uintptr_t p = (uintptr_t)ptr / hki_page() * hki_page(); p < end; p = m.end) {
        if (!hki_mapping_at(maps_of(s), (void *)p, &m)) return;
        if (!m.shared || m.inode != hki_inode(s->fd)) continue;
        const size_t n = hki_min(m.end, end) - p;
        const uint64_t offset = m.offset + (p - m.start);
        expose(s, offset, n);
        hki_map_unshared((void *)p, n, s->fd, offset);
    }
}

/* Are the alias's pages still those of the segment, or detached from them? */
static bool holds(hki_segment *s, const hki_alias *a)
{
    const uint64_t inode = hki_inode(s->fd);
    hki_mapping m;
    for (const uint8_t *p = a->at; p < a->at + a->bytes; p = (const uint8_t *)(uintptr_t)m.end)
        if (!hki_mapping_at(maps_of(s), p, &m) || m.inode != inode ||
            m.offset + ((uintptr_t)p - m.start) != a->offset + (size_t)(p - a->at))
            return false;
    return true;
}

bool hki_segment_has(hki_segment *s, const void *ptr, size_t bytes)
{
    const uint8_t *p = ptr;
    if (p < s->base + s->used && p + bytes > s->base) return true;
    for (hki_alias **at = &s->aliases; *at;) {
        const hki_alias *a = *at;
        const bool touches = p < a->at + a->bytes && p + bytes > a->at;
        if (touches && holds(s, a)) return true;
        if (touches)
            forget(at);
        else
            at = &(*at)->next;
    }
    return false;
}

static const char *objection(hki_segment *s, uint8_t *at, size_t bytes)
{
    hki_mapping m;
    if (s->fd < 0)
        return "this process has no memory file that others could map (ranks are threads, or the "
               "kernel refuses one)";
    for (uint8_t *p = at; p < at + bytes; p = (uint8_t *)(uintptr_t)m.end)
        if (!hki_mapping_at(maps_of(s), p, &m) || !m.plain)
            return "not plain memory: shared, mapped from a file, read-only, on a stack, or not "
                   "mapped at all";
    return NULL;
}

const char *hki_segment_register(hki_segment *s, void *ptr, size_t bytes)
{
    const size_t page = hki_page();
    uint8_t *at = (uint8_t *)hki_round_up((uintptr_t)ptr, page),
            *end = (uint8_t *)(((uintptr_t)ptr + bytes) / page * page);
    if (end <= at) return "it contains no whole page";
    const size_t n = (size_t)(end - at);
    if (hki_segment_has(s, at, n)) return "a part of it is shared already";
    const char *why = objection(s, at, n);
    if (why) return why;
    hki_alias *a = hki_alloc(sizeof *a);
    uint8_t *copy = a ? hki_segment_alloc(s, n) : NULL;
    if (!copy) {
        hki_free(a);
        return "the segment is full";
    }
    memcpy(copy, at, n);
    if (!hki_fork_map_copied(at, n, s->fd, (uint64_t)(copy - s->base), s->base)) {
        hki_segment_free(s, copy);
        hki_free(a);
        return "the kernel refuses to map it";
    }
    *a = (hki_alias){at, n, (size_t)(copy - s->base), s->aliases};
    s->aliases = a;
    return NULL;
}

/* Where the alias of a call with that ptr hangs; NULL there: there is none. */
static hki_alias **alias_of(hki_segment *s, const void *ptr)
{
    const uint8_t *first = (const uint8_t *)hki_round_up((uintptr_t)ptr, hki_page());
    hki_alias **at = &s->aliases;
    while (*at && (*at)->at != first)
        at = &(*at)->next;
    return at;
}

size_t hki_segment_registered(hki_segment *s, const void *ptr)
{
    const hki_alias *a = *alias_of(s, ptr);
    return a ? a->bytes : 0;
}

bool hki_segment_share_on_fork(hki_segment *s, const void *ptr)
{
    const hki_alias *a = *alias_of(s, ptr);
    if (!a || !holds(s, a)) return false;
    for (hki_piece *r = s->taken; r; r = r->next)
        if (r->offset == a->offset && !r->inherited_from) r->inherited_from = hki_fork_track();
    hki_fork_stop_copying(s->fd, a->offset);
    return true;
}

bool hki_segment_disown(hki_segment *s, void *ptr)
{
    hki_alias **at = alias_of(s, ptr);
    if (!*at) return false;
    const hki_alias a = **at;
    const bool ours = holds(s, &a);
    forget(at);
    if (!ours) return true; /* it was unmapped: nothing to move */
    if (hki_map_private_over(a.at, a.bytes)) {
        hki_fork_stop_copying(s->fd, a.offset);
        hki_segment_free(s, s->base + a.offset);
    }
    return true;
}

/* ---- Finding areas */

uint8_t *hki_segment_front(hki_segment *s)
{
    hki_segment_head *h = hki_segment_head_of(s->base);
    if (atomic_load(&h->front_uid)) return NULL;
    memset(h->front, 0, sizeof h->front);
    return h->front;
}

void hki_segment_show_front(hki_segment *s, uint64_t uid)
{
    hki_segment_head *h = hki_segment_head_of(s->base);
    HKI_ASSERT(uid && !atomic_load(&h->front_uid));
    atomic_store(&h->front_uid, uid);
}

void hki_segment_free_front(hki_segment *s)
{
    hki_segment_head *h = hki_segment_head_of(s->base);
    HKI_ASSERT(atomic_load(&h->front_uid));
    atomic_store(&h->front_uid, (uint64_t)0);
}

static void enter(hki_segment_entry *e, uint64_t uid, uint64_t offset)
{
    atomic_store(&e->uid, (uint64_t)0); /* nobody may pair an old uid with a new offset */
    atomic_store(&e->offset, offset);
    atomic_store(&e->uid, uid);
}

hk_status hki_segment_publish(hki_segment *s, uint64_t uid, const void *area)
{
    hki_segment_entry *directory = hki_segment_directory(s->base);
    const uint64_t offset = (uint64_t)((const uint8_t *)area - s->base);
    HKI_ASSERT(uid && offset < s->used && offset % HKI_LINE == 0);
    for (uint32_t pass = 0; pass < 2; pass++)
        for (uint32_t i = 0; i < (pass ? HKI_DIRECTORY : PROBES); i++) {
            hki_segment_entry *e = &directory[(uid + i) % HKI_DIRECTORY];
            const bool unused = atomic_load(&e->uid) == 0 ||
                                (pass && atomic_load(&e->offset) == GONE);
            if (unused) {
                enter(e, uid, offset);
                return HK_OK;
            }
        }
    return HK_NO_MEMORY;
}

void hki_segment_withdraw(hki_segment *s, uint64_t uid)
{
    hki_segment_entry *directory = hki_segment_directory(s->base);
    for (uint32_t i = 0; i < HKI_DIRECTORY; i++) {
        hki_segment_entry *e = &directory[(uid + i) % HKI_DIRECTORY];
        if (atomic_load(&e->uid) == uid) {
            atomic_store(&e->offset, GONE);
            return;
        }
    }
}

static void unmap(hki_view *v)
{
    if (!v->shares_head) hki_unmap(v->head, hki_page());
    hki_unmap(v->base, v->bytes);
}

static bool map_all(hki_view *v)
{
    size_t bytes = 0;
    if (v->base) return true;
    v->base = hki_map_shared_if_sealed(v->fd, v->bytes, &bytes);
    if (v->base && bytes >= v->bytes) {
        hki_advise_dump(v->base, v->bytes, false);
        return true;
    }
    hki_unmap(v->base, bytes);
    v->base = NULL;
    return false;
}

static bool is_head_of(const hki_view *v)
{
    return v->head && v->bytes >= directory_end() && v->head->magic == MAGIC &&
           v->head->token == v->token && v->head->bytes == v->bytes;
}

uint8_t *hki_view_front(const hki_view *v, uint64_t uid)
{
    return atomic_load(&v->head->front_uid) == uid ? v->head->front : NULL;
}

uint8_t *hki_view_find(hki_view *v, uint64_t uid, size_t bytes, bool *left)
{
    if (!map_all(v)) return NULL;
    hki_segment_entry *directory = hki_segment_directory(v->base);
    for (uint32_t i = 0; i < HKI_DIRECTORY; i++) {
        hki_segment_entry *e = &directory[(uid + i) % HKI_DIRECTORY];
        const uint64_t have = atomic_load(&e->uid);
        if (have == 0 && i >= PROBES) return NULL;
        if (have != uid) continue;
        const uint64_t offset = atomic_load(&e->offset);
        *left = offset == GONE;
        if (offset % HKI_LINE || offset > v->bytes || bytes > v->bytes - offset) return NULL;
        return v->base + offset;
    }
    return NULL;
}

hki_view *hki_view_open(int fd, uint64_t token, const char *bell, hki_segment_head *head,
                        bool whole)
{
    hki_view *v = hki_alloc(sizeof *v);
    if (!v) return NULL;
    v->fd = fd;
    v->token = token;
    snprintf(v->bell, sizeof v->bell, "%s", bell);
    v->shares_head = head;
    v->bytes = head ? head->bytes : 0;
    v->head = head ? head : hki_map_shared_if_sealed(fd, hki_page(), &v->bytes);
    if (is_head_of(v) && (!whole || map_all(v))) {
        v->looks = atomic_load(&v->head->looks) - 1; /* it runs: it has just sent this */
        return v;
    }
    unmap(v);
    hki_free(v);
    return NULL;
}

hki_view *hki_view_of(const hki_segment *s, const char *bell)
{
    hki_view *v = hki_alloc(sizeof *v);
    if (!v) return NULL;
    v->head = hki_segment_head_of(s->base);
    v->base = s->base;
    v->bytes = s->bytes;
    v->fd = -1;
    v->token = s->token;
    snprintf(v->bell, sizeof v->bell, "%s", bell);
    return v;
}

/* The owner's process as hki_life_holder names it; 0: it has ended. */
static int owner(hki_view *v)
{
    if (v->died || v->exited) return 0;
    int pid = v->fd < 0 ? -1 : hki_life_holder(v->fd);
    if (v->fd < 0 && atomic_load(&v->head->exited) == HKI_THREAD_EXITED) pid = 0;
    v->exited = !pid && atomic_load(&v->head->exited);
    v->died = !pid && !v->exited;
    return pid;
}

bool hki_view_moved(hki_view *v)
{
    const uint32_t looks = atomic_load(&v->head->looks);
    const bool moved = looks != v->looks;
    v->looks = looks;
    if (moved) v->stopped_us = 0;
    return moved;
}

bool hki_view_lives(hki_view *v) { return owner(v); }

bool hki_view_runs(hki_view *v, uint64_t now_us)
{
    const int pid = owner(v);
    const bool stopped = pid > 0 && hki_process_stopped(pid);
    if (!stopped)
        v->stopped_us = 0;
    else if (!v->stopped_us)
        v->stopped_us = now_us;
    return pid && !stopped;
}

int hki_view_read(hki_view *v, uint64_t at, void *to, size_t bytes)
{
    const hki_segment_head *h = v->head;
    uint64_t token = 0;
    if (v->unreadable) return -EPERM;
    if (v->pid <= 0) v->pid = owner(v);
    int error = v->pid <= 0
                    ? -ESRCH
                    : hki_process_read(v->pid, at, to, bytes,
                                       h->address + offsetof(hki_segment_head, token), &token);
    /* Its pid may have become another's. */
    if (!error && token != v->token) error = -ESRCH;
    /* One that has a pid, but is not there, is about to die: no more needs to be said of it here.
     */
    if (v->pid < 0 || (error && error != -ESRCH && error != -EFAULT)) v->unreadable = true;
    return error;
}

void hki_view_close(hki_view *v)
{
    if (v->fd >= 0) {
        unmap(v);
        hki_close(v->fd);
    }
    hki_free(v);
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * A segment is the one stretch of memory that a process shows to other ranks of its host. Lanes,
 * slots and the memory of hk_mem_alloc are parts of it. So a reference to shared memory is an
 * offset, and nothing has to be exchanged later. Only its owner writes to a segment.
 *
 * Its first page is the head, with room for the bulletin of one communicator. Most pairs of ranks
 * need no more of each other, so the rest is mapped when it is first needed. The heads of all ranks
 * that `hocket run` starts lie in one file, which each of them maps once. Behind the head there is
 * a directory, which maps the uid of a communicator to the offset of its area. So ranks find each
 * other's lanes without exchanging anything. Everything that is read from the segment of another
 * rank is checked here.
 *
 * The engine's lock guards the owner's side. It is held in all calls, except while nobody else
 * knows the segment.
 *
 * A segment is a sealed memfd. Its owner holds an fcntl write lock on byte 0 while it lives. A
 * header that has moved to the file of `hocket run` leaves magic 0 behind, and peers find it by
 * its token. It moves only if all local ranks have the same file at their first bootstrap.
 *
 * The directory starts on the second page, and has entries {key, offset}. A key is a hash of uid
 * and rank. Linear probing starts at key mod 4096, and stops at a zero key after 64 probes.
 * Offset 2^64 - 1 is a tombstone. */
#ifndef HKI_SEGMENT_H
#define HKI_SEGMENT_H

#include "base/base.h"

#include <stdatomic.h>

#define HKI_DIRECTORY 4096 /* communicators of one process at a time */
#define HKI_FRONT 3904     /* bytes beside the head for one communicator */

typedef struct hki_segment_head {
    uint64_t magic;
    uint64_t token;
    uint64_t bytes;
    int64_t pid;
    _Atomic uint32_t fences; /* the owner's sleepers call hki_fence_all, and its CPUs take part in
                                that of others */
    _Atomic uint32_t failed; /* a communicator of the owner broke: if it dies now, that is why */
    _Atomic uint32_t exited; /* the program ended by itself, with communicators left */
#define HKI_THREAD_EXITED 2u /* or the rank is a thread, and has destroyed its last one */
    _Atomic uint32_t looks;  /* grows whenever the owner looks after others: it runs */
    uint64_t address;        /* of this head in the owner; 0: the owner fetches no messages */
    _Atomic uint64_t left_uid; /* of the job's communicator, once the owner leaves it in order */
    _Alignas(HKI_LINE) _Atomic uint32_t
        asleep; /* threads of the owner that sleep and want the bell rung */
    _Atomic uint64_t front_uid; /* of the communicator that has `front`; 0: none */
    _Alignas(HKI_LINE) uint8_t front[HKI_FRONT];
} hki_segment_head;
_Static_assert(sizeof(hki_segment_head) <= 4096, "it fits a page");

/* Of the directory, which lies behind the page of the head. */
typedef struct hki_segment_entry {
    _Atomic uint64_t uid, offset;
} hki_segment_entry;

/* Another process's segment as mapped here. Ranks of one process share the memory directly (fd ==
 * -1). */
typedef struct hki_view {
    struct hki_view *next;
    uint64_t token;
    hki_segment_head *head; /* its first page */
    bool shares_head;       /* that page is in a file with others, which stays mapped */
    uint8_t *base;          /* all of it; NULL: nobody has needed it yet */
    size_t bytes;
    int fd;              /* kept to see whether the owner lives; -1 in the same process */
    bool died;           /* the owner was seen to have died; not if its program ended by itself */
    bool exited;         /* the owner was seen to have ended after announcing a clean exit */
    uint32_t looks;      /* of the owner, as last seen */
    uint64_t stopped_us; /* since when the owner has been seen to be stopped; 0: it runs */
    _Atomic int pid;        /* of the owner, once it was read from */
    atomic_bool unreadable; /* this process may not read the owner's memory */
    char bell[32];
    uint32_t users;
} hki_view;

typedef struct hki_piece {
    size_t resident_bytes; /* see hki_segment_alloc_area */
    size_t offset, bytes;
    /* The fork epochs in which children inherit it (os/fork_memory.h). From 0: none. */
    uint64_t inherited_from, inherited_to;
    bool abandoned; /* see hki_segment_abandon */
    bool exposed;   /* a peer may still write to it: it is neither offered nor used again */
    struct hki_piece *next;
} hki_piece;

/* Memory of the program whose pages were moved into the segment: it is at its address and at base +
 * offset. */
typedef struct hki_alias {
    uint8_t *at;
    size_t bytes, offset;
    struct hki_alias *next;
} hki_alias;

/* Is told of each allocation before it is freed. */
typedef struct hki_segment_observer {
    struct hki_segment_observer *next;
    void (*before_free)(struct hki_segment_observer *, const void *allocation);
    void *context;
} hki_segment_observer;

typedef struct hki_segment {
    uint8_t *base;
    size_t bytes, used; /* used: everything beyond was never handed out */
    int fd;             /* -1: private to this process */
    uint64_t token;
    hki_piece *holes, *taken;
    hki_piece *deferred; /* freed, but a forked child may still use them */
    hki_alias *aliases;
    hki_segment_observer *observers;
    int maps;     /* hki_maps_open, on first use */
    bool asked;   /* there was a first use */
    bool punches; /* the system takes memory back, and it reads as zeros then */
    bool has_late_writer;  /* a peer was stopped in a direct write when a communicator failed */
    bool no_membarrier;    /* `fences` in its header stays 0 from now on */
    bool unfenced_writers; /* it was 1 before, and endpoints of that time do not read it again */
} hki_segment;

/* shared: others may map it (needs memfd; -errno if refused). Otherwise visible within this process
 * only. On failure there is nothing to close. */
int hki_segment_open(hki_segment *, size_t bytes, bool shared);
/* Moves the head to a page of a file that all others have mapped; its address here stays. From now
 * on it is not found on the segment's first page. Only while nobody uses the segment. false: that
 * page has been used, or the system refuses; the head is where it was. */
bool hki_segment_move_head(hki_segment *, hki_segment_head *page);
/* All memory of the segment is gone after this, but not for those who have it mapped. */
void hki_segment_close(hki_segment *);
/* Page-aligned zeroed memory; NULL when the segment is full. */
void *hki_segment_alloc(hki_segment *, size_t bytes);
/* The same for the program's data: it is in core dumps, and forked children inherit it. */
void *hki_segment_alloc_user(hki_segment *, size_t bytes);
/* Says that these bytes were too many, and what to do. */
void hki_segment_full_text(const hki_segment *, size_t bytes, char error[160]);
/* false if ptr is none of ours. Pages that a live child has inherited are released later. */
bool hki_segment_free(hki_segment *, void *ptr);
/* hki_segment_alloc for memory whose first bytes keep their pages when it is freed. The next area
 * there then needs no page faults for them, in any process. */
void *hki_segment_alloc_area(hki_segment *, size_t bytes, size_t resident_bytes);
/* Keeps an allocation mapped until the process ends, because a device may still access it. */
void hki_segment_abandon(hki_segment *, const void *ptr);
/* Puts the buffer of a failed operation beyond the reach of a late writer. Its pages become
 * private, with their address and contents. Other threads may use them meanwhile. */
void hki_segment_detach(hki_segment *, void *ptr, size_t bytes);
/* Returns the allocation that contains ptr, or NULL. */
const hki_piece *hki_segment_allocation(const hki_segment *, const void *ptr);

/* Where in the segment [ptr, ptr + bytes) is, if all of it was handed out or moved here; false: it
 * is not. */
bool hki_segment_find(const hki_segment *, const void *ptr, size_t bytes, uint64_t *at);
/* Is any of [ptr, ptr + bytes) such memory? Memory that was moved here and has been unmapped or
 * remapped since is seen to be so, and forgotten; its place in the segment is not used again, as it
 * may be mapped elsewhere now. */
bool hki_segment_has(hki_segment *, const void *ptr, size_t bytes);
/* Moves the whole pages of [ptr, ptr + bytes) into the segment, contents and address kept. No other
 * thread may write there meanwhile. NULL on success, else why not. */
const char *hki_segment_register(hki_segment *, void *ptr, size_t bytes);
/* How many bytes a call with that ptr moved; 0: there was none. */
size_t hki_segment_registered(hki_segment *, const void *ptr);
/* Lets later children inherit these pages instead of a copy. false: ptr is not registered. */
bool hki_segment_share_on_fork(hki_segment *, const void *ptr);
/* Moves them back; false: there was no call with that ptr. */
bool hki_segment_disown(hki_segment *, void *ptr);

static inline hki_segment_head *hki_segment_head_of(const uint8_t *base)
{
    return (hki_segment_head *)(uintptr_t)base;
}
/* HKI_FRONT zeroed bytes that others see without mapping the whole segment; NULL: another
 * communicator has them. To be filled and then shown, before the area is published. */
uint8_t *hki_segment_front(hki_segment *);
void hki_segment_show_front(hki_segment *, uint64_t uid);
/* Others may still be reading them, so they stay as they are until they are wanted again. */
void hki_segment_free_front(hki_segment *);
/* HKI_DIRECTORY entries. */
hki_segment_entry *hki_segment_directory(uint8_t *base);
/* HK_NO_MEMORY: the directory is full. */
hk_status hki_segment_publish(hki_segment *, uint64_t uid, const void *area);
/* Who asks for that area from now on learns that its rank has left. */
void hki_segment_withdraw(hki_segment *, uint64_t uid);
/* What that communicator has in the front of another's segment; NULL: nothing (yet). */
uint8_t *hki_view_front(const hki_view *, uint64_t uid);
/* The area of that communicator in another's segment, `bytes` long; NULL if it is not there yet,
 * was withdrawn (*left), does not fit or cannot be mapped. Withdrawn entries stay until their place
 * is needed. */
uint8_t *hki_view_find(hki_view *, uint64_t uid, size_t bytes, bool *left);

/* Maps the first page of fd, unless it is mapped already, at `head`; whole: all of it, and not when
 * it is needed. NULL unless it is the segment with that token. Takes the descriptor over when it
 * succeeds; else it is still the caller's. */
hki_view *hki_view_open(int fd, uint64_t token, const char *bell, hki_segment_head *head,
                        bool whole);
/* Of a segment of this process, which must outlive the view. NULL without memory. */
hki_view *hki_view_of(const hki_segment *, const char *bell);
/* Has the owner run since the last call? Never a system call; false: ask hki_view_runs. */
bool hki_view_moved(hki_view *);
/* Does the owner's process live? Sets `died`. One system call at most. */
bool hki_view_lives(hki_view *);
/* The same, and sets `stopped_us` too. A few system calls. */
bool hki_view_runs(hki_view *, uint64_t now_us);
/* Copies memory of the owner that is in no segment. `at`: its address there. 0, or as
 * hki_process_read. Sets `unreadable` if there is no use in trying again. */
int hki_view_read(hki_view *, uint64_t at, void *to, size_t bytes);
/* Nobody uses it any more: the engine, not this room, counts its users. */
void hki_view_close(hki_view *);

#endif

/* SPDX-License-Identifier: Apache-2.0
 *
 * Protects the program's shared memory across fork(). A range is either copied for each child, or
 * inherited: shared with the child, and not to be reused while that child can access it.
 *
 * The state is process-wide, because registered pages can outlive their segment. It has its own
 * lock, which is taken after an engine's. Any thread may call these functions. */
#ifndef HKI_FORK_MEMORY_H
#define HKI_FORK_MEMORY_H

#include "base/base.h"

/* Maps a range of a segment's memfd over `at`, as hki_map_over does, and has it copied for each
 * child. `base` is the segment's own mapping, which is not copied. Returns false on failure. */
bool hki_fork_map_copied(void *at, size_t bytes, int fd, uint64_t offset, const void *base);
/* Stops copying the range at `offset`. Does nothing if there is none. */
void hki_fork_stop_copying(int fd, uint64_t offset);

/* Returns the epoch, which starts at 1 and grows with each fork. */
uint64_t hki_fork_epoch(void);
/* Tracks new children until the matching hki_fork_untrack. Returns the epoch. */
uint64_t hki_fork_track(void);
void hki_fork_untrack(void);
/* Asks the kernel which children have ended, for hki_fork_child_alive. */
void hki_fork_poll_children(void);
/* Returns whether a tracked child forked in the epochs [from, to), or a descendant of it, may still
 * have its inherited mappings. They end with exit or exec. */
bool hki_fork_child_alive(uint64_t from, uint64_t to);

/* The pthread_atfork handlers. The first returns false if it could not make every copy. */
bool hki_fork_memory_prepare(void);
void hki_fork_memory_parent(void);
void hki_fork_memory_child(void);

#endif

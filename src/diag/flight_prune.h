/* SPDX-License-Identifier: Apache-2.0
 * Limits the room that flight records take.
 *
 * A starting rank removes its user's old records:
 * - The job that failed last stays, whatever its size. So do the dead ranks of a running job.
 * - An earlier job stays while the later ones take at most 16 MiB, and all fit into a quarter of
 *   the file system. On a nearly full one, it is removed.
 * - A job is removed 7 days after its end.
 *
 * A record must leave 64 MiB of its file system free, or a tenth if that is less.
 *
 * A rank that lacks that free space in /dev/shm tries /tmp, and then runs without a file. Of jobs
 * that ended well, the last 8 are kept. */
#ifndef HKI_FLIGHT_PRUNE_H
#define HKI_FLIGHT_PRUNE_H

#include "diag/recorder.h"

/* Removes this user's files of the jobs that ended first, whole jobs at a time. Returns false if an
 * allocation failed; nothing is removed then. */
bool hki_flight_prune(const char *folder);
/* Call it when a rank removes its record at exit. Removes those of its dead background processes,
 * which it has terminated: children that are each in another job, as under async_save. */
void hki_flight_prune_children(const char *record_path, const hk_flight_header *parent);
/* Call it before a rank removes its record. It may rename it to that of a finished job, of which
 * only the latest stay. */
void hki_flight_keep_finished(const char *record_path, hki_flight_record *, int exit_code);
/* Returns whether a new file leaves room for the user's on the disk that has `path`. */
bool hki_flight_has_room(const char *path, uint64_t bytes);

#endif

/* SPDX-License-Identifier: Apache-2.0
 * Places the files of the flight recorder, and removes them. Any thread may call the functions. */
#ifndef HKI_FLIGHT_FILES_H
#define HKI_FLIGHT_FILES_H

#include "os/record_file.h"

#include <limits.h>

#define HKI_FLIGHT_PEERS ".hkpeers"
#define HKI_FLIGHT_FINISHED ".hkdone" /* the record of one rank of a job that has ended well */

/* Prepares a file's contents for the end of its use, and returns whether to keep it. */
typedef bool hki_flight_finalize_fn(void *at, int exit_code);

typedef struct hki_flight_file {
    struct hki_flight_file *next; /* of the process */
    void *at;
    size_t bytes;
    int reader; /* a descriptor, if it has `finalize`; the creator closes it */
    hki_flight_finalize_fn *finalize;             /* NULL: it is never kept */
    void (*_Atomic on_removal)(const char *path); /* optional; removes what belongs to the file */
    /* A closed record stays locked until the process exits, or creates another file. */
    bool lasts_until_exit, is_closed;
    char path[PATH_MAX];
} hki_flight_file;

/* Returns folder number i in the order of preference, or NULL. None if the recorder is off. */
const char *hki_flight_folder(size_t i);
/* Creates and maps FOLDER/hocket-NAME in the first folder that has room, and removes old files
 * there. Returns NULL if none has, or if an allocation failed, which sets `no_memory`. */
hki_flight_file *hki_flight_file_create(const char *name, size_t bytes, hki_flight_finalize_fn *,
                                        bool *no_memory);
void hki_flight_file_close(hki_flight_file *); /* accepts NULL */
/* From now on, files that may be kept stay open until the exit code is known. */
HKI_EXPORT void hki_flight_files_defer(void);
/* Finalizes all open files, which stay mapped. */
HKI_EXPORT void hki_flight_files_exit(int exit_code);
/* Makes a forked child forget its parent's files. */
void hki_flight_files_after_fork(void);

#endif

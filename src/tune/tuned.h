/* SPDX-License-Identifier: Apache-2.0
 *
 * Parses and merges the tune file, which users may edit (docs/reference/environment.md):
 *
 *     hocket tune 1, 2 CPUs: AMD EPYC
 *     all_reduce 4 shared 2049-32768 direct
 *     # hocket links 1
 *     host0 117
 *
 * A `hocket tune` header starts the choices for one kind of machine. Link rates may be anywhere.
 * Their version is 1 unless a `hocket links` line precedes them, which 0.2 takes for a comment.
 *
 * A job ignores the choices if its ranks are threads, or the file is from another CPU or version or
 * differs between ranks. */
#ifndef HKI_TUNED_H
#define HKI_TUNED_H

#include "base/base.h"

#include <hocket/unstable/records.h>
#include <stdio.h>

#define HKI_TUNED_VERSION 1
#define HKI_LINKS_VERSION 1
#define HKI_TUNED_CHOICES 512

typedef struct hki_tuned_machine {
    uint32_t cpus;
    char model[64];
} hki_tuned_machine;

/* All zeros: no choices. What ranks choose by must be equal to the last byte. */
typedef struct hki_tuned {
    uint32_t n;
    hk_tool_tuned choice[HKI_TUNED_CHOICES];
} hki_tuned;

typedef struct hki_host_rate {
    char host[128];
    uint32_t mb_per_s; /* 0: unknown */
} hki_host_rate;

typedef enum hki_tuned_kind {
    HKI_TUNED_SKIPPED, /* blank, a comment, or for another machine or format version */
    HKI_TUNED_HEADER,
    HKI_TUNED_CHOICE,
    HKI_TUNED_LINK,
    HKI_TUNED_INVALID
} hki_tuned_kind;

/* Iterates over lines. Set `next` and `machine`, and zero the rest. */
typedef struct hki_tuned_reader {
    const char *next;
    hki_tuned_machine machine;
    const char *line; /* the current one; its line ending lies between line + len and next */
    size_t len;
    unsigned number;
    hki_tuned_kind kind;
    bool has_comment;
    hk_tool_tuned choice;
    hki_host_rate link;
    const char *problem;             /* of an invalid line */
    uint64_t version, links_version; /* of the last headers; 0: none yet */
    bool applies;                    /* the last header is this machine's */
    uint32_t choices;
} hki_tuned_reader;

/* Parses the next line. Returns false at the end of the text. */
bool hki_tuned_next(hki_tuned_reader *);
/* Reads the machine's choices. Returns NULL, or why none of the file's headers applies. */
const char *hki_tuned_read(hki_tuned *, const char *text, const hki_tuned_machine *);
static inline bool hki_same_host_name(const char *a, const char *b) { return !strcasecmp(a, b); }
/* Returns the last rate given for a host, or 0. */
uint32_t hki_tuned_rate(const char *text, const char *host);

typedef struct hki_tuned_update {
    hki_tuned_machine machine;
    /* The cases that were measured. An empty `op` stands for all cases with that many ranks. */
    const hk_tool_tuned *measured, *choices;
    size_t n_measured, n_choices;
} hki_tuned_update;

/* These return the new text, from hki_alloc, or NULL without memory. */

/* Adds the choices, and comments out older ones for the measured cases that have no comment. */
char *hki_tuned_merge_choices(const char *old, const hki_tuned_update *);
/* Adds the rates of hosts that have none. */
char *hki_tuned_merge_links(const char *old, const hki_host_rate *, size_t n);

#endif
